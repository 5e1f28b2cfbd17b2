/** What the client decides before it builds: the command, the order, the platform and the output that it keeps. */
import { expect, test } from "bun:test";
import { buildCommand, buildKitOnlyKeys } from "../../../../agent/client/build/build-command.ts";
import { findNeeds } from "../../../../agent/client/build/build-needs.ts";
import { orderBuilds } from "../../../../agent/client/build/build-order.ts";
import { createBuildOutput } from "../../../../agent/client/build/build-output.ts";
import { choosePlatform, clusterPlatforms } from "../../../../agent/client/build/platform.ts";
import type { BuildSpec } from "../../../../agent/specs/stacks/compose/build-spec.ts";
import { buildSpec } from "./spec.ts";

const OPTIONS = {
  hasBuildx: true,
  platform: "linux/amd64",
  idFile: "/id",
  imageOf: (service: string) => `shop-${service}`,
};

test("every field of a spec reaches buildx, and a secret's value stays off the command line", () => {
  const spec = buildSpec({
    dockerfile: "docker/Web",
    target: "prod",
    args: { A: "1 2" },
    labels: { l: "v" },
    noCache: true,
    pull: true,
    cacheFrom: ["type=local,src=/c"],
    cacheTo: ["type=inline"],
    network: "none",
    extraHosts: ["db:10.0.0.1"],
    shmSizeBytes: 1024,
    additionalContexts: { assets: "/assets", base: "service:base" },
    secrets: [
      { id: "token", value: "hunter2" },
      { id: "key", file: "/a,b" },
    ],
    ssh: ["default"],
  });
  const { args, env } = buildCommand(spec, OPTIONS);
  expect(args).toEqual([
    ..."buildx build --load --progress=plain --tag=shop-web --iidfile=/id --platform=linux/amd64".split(
      " ",
    ),
    ..."--file=/project/docker/Web --target=prod".split(" "),
    "--build-arg=A=1 2",
    ..."--label=l=v --cache-from=type=local,src=/c --cache-to=type=inline --network=none".split(
      " ",
    ),
    ..."--add-host=db:10.0.0.1 --shm-size=1024 --ssh=default --no-cache --pull".split(" "),
    "--build-context=assets=/assets",
    "--build-context=base=docker-image://shop-base",
    "--secret=id=token,env=SHOAL_BUILD_SECRET_0",
    '--secret=id=key,"src=/a,b"',
    "--",
    "/project",
  ]);
  expect(env).toEqual({ BUILDX_NO_DEFAULT_ATTESTATIONS: "1", SHOAL_BUILD_SECRET_0: "hunter2" });
  expect(buildKitOnlyKeys(spec).join(" ")).toBe(
    "build.additional_contexts build.cache_from build.cache_to build.secrets build.ssh",
  );
});

test("an inline Dockerfile is the input, and a remote context keeps its relative Dockerfile", () => {
  const inline = buildCommand(buildSpec({ dockerfileInline: "FROM a" }), OPTIONS);
  expect(inline).toMatchObject({ args: expect.arrayContaining(["--file=-"]), stdin: "FROM a" });
  const remote = buildSpec({ context: "https://lab.test/a.git#main", dockerfile: "Web" });
  expect(buildCommand(remote, OPTIONS).args).toContain("--file=Web");
});

test("equal builds are merged, and a service context is built first", () => {
  const web = buildSpec({ additionalContexts: { base: "service:base" } });
  const base = buildSpec({ service: "base", image: "shop-base", context: "/base" });
  const scan = { platform: "linux/amd64", builderPlatform: "linux/amd64", skipsUnusedStages: true };
  const order = (builds: BuildSpec[]) =>
    orderBuilds(builds, (spec) => findNeeds(spec, builds, scan));
  const groups = order([web, { ...web, service: "worker", image: "shop-worker" }, base]);
  expect(groups.map(({ services }) => services.map(({ service }) => service))).toEqual([
    ["base"],
    ["web", "worker"],
  ]);
  expect(() => order([web])).toThrow('service base, which has no "build"');
  expect(() => order([web, { ...base, additionalContexts: { x: "service:web" } }])).toThrow(
    "web -> base -> web",
  );
});

test("the platform is the allowed one with the most active nodes", async () => {
  const node = (Architecture: string, Availability = "active") => ({
    Spec: { Availability },
    Status: { State: "ready" },
    Description: { Platform: { OS: "linux", Architecture } },
  });
  const nodes = [
    node("x86_64", "drain"),
    node("x86_64", "drain"),
    node("aarch64"),
    { Spec: {}, Status: {} },
  ];
  const cluster = await clusterPlatforms({ json: async () => nodes });
  const choose = (...platforms: string[]) => choosePlatform({ service: "web", platforms }, cluster);
  expect([choose(), choose("linux/amd64"), choose("linux/amd64", "linux/arm64/v8")]).toEqual([
    "linux/arm64",
    "linux/amd64",
    "linux/arm64/v8",
  ]);
  expect(() => choose("linux/riscv64")).toThrow("nodes are linux/arm64, linux/amd64");
});

test("steps are reported as they start, and the end of a long output is kept", () => {
  const shown: string[] = [];
  const record = (text: string) => void shown.push(text);
  const output = createBuildOutput("web", {
    update: (_key, text) => record(text),
    log: record,
    end: () => undefined,
  });
  output.write("Step 1/2 : FR");
  output.write("OM a\n#5 [build 2/3] RUN make\n");
  output.write(`${"noise\n".repeat(300)}\u001b[91mno such file\u001b[0m`);
  output.show();
  expect(shown.slice(0, 2)).toEqual([
    "web: building [1/2] FROM a",
    "web: building [build 2/3] RUN make",
  ]);
  expect(shown[2]).toMatch(/^\(103 earlier lines omitted\)\n(noise\n){199}no such file$/);
});
