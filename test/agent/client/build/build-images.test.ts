/** Builds that use each other's images, with a fake `docker` and a fake manager. */
import { afterAll, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ApiClient, CallOptions } from "../../../../agent/client/api-client.ts";
import { buildImages, type BuildOptions } from "../../../../agent/client/build/build-images.ts";
import type { NodeBuildOptions } from "../../../../agent/features/images/builds/protocol.ts";
import { readBuildRequest } from "../../../../agent/features/images/builds/request.ts";
import type { BuildSpec } from "../../../../agent/specs/stacks/compose/build-spec.ts";
import { invalid, reasonOf } from "../../../../core/errors.ts";
import { buildSpec } from "./spec.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-builds-"));
// The name of the Docker context selects the builder: classic, or a driver of buildx.
const script = `#!/bin/sh
case "$*" in
  version*) echo linux/arm64 ;;
  "buildx version") [ "$DOCKER_CONTEXT" != classic ] ;;
  "buildx inspect") echo "Driver: $DOCKER_CONTEXT" ;;
  "image inspect --format"*) echo id linux/amd64 ;;
  "image inspect"*) echo pushing >&2; exit 1 ;;
  tag*) echo "$4" >> ${dir}/tags ;;
  *) for arg; do case "$arg" in
    --tag=*) echo "\${arg#*=}" >> ${dir}/tags ;;
    --iidfile=*) echo id > "\${arg#*=}" ;;
  esac; done ;;
esac`;
writeFileSync(join(dir, "docker"), script, { mode: 0o755 });
const { PATH } = process.env;
process.env["PATH"] = dir;
afterAll(() => {
  process.env["PATH"] = PATH;
  rmSync(dir, { recursive: true });
});

let requests: NodeBuildOptions[];
let log: string[];
let isOldManager: boolean;
beforeEach(() => {
  [requests, log, isOldManager] = [[], [], false];
  writeFileSync(join(dir, "tags"), "");
});

const idOf = (image: string) => `sha256:${Bun.SHA256.hash(image, "hex")}`;
const nodeOf = (Architecture: string) => ({
  Spec: {},
  Status: {},
  Description: { Platform: { OS: "linux", Architecture } },
});
const api = {
  json: async () => [nodeOf("x86_64"), nodeOf("aarch64")],
  request: async (_path: string, { body }: CallOptions) => {
    const archive = await new Response(body as ReadableStream).blob();
    if (isOldManager && (await archive.text()).includes("BuiltImages"))
      throw invalid('unknown field "BuiltImages"');
    const { options } = await readBuildRequest(archive.stream(), new AbortController().signal);
    requests.push(options);
    const Result = { Reference: options.Image, ID: idOf(options.Image), LayersSent: 0 };
    return new Response(`${JSON.stringify({ Result })}\n`);
  },
} as unknown as ApiClient;

function service(name: string, dockerfile: string, fields: Partial<BuildSpec> = {}): BuildSpec {
  const context = mkdtempSync(join(dir, "context-"));
  writeFileSync(join(context, "Dockerfile"), dockerfile, "latin1");
  return buildSpec({ service: name, image: name, context, ...fields });
}
const base = service("base", "FROM alpine");

/** Returns the names of the images in the order in which they were made, followed by the error if there was one. */
async function build(builder: string, builds: BuildSpec[], more: Partial<BuildOptions> = {}) {
  const progress = {
    update: () => undefined,
    log: (text: string) => void log.push(text),
    end: () => undefined,
  };
  const error = await buildImages(api, { stack: "shop", builds, builder, progress, ...more }).then(
    () => "",
    reasonOf,
  );
  const tags = readFileSync(join(dir, "tags"), "utf8").split("\n");
  return [...tags, ...requests.map(({ Image }) => Image), error.replace(/^pushing$/, "")]
    .filter(Boolean)
    .join(" ");
}

const USES: [string, Partial<BuildSpec>?][] = [
  ["FROM base"],
  ["# caf\u00e9\r\nfrom \\\r\n  base:latest as one\r\nFROM one"],
  ["FROM docker.io/library/base"],
  ["FROM index.docker.io/base:latest"],
  ["FROM base AS base"],
  ["ARG A=ba\nARG B=${A}se\nFROM ${B}:${TAG:-latest}"],
  ["ARG A=alpine\nFROM $A", { args: { A: "base" } }],
  ["FROM alpine\nCOPY --chown=1 --from=base /a /a"],
];
test.each(
  ["classic", "docker", "cluster"].flatMap((builder) =>
    USES.map(([text, fields]) => [builder, text, fields] as const),
  ),
)("the %s builder builds the base of %j first", async (builder, text, fields) => {
  expect(await build(builder, [service("app", text, fields), base])).toBe("base app");
});

