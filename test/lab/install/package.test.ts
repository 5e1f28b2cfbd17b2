/**
 * Installs the package into an empty folder with npm and bun, from a tarball and from git, and runs a cluster with it.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "../../../scripts/lab/command.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, waitFor } from "../support/lab.ts";

const ROOT = join(import.meta.dir, "../../..");
const workDir = mkdtempSync(join(tmpdir(), "shoal-installed-"));
const { version } = JSON.parse(readFileSync(join(ROOT, "package.json"), "utf8")) as {
  version: string;
};
afterAll(() => rmSync(workDir, { recursive: true, force: true }));

describeLab("the package", { hosts: 1, tools: ["npm", "git"] }, (lab) => {
  let tarball = "";

  beforeAll(async () => {
    const packed = await run(["npm", "pack", ROOT, "--json", "--pack-destination", workDir]);
    // The cast follows the documented output of `npm pack --json`.
    const [made] = JSON.parse(packed) as { filename: string }[];
    tarball = join(workDir, made?.filename ?? "");
  });

  const installAndServe = async (command: string, from: string) => {
    const folder = mkdtempSync(join(workDir, "empty-"));
    const source = from === "git" ? `git+file://${ROOT}` : tarball;
    const [program = "", verb = ""] = command.split(" ");
    const installer = program === "bun" ? process.execPath : program;
    // Without a package.json here, bun could install into a parent folder that has one.
    writeFileSync(join(folder, "package.json"), "{}");
    await run([
      "sh",
      "-c",
      'cd "$1" && exec "$2" "$3" "$4"',
      "sh",
      folder,
      installer,
      verb,
      source,
    ]);
    const shoal = join(folder, "node_modules/.bin/shoal");
    expect(await run([shoal, "--version"])).toBe(`${version} (source)`);

    const host = lab().host(1);
    mkdirSync(join(folder, "bin"));
    const caller = join(folder, "bin/shoal");
    writeFileSync(caller, `#!/bin/sh\nexec '${shoal}' "$@"\n`);
    chmodSync(caller, 0o755);
    await host.install(caller);
    if (!host.isDockerdAlive()) await host.startDockerd();
    await host.startAgent();
    await host.docker("swarm", "init", "--advertise-addr", host.address);
    await host.docker("service", "create", "--name", "web", "--publish", "8080:80", "lab:latest");
    await waitFor("an answer", () => lab().client.curl(`http://${host.address}:8080/`));
    await host.docker("swarm", "leave", "--force");
    await host.killAgent("SIGTERM");
  };

  for (const [declare, command, from] of [
    [test, "bun add", "a file"],
    [fullTest, "bun add", "git"],
    [fullTest, "npm install", "a file"],
    [fullTest, "npm install", "git"],
  ] as const) {
    declare(`installed with ${command} from ${from}, the agent runs a cluster`, () =>
      installAndServe(command, from),
    );
  }
});
