/** The decisions that the client makes on macOS and Windows. It runs on Linux here, and is told otherwise. */
import { afterAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { HOST_COMMANDS } from "../../../../agent/client/cli/host-commands.ts";
import { serveCluster } from "./served-cluster.ts";

const cluster = await serveCluster();
afterAll(() => cluster.stop());

const AGENT = join(import.meta.dir, "../../../../agent");
const PRELOAD = join(import.meta.dir, "other-os-preload.ts");
const on = (platform: string, script: string) =>
  cluster.run(`export TEST_PLATFORM=${platform} BUN_OPTIONS=--preload=${PRELOAD}; ${script}`);

describe("on macOS", () => {
  // --help keeps the command from running on this machine if the refusal is ever lost.
  test.each(HOST_COMMANDS)("shoal %s says that it needs a Linux host", async (name) => {
    const { code, stderr } = await on("darwin", `shoal ${name} --help`);
    expect([code, stderr]).toEqual([1, expect.stringContaining("only on a Linux host")]);
  });

  test("client commands reach the selected cluster", async () => {
    expect((await on("darwin", "shoal why shop_web")).stdout).toContain("shop_web");
    expect((await on("darwin", "shoal volume restore --help")).code).toBe(0);
  });

  test("without a selected cluster, the error says how to select one", async () => {
    const { stderr } = await on("darwin", "DOCKER_HOST= shoal status");
    expect(stderr).toMatch(/^No cluster is selected.*-H ssh:/);
  });

  test("every client module loads without Linux's C library", async () => {
    const paths = [...new Bun.Glob("client/**/*.ts").scanSync({ cwd: AGENT, absolute: true })];
    const imports = paths
      .filter((path) => !path.includes("/console/page/"))
      .map((path) => `import ${JSON.stringify(path)};\n`);
    writeFileSync(join(cluster.dir, "all.ts"), imports.join(""));
    expect(await on("darwin", `${process.execPath} all.ts`)).toMatchObject({ code: 0, stderr: "" });
  });
});

describe("on Windows", () => {
  test("Docker Desktop's pipe is not taken for a cluster", async () => {
    const { stderr } = await on("win32", "shoal -H npipe:////./pipe/docker_engine status");
    expect(stderr).toMatch(/this machine's Docker Engine.*-H ssh:/);
  });

  test("builds use Docker Desktop, unless it runs Windows containers", async () => {
    const find = `const { localDocker } = await import("${AGENT}/client/local-docker.ts");
      console.log((await localDocker({ engineSockets: [] }))?.name);`;
    writeFileSync(join(cluster.dir, "find.ts"), find);
    writeFileSync(join(cluster.dir, "docker"), "#!/bin/sh\necho $ENGINE_OS\n", { mode: 0o755 });
    const builder = async (os: string) =>
      (await on("win32", `DOCKER_HOST= ENGINE_OS=${os} ${process.execPath} find.ts`)).stdout;
    expect(await builder("linux")).toBe("npipe:////./pipe/docker_engine\n");
    expect(await builder("windows")).toBe("undefined\n");
  });
});
