/** A backend with several ports, whose clients name one of them in mounted files. */
import { expect, test } from "bun:test";
import { details } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import type { DataModel } from "../../../../agent/specs/stacks/compose/model.ts";
import { composeFile, type Files, load, useProjects } from "../../client/project/project-dir.ts";
import { createScenario } from "./scenario.ts";

const write = useProjects();
const FAILED = "converged failed converged";
const CONVERGED = "converged converged";

type Client = { files: Files; front?: object; others?: Record<string, object> };

const proxy = (port: number) => `location / { proxy_pass http://api:${port}; }\n`;
const mounting = (source: string) => ({ volumes: [`${source}:/etc/front:ro`] });
const inFile = (text: string): Client => ({ files: { f: text }, front: mounting("./f") });
const inDirectory = (files: Files): Client => ({ files, front: mounting("./d") });

function start() {
  const s = createScenario();
  const deploy = (ports: string, { files, front, others }: Client) => {
    const services = {
      api: { image: `opens:${ports}` },
      front: { image: "listens:80", depends_on: ["api"], ...front },
      ...others,
    };
    const top = { name: "s", ...("c" in files && { configs: { c: { file: "c" } } }) };
    const { model } = load(write({ ...composeFile(services, top), ...files }));
    const dataOf = (list: DataModel[]) => new Map(list.map(({ Name, Data }) => [Name, Data]));
    s.deploy(
      [],
      { onFailure: "rollback" },
      {
        model: { ...model, configs: model.configs.map(({ Data: _data, ...rest }) => rest) },
        data: { secrets: new Map(), configs: dataOf(model.configs) },
      },
    );
    s.settle();
    return model;
  };
  const warnings = () =>
    details(s.view, s.stack(), s.nowMs()).Services.flatMap((it) => it.Warnings ?? []);
  return { s, deploy, warnings };
}

function outcomesOf(ports: string, before: Client, after = before) {
  const { s, deploy } = start();
  deploy("2112-3000", before);
  deploy(ports, after);
  return s.outcomes();
}

test.each<[string, Client]>([
  ["a file", inFile(proxy(3000))],
  ["a directory", inDirectory({ "d/site.conf": proxy(3000) })],
  ["a writable file", { files: { f: proxy(3000) }, front: { volumes: ["./f:/f:rw"] } }],
  ["a config", { files: { c: proxy(3000) }, front: { configs: ["c"] } }],
  ["a file with comments", inFile(`# ${proxy(2112)}${proxy(3000)} # or api:4000`)],
  ["a file with a path for metrics", inFile(`${proxy(3000)} proxy_pass http://api:2112/metrics;`)],
  [
    "a file, without a dependency",
    { files: { f: proxy(3000) }, front: { ...mounting("./f"), depends_on: [] } },
  ],
  [
    "a file, beside a worker that depends on the backend",
    { ...inFile(proxy(3000)), others: { worker: { image: "ok:1", depends_on: ["api"] } } },
  ],
])("the port that is named in %s must stay, and the other may move", (_title, client) => {
  const outcomes = ["2112-4000", "2112", "3000-9464"].map((it) => outcomesOf(it, client));
  expect(outcomes).toEqual([FAILED, FAILED, CONVERGED]);
});

test.each<[string, Client, Client?]>([
  ["its file follows", inFile(proxy(3000)), inFile(proxy(4000))],
  [
    "its directory follows",
    inDirectory({ "d/Caddyfile": "reverse_proxy api:3000" }),
    inDirectory({ "d/Caddyfile": "reverse_proxy api:4000" }),
  ],
  ["its file has a fallback", inFile("server api:3000; server api:4000 backup;")],
  [
    "a variable overrides its file",
    inFile("url: http://api:3000"),
    { ...inFile("url: http://api:3000"), front: { ...mounting("./f"), environment: ["P=4000"] } },
  ],
  ["only a document names the port", inDirectory({ "d/notes.md": "See api:3000" })],
  [
    "only a source tree names the port",
    inDirectory({ "d/k8s.yaml": "url: api:3000", "d/compose.yaml": "services: {}" }),
  ],
  ["its file names another host", inFile("proxy_pass http://other-api:3000;")],
])("a backend may move away from a client if %s", (_title, ...[before, after]) => {
  expect(outcomesOf("2112-4000", before, after)).toBe(CONVERGED);
});

test("an optional port may close if the file also names one that stays", () => {
  expect(outcomesOf("3000", inFile(proxy(3000) + proxy(2112)))).toBe(CONVERGED);
});

test("the target of a scraper is not taken for the main port", () => {
  const client = {
    files: { f: "scrape_configs:\n- static_configs:\n  - targets: [api:3000]\n" },
    others: { prometheus: { image: "listens:9090", ...mounting("./f") } },
  };
  expect([outcomesOf("2113-3000", client), outcomesOf("2112-3001", client)]).toEqual([
    FAILED,
    CONVERGED,
  ]);
});

test("a revision stores only the names of its services", () => {
  const model = start().deploy("3000", inDirectory({ "d/a.conf": "api:3000 admin:12345" }));
  expect(Object.values(model.namedPorts ?? {})).toEqual([["api:3000"]]);
});

test("only the revision that gives up a port warns about it, and no rollback does", () => {
  const { s, deploy, warnings } = start();
  const client = inFile(proxy(3000));
  const withWorker = { ...client, others: { worker: { image: "ok:1" } } };
  const steps = [
    ["2112-3000", client],
    ["2112-4000", client],
    ["2112-3000", client],
    ["2112-3000", withWorker],
    ["3000-9464", withWorker],
  ] as const;
  expect(steps.map(([ports, it]) => (deploy(ports, it), warnings()))).toEqual([
    [],
    [],
    [],
    [],
    ["listens on port 3000, 9464, and no longer on 2112"],
  ]);
  expect(s.outcomes()).toBe(`${FAILED} ${CONVERGED}`);
});

