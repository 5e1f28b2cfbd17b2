/**
 * Contains everything that tests create, so that nothing outlives the gate: processes in a cgroup, network namespace
 * names in a private mount namespace, and files under one directory. The enclosure is named after the gate's process,
 * so the next run can remove the leftovers of a gate that was killed.
 */
import { mkdirSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { clearControlGroup, isAlive, makeControlGroup, ownProcessId } from "../lab/processes.ts";

export type Enclosure = {
  dir: string;
  /** Variables for the test processes. */
  env: Record<string, string>;
  /** Wraps a command so that it runs inside, in a new cgroup whose name is returned as `group`. */
  enter(command: readonly string[]): Promise<{ command: string[]; group: string }>;
  /** Kills all processes and removes all files. */
  remove(): Promise<void>;
};

const PREFIX = "shoal-check-";

// $1 is the cgroup's cgroup.procs, followed by the command. `ip netns` keeps its names in /run/netns.
const ENTER = `
echo $$ > "$1" || exit 120
shift
mkdir -p /run/netns && mount -t tmpfs -o mode=755 shoal-check /run/netns || exit 121
exec "$@"
`;

/** Without root the enclosure is only a directory; the tests that would need more skip themselves. */
export async function makeEnclosure(): Promise<Enclosure> {
  await removeStaleEnclosures();
  const { pid, startTicks } = ownProcessId();
  const name = `${PREFIX}${pid}-${startTicks}`;
  const dir = join(tmpdir(), name);
  const temporaryDir = join(dir, "tmp");
  mkdirSync(temporaryDir, { recursive: true });
  const isRoot = process.getuid?.() === 0;
  let groupCount = 0;
  return {
    dir,
    env: { TMPDIR: temporaryDir, ...(isRoot ? { SHOAL_CHECK_GROUP: name } : {}) },
    enter: async (command) => {
      groupCount += 1;
      // Tests create container cgroups under the enclosure's cgroup, which therefore cannot hold processes itself.
      const group = `${name}/tests${groupCount}`;
      if (!isRoot) return { command: [...command], group };
      const procs = join(await makeControlGroup(group), "cgroup.procs");
      return { command: ["unshare", "--mount", "sh", "-c", ENTER, name, procs, ...command], group };
    },
    remove: () => removeEnclosure(name),
  };
}

async function removeEnclosure(name: string): Promise<void> {
  await clearControlGroup(name);
  rmSync(join(tmpdir(), name), { recursive: true, force: true });
}

async function removeStaleEnclosures(): Promise<void> {
  for (const name of readdirSync(tmpdir())) {
    const [, pid, startTicks] = /^shoal-check-(\d+)-(\d+)$/.exec(name) ?? [];
    if (pid === undefined) continue;
    if (!isAlive({ pid: Number(pid), startTicks: Number(startTicks) })) await removeEnclosure(name);
  }
}
