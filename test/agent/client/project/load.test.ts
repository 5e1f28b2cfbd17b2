import { describe, expect, test } from "bun:test";
import { symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expandVariable, sampleTemplateContext } from "../../../../core/objects/template.ts";
import { createFakePorts } from "../../api/fake-ports.ts";
import { planModel } from "./plan-project.ts";
import { composeFile, type Files, load, useProjects } from "./project-dir.ts";

const write = useProjects();
const web = (settings: object, files: Files = {}) =>
  load(write({ ...composeFile({ web: settings }), ...files }));

describe("finding a project", () => {
  test("searches the parent directories, and adds the override file and .env", () => {
    const directory = write({
      "docker-compose.yml": "services: {web: {image: 'lab:${TAG}', user: a}}",
      "docker-compose.override.yml": "services: {web: {user: b}}",
      ".env": "TAG=2",
      "src/deep/file": "",
    });
    const { project, container } = load(join(directory, "src/deep"));
    expect(project).toMatchObject({ name: "shop", directory, images: ["lab:2"] });
    expect(container("web")).toMatchObject({ Image: "lab:2", User: "b" });
    expect(load(directory, { files: ["docker-compose.yml"] }).container("web").User).toBe("a");
  });

  test("takes the files, the name and the profiles from .env, unless options give them", () => {
    const directory = write({
      "a.yml": "services: {web: {image: lab}}",
      "b.yml":
        "services: {debug: {image: lab, profiles: [debug]}, seed: {image: lab, profiles: [seed]}}",
      ".env": "COMPOSE_FILE=a.yml:b.yml\nCOMPOSE_PROJECT_NAME=blog\nCOMPOSE_PROFILES=debug",
    });
    const names = (options = {}) => load(directory, options).model.services.map(({ Name }) => Name);
    expect(names()).toEqual(["blog_debug", "blog_web"]);
    expect(names({ name: "x", profiles: ["seed"] })).toEqual(["x_seed", "x_web"]);
    expect(names({ profiles: ["*"] })).toHaveLength(3);
    expect(load(directory, { profiles: ["sed"] }).warnings).toBe("No service has the profile sed");
  });

  test("normalizes the name in the file, and rejects an invalid explicit name", () => {
    const directory = write(
      composeFile({ web: { user: "${COMPOSE_PROJECT_NAME}" } }, { name: "_My.${APP}-" }),
    );
    expect(load(directory, { env: { APP: "App" } }).container("web").User).toBe("myapp");
    expect(() => load(directory, { name: "My App" })).toThrow('Invalid project name "My App"');
  });

  test("a later --env-file wins, and the environment wins over both", () => {
    const directory = write({
      ...composeFile({ web: { user: "$A-$B-$C" } }),
      one: "A=1\nB=1\nC=1",
      two: "B=${A}2",
      ".env": "A=x",
    });
    expect(
      load(directory, { envFiles: ["one", "two"], env: { C: "3" } }).container("web").User,
    ).toBe("1-12-3");
  });

  test("sends only the variables that the manager needs", () => {
    const directory = write({
      ...composeFile(
        {
          web: {
            environment: ["A", "B=$B"],
            env_file: "app.env",
            build: { args: ["ARG"], secrets: ["npm"] },
          },
        },
        { secrets: { npm: { environment: "TOKEN" } } },
      ),
      "app.env": "URL=$C",
    });
    const { project } = load(directory, {
      env: { A: "a", B: "b", C: "c", ARG: "1", TOKEN: "t", OTHER: "o" },
    });
    expect(project.request.Env).toEqual({ A: "a", B: "b", C: "c" });
    expect(project.builds).toMatchObject([
      { context: directory, args: { ARG: "1" }, secrets: [{ id: "npm", value: "t" }] },
    ]);
  });
});

