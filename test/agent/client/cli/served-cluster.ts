/** Serves the real API over a small cluster state on a socket, for tests that run the `shoal` command. */
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { createLab } from "../../api/lab.ts";

const MAIN = resolve(import.meta.dir, "../../../../agent/main.ts");

/** `dir` contains a `shoal` script, and `env` makes it use the served API. */
export async function serveCluster() {
  const dir = mkdtempSync(join(tmpdir(), "shoal-cli-"));
  const lab = createLab();
  for (const Name of ["shop_web", "shop_db"])
    await lab.createService({ Name, Labels: { [STACK_LABEL]: "shop" } });
  const socket = join(dir, "api.sock");
  const server = Bun.serve({ unix: socket, fetch: (request) => lab.app.fetch(request) });
  const shoal = join(dir, "shoal");
  writeFileSync(shoal, `#!/bin/sh\nexec '${process.execPath}' '${MAIN}' "$@"\n`);
  chmodSync(shoal, 0o755);
  const env = { PATH: `${dir}:${process.env["PATH"]}`, HOME: dir, DOCKER_HOST: `unix://${socket}` };
  const spawn = (script: string) =>
    Bun.spawn(["bash", "-c", script], { env, cwd: dir, stdout: "pipe", stderr: "pipe" });
  return {
    dir,
    lab,
    env,
    spawn,
    async run(script: string) {
      const child = spawn(script);
      const [stdout, stderr, code] = await Promise.all([
        child.stdout.text(),
        child.stderr.text(),
        child.exited,
      ]);
      return { stdout, stderr, code };
    },
    async stop() {
      await server.stop(true);
      await lab.engine.stop();
      rmSync(dir, { recursive: true, force: true });
    },
  };
}
