/**
 * Simulates a slow disk by limiting the agent's write IOPS on /var/lib/shoal with the cgroup v1 blkio controller. The
 * agent moves into a child of the lab's cgroup, so removing the lab also removes the limit.
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";

const BLKIO = "/sys/fs/cgroup/blkio";
const THROTTLE = "blkio.throttle.write_iops_device";

/** Returns why disk throttling is unavailable on this machine, or undefined if it is available. */
export function slowDiskSkipReason(): string | undefined {
  if (existsSync(join(BLKIO, THROTTLE))) return undefined;
  return `needs ${THROTTLE} of the blkio controller (version 1) in ${BLKIO}`;
}

/** Throttles the host's disk and returns a function that removes the limit. */
export async function slowDown(
  lab: Lab,
  host: Host,
  writesPerSecond: number,
): Promise<() => Promise<void>> {
  const group = join(BLKIO, `${lab.name}-lab`, `slow-${host.name}`);
  mkdirSync(group, { recursive: true });
  const device = await host.run(["stat", "-c", "%Hd:%Ld", "/var/lib/shoal"]);
  writeFileSync(join(group, THROTTLE), `${device} ${writesPerSecond}`);
  const pid = host.pid("agent");
  if (pid === undefined) throw new Error(`The agent on ${host.name} is not running`);
  const before = readFileSync(`/proc/${pid}/cgroup`, "utf8")
    .split("\n")
    .find((line) => line.split(":")[1] === "blkio")
    ?.split(":")[2];
  writeFileSync(join(group, "cgroup.procs"), String(pid));
  return async () => {
    writeFileSync(join(group, THROTTLE), `${device} 0`);
    if (host.pid("agent") === pid) {
      writeFileSync(join(BLKIO, before ?? "/", "cgroup.procs"), String(pid));
    }
  };
}