describe("include and extends", () => {
  test("an included project has its own directory and variables, and the including file overrides it", () => {
    const directory = write({
      "compose.yaml": "include: [db/compose.yaml]\nservices: {db: {user: me}}",
      "db/compose.yaml":
        "services: {db: {build: {}, environment: [A, B], env_file: x.env, volumes: ['./data:/data', '${PWD}/top:/top']}}",
      "db/.env": "A=inner\nB=inner",
      "db/x.env": "X=1",
      ".env": "B=outer",
    });
    const { project, container, paths } = load(directory);
    expect(container("db")).toMatchObject({ User: "me", Env: ["A=inner", "B=outer", "X=1"] });
    expect(paths.map(({ Path }) => Path)).toEqual(["./db/data", "./top"]);
    expect(project.builds[0]?.context).toBe(join(directory, "db"));
    expect(project.request.Files.map(({ Name }) => Name)).toEqual([
      "compose.yaml",
      "db/compose.yaml",
    ]);
  });

  test("extends follows a chain through files, and resolves paths where they were written", () => {
    const { container, service } = load(
      write({
        "compose.yaml":
          "services: {web: {extends: {file: base/b.yml, service: mid}, ports: !override ['81:80'], environment: {A: top}}}",
        "base/b.yml":
          "services: {mid: {extends: low, ports: ['80:80']}, low: {image: lab, env_file: l.env, environment: [A=low, B=low]}}",
        "base/l.env": "C=1",
      }),
    );
    expect(container("web").Env).toEqual(["A=top", "B=low", "C=1"]);
    expect(service("web").EndpointSpec?.Ports).toMatchObject([{ PublishedPort: 81 }]);
  });

  test("a file that multiplies itself through includes is refused", () => {
    const levels = Array.from(
      { length: 25 },
      (_, i) => [`${i}.yml`, { include: [`${i + 1}.yml`, `${i + 1}.yml`] }] as const,
    );
    const directory = write({
      ...Object.fromEntries(levels),
      "25.yml": "services: {a: {image: lab}}",
    });
    expect(() => load(directory, { files: ["0.yml"] })).toThrow("split the stack");
  });

  test.each([
    [201, "", "more than 200 Compose files"],
    [3, "#".repeat(400_000), "more than the limit of 1048576"],
  ])("%d files past a limit are refused before any is parsed", (length, padding, refusal) => {
    const names = Array.from({ length }, (_, i) => `${i}.yml`);
    const invalid = Object.fromEntries(names.map((name) => [name, `a: [ ${padding}`]));
    const extending = names.map((file) => [file, { extends: { file, service: "a" } }] as const);
    for (const main of [
      composeFile({}, { include: names }),
      composeFile(Object.fromEntries(extending)),
    ])
      expect(() => load(write({ ...main, ...invalid }))).toThrow(refusal);
  });
});

test.each([
  ["include: [compose.yaml]", "compose.yaml includes compose.yaml: remove the cycle"],
  [
    "include: [gone.yml]",
    'compose.yaml:1:11: include[0] is "gone.yml": the Compose file gone.yml does not exist',
  ],
  ["include: ['oci://registry.test/a']", "remote files are not supported"],
  ["include: [{pth: a}]", "did you mean path?"],
  [
    "services: {a: {extends: b}, b: {extends: a}}",
    "compose.yaml: a extends compose.yaml: b extends",
  ],
  ["services: {a: {extends: c}}", "service c is not defined in compose.yaml"],
  ["services: {a: {image: x, profiles: [p]}}", "select one with --profile (p)"],
  ["services: {a: {image: x, depends_on: [b]}, b: {image: x, profiles: [p]}}", "add --profile p"],
  ["services: {a: {image: x, env_file: gone}}", "the file does not exist"],
  ["services: {a: {image: x, env_file: /dev/zero}}", "it has more than"],
  ["services: {a: {build: {privileged: true}}}", "privileged builds are not supported"],
  ["services: {a: {build: {contxt: .}}}", "did you mean context?"],
  ["services: {a: {build: {secrets: [s]}}}", "define `s:` in the top-level secrets"],
  ["services: {a: {image: x, volumes: 5}}", "must be a list"],
  ["services: {a: 5}", "must be a map"],
])("rejects %s", (text, problem) => {
  expect(() => load(write({ "compose.yaml": text }))).toThrow(problem);
});