test("an optional port that has closed does not count against a later new one", () => {
  const { s, deploy } = start();
  for (const ports of ["3000-9090", "3000", "3000-9464"])
    deploy(ports, inFile(proxy(3000) + proxy(9090)));
  expect(s.outcomes()).toBe(`${CONVERGED} converged`);
});

test("the target of a monitor is not taken for the main port", () => {
  const files = { f: "url: http://api:3000/actuator/health" };
  const others = { monitor: { image: "listens:9090", ...mounting("./f") } };
  expect(outcomesOf("2113-3000", { files, others })).toBe(FAILED);
});

const inConfig = (c: string): Client => ({ files: { c }, front: { configs: ["c"] } });

test.each<[string, (text: string) => Client]>([
  ["a file", inFile],
  ["a directory", (text) => inDirectory({ "d/site.conf": text })],
  ["a config", inConfig],
  ["a file that names another open port", (text) => inFile(text + proxy(2112))],
])("a client fails if it replaces a working port with a closed one in %s", (_title, client) => {
  const { s, deploy } = start();
  for (const port of [3000, 8000]) deploy("2112-3000", client(proxy(port)));
  expect(s.outcomes()).toBe(FAILED);
  expect(s.cause()?.message).toContain("names api:8000, but s_api listens on TCP port 2112, 3000");
});

test.each<[string, string, string, object?]>([
  ["adds a fallback", proxy(3000), proxy(3000) + proxy(8000)],
  ["moves to an open port, with a fallback", proxy(3000), proxy(2112) + proxy(8000)],
  ["keeps only a port that was never open", proxy(3000) + proxy(8000), proxy(8000)],
  ["is overridden by a new variable", proxy(3000), proxy(8000), { environment: ["U=api:3000"] }],
])("a file may name a closed port if it %s", (_title, before, after, more = {}) => {
  const changed = { ...inFile(after), front: { ...mounting("./f"), ...more } };
  expect(outcomesOf("2112-3000", inFile(before), changed)).toBe(CONVERGED);
});

test("a default in a file does not excuse a variable that names a closed port", () => {
  const withUrl = (port: number) => ({
    files: { f: proxy(3000) },
    front: { ...mounting("./f"), environment: [`U=api:${port}`] },
  });
  expect(outcomesOf("2112-3000", withUrl(3000), withUrl(8000))).toBe(FAILED);
});

test("a file that has only ever named a closed port gets a warning", () => {
  const { s, deploy, warnings } = start();
  deploy("3000", inFile(proxy(8000)));
  expect([s.outcomes(), warnings()]).toEqual([
    "converged",
    ["names api:8000, but s_api listens on TCP port 3000"],
  ]);
});

test("an image's tag or an owner in a file is not taken for a port", () => {
  const { s, deploy, warnings } = start();
  deploy("3000", inFile("  image: api:7\nFROM api:8\nchown -R api:1000 /srv\n"));
  expect([s.outcomes(), warnings()]).toEqual(["converged", []]);
});

test("a command after an owner's name still names its port", () => {
  const { deploy, warnings } = start();
  deploy("3000", inFile("chown -R app /srv && exec app --api api:8000\n"));
  expect(warnings()).toEqual(["names api:8000, but s_api listens on TCP port 3000"]);
});

const starting = (more: object) => ({ image: "slow:900", ...more });
const EXITING = { image: "crash:2", restart: "always" };

test.each<[string, Record<string, object>]>([
  ["depends on it", { front: starting({ depends_on: ["backend"] }) }],
  ["names it in a variable", { front: starting({ environment: ["U=http://backend"] }) }],
  ["names it in a file", { front: starting(mounting("./f")) }],
  [
    "needs it through another",
    { front: starting({ depends_on: ["web"] }), web: { image: "ok:1", command: "-h backend" } },
  ],
])(
  "a service that is starting excuses the exits of one only for a while if it %s",
  (_title, others) => {
    const { s, deploy } = start();
    const startMs = s.nowMs();
    deploy("3000", {
      files: { f: "server backend:3000;" },
      others: { backend: EXITING, ...others },
    });
    expect(s.cause()?.message).toContain("service s_backend keeps exiting");
    expect(s.nowMs() - startMs).toBeLessThan(180_000);
  },
);

test.each<[string, object, Record<string, object>]>([
  ["it waits for that one's migration", {}, { web: { image: "slow:70", depends_on: ["backend"] } }],
  [
    "they name each other",
    { environment: ["DB_HOST=db"] },
    { db: { image: "slow:70", environment: ["U=http://backend"] } },
  ],
  [
    "they share a variable that names it",
    { environment: ["U=http://backend"] },
    { setup: { image: "slow:70", environment: ["U=http://backend"] } },
  ],
  [
    "a host that it names does not listen yet",
    { environment: ["DB_HOST=db"] },
    { db: { image: "late:60" }, front: { image: "slow:70", depends_on: ["backend"] } },
  ],
])("a service may exit while its client is starting if %s", (_title, more, others) => {
  const { s, deploy } = start();
  const backend = { image: "needs:60", restart: "always", ...more };
  deploy("3000", { files: {}, others: { backend, ...others } });
  expect(s.outcomes()).toBe("converged");
});
