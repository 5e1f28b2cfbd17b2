/** Enables Docker's built-in Swarm mode in a lab, for comparisons with shoal. */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { waitFor } from "./command.ts";
import type { Lab } from "./lab.ts";

/** Turns live-restore off by a configuration reload. The lab enables it, but Swarm mode is incompatible with it. */
export async function allowSwarm(lab: Pick<Lab, "dir" | "hosts">): Promise<void> {
  for (const host of lab.hosts) {
    const path = join(lab.dir, host.name, "daemon.json");
    const config: Record<string, unknown> = JSON.parse(readFileSync(path, "utf8"));
    writeFileSync(path, JSON.stringify({ ...config, "live-restore": false }));
    const pid = host.pid("dockerd");
    if (pid === undefined) throw new Error(`dockerd of ${host.name} is not running`);
    process.kill(pid, "SIGHUP");
    await waitFor(`live-restore of ${host.name} to be off`, async () => {
      const answer = await fetch("http://lab/info", { unix: host.engineSocket() });
      const info = (await answer.json()) as { LiveRestoreEnabled: boolean };
      return !info.LiveRestoreEnabled;
    });
  }
}