test("files are merged by Compose's rules", () => {
  const { container, service } = load(
    write({
      "compose.yaml": `
      services:
        web:
          image: lab
          command: a
          user: u
          ports: ["80:80"]
          devices: ["/dev/ttyUSB0:/dev/z"]
          networks: {default: {aliases: [one]}}
          secrets: [{source: a, target: t}]
      secrets: {a: {file: compose.yaml}, b: {file: compose.yaml}, unused: {file: gone}}`,
      "compose.override.yaml": `
      services:
        web:
          command:
          user:
          ports: ["8080:80", "80:80"]
          devices: ["/dev/ttyACM0:/dev/z"]
          networks: {default: {aliases: [two]}}
          secrets: [{source: b, target: /run/secrets/t}]
          environment: {A: !reset null}`,
    }),
  );
  const { Args, Env, User, Shoal, Secrets } = container("web");
  expect([Args, Env, User]).toEqual([undefined, undefined, "u"]);
  expect(Shoal?.Devices).toMatchObject([{ PathOnHost: "/dev/ttyACM0" }]);
  expect(Secrets).toMatchObject([{ SecretName: expect.stringContaining("shop_b-") }]);
  expect(service("web").EndpointSpec?.Ports).toMatchObject([
    { PublishedPort: 80 },
    { PublishedPort: 8080 },
  ]);
  expect(service("web").TaskTemplate.Networks?.[0]?.Aliases).toEqual(["one", "two", "web"]);
});

describe("values", () => {
  test("env_file has the syntax of .env, and an empty variable stays empty", () => {
    const { container } = web(
      {
        env_file: ["a.env", { path: "raw.env", format: "raw" }],
        environment: { TOKEN: "", HOST: "db" },
      },
      {
        "a.env": "A=x # note\nURL=pg://${HOST}/x\nexport B = '1'",
        "raw.env": 'R="x" # y',
        ".env": "TOKEN=secret",
      },
    );
    expect(container("web").Env).toEqual([
      "A=x",
      "B=1",
      "HOST=db",
      'R="x" # y',
      "TOKEN=",
      "URL=pg://db/x",
    ]);
  });

  test.each([
    ["a$ $1 $(b)", "a$ $1 $(b)"],
    ['${UNSET:-{"a":1}}', '{"a":1}'],
    ["Hello {{ .Name }} {{x}}", "Hello {{ .Name }} {{x}}"],
    ["slot-{{.Task.Slot}}", "slot-1"],
  ])("the container sees %s as %s", (written, expected) => {
    const [line = ""] = web({ environment: { A: written } }).container("web").Env ?? [];
    expect(expandVariable(line, sampleTemplateContext())).toBe(`A=${expected}`);
  });

  test.each([
    ["echo #a 'b c'\\ d", ["echo", "#a", "b c d"], ""],
    ['printf "a\\n" $$(b c) ""', ["printf", "a\n", "$(b c)", ""], ""],
    ["migrate && serve", ["migrate"], "it ends before the &"],
    ["serve 2>&1", ["serve"], "it ends before the >"],
  ])("the command %s is split as Compose splits it", (command, words, warning) => {
    const { container, warnings } = web({ command });
    expect(container("web").Args).toEqual(words);
    expect(warnings).toEqual(warning === "" ? "" : expect.stringContaining(warning));
  });
});