test.each<[string, string, Partial<BuildSpec>]>([
  ["FROM alpine\nRUN --mount=from=base,target=/b true", "base app", {}],
  ['FROM alpine\nRUN --network=none --mount=type=bind,"from=base" true', "base app", {}],
  ["ARG A\nFROM ${A:-${B:-base}}", "base app", {}],
  ["FROM alpine\nRUN <<A\nFROM x AS base\nA\nCOPY --from=base /a /a", "base app", {}],
  ["FROM x", "base app", { additionalContexts: { x: "docker-image://base" } }],
  ["FROM base", "app base", { additionalContexts: { base: "docker-image://alpine" } }],
  ["FROM alpine AS base\nFROM base\nCOPY --from=base /a /a", "app base", {}],
  ["FROM alpine\nRUN <<'A'\nFROM base\nA\nRUN tool --from=base", "app base", {}],
  ["FROM base AS unused\nFROM alpine", "app base", {}],
  ["FROM alpine AS one\nFROM base", "app base", { target: "one" }],
  ["FROM base:2\nCOPY --from=app /a /a", "app base", {}],
  ["ARG V=22.1\nFROM node:${V%.*}", "app base", {}],
])("BuildKit builds %j in the order %s", async (text, order, fields) => {
  expect(await build("docker", [service("app", text, fields), base])).toBe(order);
});

test("a build that two services share is available under both names", async () => {
  const builds = [base, service("app", "FROM twin"), { ...base, service: "twin", image: "twin" }];
  expect(await build("classic", builds)).toBe("base twin app");
});

test("the manager is told which of its builds each name means", async () => {
  const app = service("app", "FROM docker.io/twin\nCOPY --from=alpine /a /a");
  await build("cluster", [
    base,
    { ...base, service: "twin", image: "twin" },
    { ...app, pull: true },
  ]);
  expect(requests.map(({ BuiltImages }) => BuiltImages)).toEqual([
    {},
    { "docker.io/twin": { Image: "base", ID: idOf("base") } },
  ]);
});

test("an older manager refuses only projects whose builds use each other, before the first build", async () => {
  isOldManager = true;
  expect(await build("cluster", [base, service("app", "FROM base")])).toStartWith(
    "Cannot build service base: the manager is too old",
  );
  expect(await build("cluster", [base, service("app", "FROM alpine")])).toBe("base app");
});

const app = service("app", "FROM base");
test.each<[string, string, BuildSpec[]]>([
  ["cluster", "app -> base -> app", [app, service("base", "FROM app")]],
  [
    "classic",
    "base and other build differently",
    [app, base, service("other", "FROM x", { image: "base:latest" })],
  ],
  ["classic", 'Remove "build.pull"', [base, { ...app, pull: true }]],
  ["docker-container", "has the docker-container driver", [base, app]],
  ["docker", "is built for linux/arm64", [app, { ...base, platforms: ["linux/arm64"] }]],
  ["docker", "base for linux/arm64", [base, service("app", "FROM --platform=$BUILDPLATFORM base")]],
  ["docker", "cannot evaluate", [base, service("app", "ARG A=base.1\nFROM ${A%.*}")]],
  ["cluster", "ONBUILD", [base, service("app", "FROM x\nONBUILD COPY --from=base /a /a")]],
])("the %s builder builds nothing, and says %j", async (builder, problem, builds) => {
  expect(await build(builder, builds)).toMatch(new RegExp(`^Cannot build .*${problem}`));
});

test("a remote context is built last, with a warning", async () => {
  const remote = { ...app, context: "https://lab.test/app.git" };
  expect(await build("classic", [remote, base])).toBe("base app");
  expect(log.join("\n")).toContain("service app has a remote context");
});

test("the image of a service that is not deployed gets a warning", async () => {
  expect(await build("classic", [app], { unselectedBuilds: [base] })).toBe("app");
  expect(log.join("\n")).toContain("service base is not built, because its profile");
});
