/** The choice of the builder, with sockets that respond as an engine or as shoal, and a fake `docker`. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { localDocker } from "../../../agent/client/local-docker.ts";
import type { Env } from "../../../agent/client/docker-config.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-builder-"));
const socket = (name: string) => join(dir, `${name}.sock`);
const address = (name: string) => `unix://${socket(name)}`;
const servers = Object.entries({ system: 404, desktop: 404, shoal: 200 }).map(([name, status]) =>
  Bun.serve({ unix: socket(name), fetch: () => new Response("{}", { status }) }),
);
const script =
  '[ "$DOCKER_CONTEXT" = gone ] && { echo "context not found" >&2; exit 1; }\necho $DOCKER_CONTEXT $DOCKER_HOST $DOCKER_TLS_VERIFY';
writeFileSync(join(dir, "docker"), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
afterAll(async () => {
  for (const server of servers) await server.stop(true);
  rmSync(dir, { recursive: true });
});

function configWith(currentContext: string, contexts: Record<string, string>): Env {
  const config = mkdtempSync(join(dir, "config-"));
  writeFileSync(join(config, "config.json"), JSON.stringify({ currentContext }));
  for (const [name, Host] of Object.entries(contexts)) {
    const meta = join(config, "contexts/meta", Bun.SHA256.hash(name, "hex"));
    mkdirSync(meta, { recursive: true });
    writeFileSync(join(meta, "meta.json"), JSON.stringify({ Endpoints: { docker: { Host } } }));
  }
  return { DOCKER_CONFIG: config };
}

async function targetOf(env: Env, builder?: string, engines = ["system"]) {
  const docker = await localDocker({
    builder,
    env: { PATH: dir, HOME: dir, ...env },
    engineSockets: engines.map(socket),
  });
  return (await docker?.run(["info"]))?.trim();
}

const CLUSTER = { DOCKER_HOST: "tcp://cluster.test:2376", DOCKER_TLS_VERIFY: "1" };

test("settings that select the cluster are not followed", async () => {
  for (const env of [
    CLUSTER,
    { DOCKER_HOST: "ssh://cluster.test" },
    { DOCKER_HOST: address("shoal") },
    configWith("prod", { prod: address("shoal") }),
  ]) {
    expect(await targetOf(env)).toBe(address("system"));
  }
});

test("a local engine is used by its context's name, whether or not the context is current", async () => {
  expect(await targetOf(configWith("mine", { mine: address("desktop") }))).toBe("mine");
  const contexts = {
    prod: "ssh://cluster.test",
    "desktop-linux": address("stopped"),
    colima: address("desktop"),
  };
  expect(await targetOf(configWith("prod", contexts))).toBe("colima");
});

test("on a host whose default socket is shoal's, the engine's own socket is used", async () => {
  expect(await targetOf({}, "auto", ["shoal", "system"])).toBe(address("system"));
});

test("without docker or an engine, only the automatic choice falls back to the cluster", async () => {
  expect(await targetOf({ PATH: join(dir, "empty") })).toBeUndefined();
  expect(await targetOf({}, "auto", ["shoal"])).toBeUndefined();
  await expect(targetOf({}, "local", [])).rejects.toThrow("no Docker Engine");
  await expect(targetOf({ PATH: join(dir, "empty") }, "mine")).rejects.toThrow("not installed");
});

test("the option overrides the variable, and the cluster's TLS settings stay with the cluster", async () => {
  expect(await targetOf({ SHOAL_BUILDER: "cluster" })).toBeUndefined();
  expect(await targetOf({ ...CLUSTER, SHOAL_BUILDER: "cluster" }, "mine")).toBe("mine");
  expect(await targetOf(CLUSTER, "ssh://builder.test")).toBe("ssh://builder.test");
  expect(await targetOf(CLUSTER, CLUSTER.DOCKER_HOST)).toBe(`${CLUSTER.DOCKER_HOST} 1`);
  await expect(targetOf({}, "gone")).rejects.toThrow('builder "gone": context not found');
  await expect(targetOf({}, "")).rejects.toThrow("empty");
});