describe("on a cluster", () => {
  test.each(["shop-web:latest", "docker.io/library/shop-web"])(
    "a service that uses another service's image as %s is built with it",
    (image) => {
      const { builtBy, project, container } = load(
        write({
          "compose.yaml": `services: {web: {build: ., pull_policy: build}, worker: {image: '${image}'}, db: {image: pg}}`,
        }),
      );
      expect(builtBy).toEqual({ shop_web: "web", shop_worker: "web" });
      expect(container("web").Image).toBe("shop-web");
      expect(project.images).toEqual(["pg"]);
      expect(project.builds).toHaveLength(1);
    },
  );

  test("a port with an address is not published, and the warning says so", () => {
    const ports = [
      "127.0.0.1:1:1",
      "[::1]:2:2",
      { target: 3, published: 3, host_ip: "10.0.0.1" },
      "0.0.0.0:4:4",
      "[::]:4:4",
    ];
    const { service, warnings } = web({ ports });
    expect(service("web").EndpointSpec?.Ports).toMatchObject([{ PublishedPort: 4 }]);
    expect(warnings.match(/not published/g)).toHaveLength(3);
  });

  test("container_name, links and a key that is no service name are aliases", () => {
    const long = "x".repeat(70);
    const { model, service, warnings } = load(
      write(
        composeFile(
          {
            "laravel.test": { container_name: "app" },
            [long]: {},
            web: { links: ["laravel.test:api"] },
          },
          { networks: { default: { driver: "bridge" } } },
        ),
      ),
    );
    const [linked] = model.services;
    expect(linked?.TaskTemplate.Networks?.[0]?.Aliases).toEqual(["app", "api", "laravel.test"]);
    expect(service("web").Labels?.["shoal.depends-on"]).toBe(`${linked?.Name}:started`);
    expect(warnings).toContain("an overlay network is used");
    expect(planModel(createFakePorts("/nowhere"), "shop", model).changes).toHaveLength(4);
  });

  test("a service that is awaited until it completes is a job that is not retried", () => {
    const { service } = load(
      write(
        composeFile({
          migrate: {},
          web: { depends_on: { migrate: { condition: "service_completed_successfully" } } },
        }),
      ),
    );
    expect(service("migrate")).toMatchObject({
      Mode: { ReplicatedJob: {} },
      TaskTemplate: { RestartPolicy: { Condition: "none" } },
    });
    expect(service("migrate").UpdateConfig).toBeUndefined();
  });

  test.each([
    [{}, "on-failure"],
    [{ ports: ["80"] }, undefined],
    [{ restart: "no" }, "none"],
    [{ deploy: { restart_policy: { condition: "unless-stopped" } } }, "any"],
  ] as const)("with %j, the restart condition is %s", (settings, condition) => {
    expect<string | undefined>(
      web(settings).service("web").TaskTemplate.RestartPolicy?.Condition,
    ).toBe(condition);
  });

  const data = { volumes: ["./data:/data"] };
  const STATEFUL = { "shoal.stateful": "true", "shoal.stateful.on-node-removal": "wait" };
  test.each([
    [{}, "start-first", {}],
    [{ volumes: ["/var/run/docker.sock:/s", "/etc/ssl:/ssl:ro"] }, "start-first", {}],
    [{ ports: [{ target: 80, published: 80, mode: "host" }] }, "stop-first", {}],
    [{ network_mode: "host" }, "stop-first", {}],
    [{ deploy: { update_config: { order: "stop-first" } } }, "stop-first", {}],
    [data, "stop-first", STATEFUL],
    [{ volumes: ["/srv/data:/data:Z"] }, "stop-first", STATEFUL],
    [{ ...data, deploy: { replicas: 2 } }, "stop-first", {}],
    [
      { ...data, deploy: { update_config: { order: "start-first" } } },
      "start-first",
      { "shoal.when-silent": "stay" },
    ],
    [
      { ...data, deploy: { labels: ["shoal.when-silent=replace"] } },
      "stop-first",
      { "shoal.when-silent": "replace" },
    ],
  ] as const)("with %j, the order is %s and the labels are %j", (settings, order, labels) => {
    const { UpdateConfig, RollbackConfig, Labels = {} } = web(settings).service("web");
    expect([UpdateConfig?.Order, RollbackConfig?.Order]).toEqual([order, order]);
    expect(
      Object.fromEntries(Object.entries(Labels).filter(([name]) => name.startsWith("shoal."))),
    ).toEqual(labels);
  });
});

test("the builds of services whose profiles are not selected are listed apart", () => {
  const base = { image: "base", build: "base", profiles: ["tools"] };
  const { project } = load(write(composeFile({ web: { build: "." }, base })));
  expect(project.builds).toMatchObject([{ service: "web" }]);
  expect(project.unselectedBuilds).toMatchObject([{ service: "base", image: "base" }]);
});

test.each([".env", "web.env"])("only the comments of %s may be Latin-1", (name) => {
  const settings = name === ".env" ? { environment: ["A"] } : { env_file: name };
  const directory = write(composeFile({ web: settings }));
  const loadWith = (text: string) => {
    writeFileSync(join(directory, name), text, "latin1");
    return load(directory).container("web").Env;
  };
  expect(loadWith("# café\nA=1 # café\n")).toEqual(["A=1"]);
  for (const text of ["A=café", 'A="1\n# café"', "É=1"])
    expect(() => loadWith(`B=1\n${text}`)).toThrow("line 2: the file is not valid UTF-8");
});

test.each([".env", "compose.override.yaml", "optional.env"])(
  "a %s that cannot be examined does not count as missing",
  (name) => {
    const directory = write(
      composeFile({ web: { env_file: [{ path: "optional.env", required: false }] } }),
    );
    symlinkSync(name, join(directory, name));
    expect(() => load(directory)).toThrow(`Cannot read ${join(directory, name)}: ELOOP`);
  },
);

describe("paths that differ from those of Compose", () => {
  test.each([
    [{ volumes: ["${PWD}/html:/html"] }, true],
    [{ build: { context: "$PWD" } }, true],
    [{ volumes: ["./html:/html", "./$PWD_NAME/a:/a"], environment: { A: "${PWD}" } }, false],
  ])("PWD in %j is announced if the shell is elsewhere: %j", (settings, isAnnounced) => {
    const directory = write({
      "deploy/compose.yaml": { services: { web: { image: "lab", ...settings } } },
    });
    const warns = (cwd: string, file: string) =>
      load(cwd, { files: [file] }).warnings.includes("uses PWD in a path");
    expect(warns(directory, "deploy/compose.yaml")).toBe(isAnnounced);
    expect(warns(join(directory, "deploy"), "compose.yaml")).toBe(false);
  });

  test.each([
    ["${SITE:-${PWD}/html}", "compose.yaml", "./html"],
    ["${ROOT}/html", "compose.yaml", "./html"],
    ["${ROOT}/html", "deploy/compose.yaml", "../html"],
    ["${PWD}/html", "compose.yaml", undefined],
    ["/srv/html", "compose.yaml", undefined],
  ])("the host path %s in %s gets the advice %s", (source, file, advice) => {
    const directory = write({
      [file]: { services: { web: { image: "lab", volumes: [`${source}:/html`] } } },
      vars: "ROOT=${PWD}",
    });
    const options = { files: [file], envFiles: ["vars"], env: { PWD: directory } };
    const { warnings } = load(directory, options);
    expect(/is a path on the node.* mount (\S+) instead/.exec(warnings)?.[1]).toBe(advice);
  });

  test.each([
    ["./data/public:/var/www/html:ro", true],
    ["./data/public:/data/public:ro", false],
    ["./data/public:/var/www/html:rw", false],
    ["./data/app.ini:/etc/app.ini:ro", false],
  ])("a service that writes to ./data and mounts %s misses its writes: %j", (mount, isMissed) => {
    const files = { "data/public/index": "1", "data/app.ini": "1" };
    const { warnings } = web({ volumes: ["./data:/data", mount] }, files);
    expect(warnings.includes("has only the project's files")).toBe(isMissed);
  });
});
