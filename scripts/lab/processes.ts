/**
 * Starts, identifies and stops a lab's long-running processes.
 *
 * Invariants:
 * 1. A process writes its PID and start time to a file before it executes its command, so the lab can find it even if
 *    the lab's creator is killed.
 * 2. It also joins the lab's cgroup first, and its descendants (containerd, shims, containers, daemons that fork twice)
 *    stay there. The lab's processes are therefore listed by the kernel and never searched for by name.
 * 3. Only processes found in one of these two ways are signalled. A PID is valid only together with its start time.
 */
import { existsSync, readdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { run, waitAtMost, waitFor } from "./command.ts";

export type ProcessId = {
  pid: number;
  /** The start time in clock ticks since boot, from /proc/PID/stat. */
  startTicks: number;
};

/** Returns a process's start time in clock ticks since boot, or undefined if it has exited or is a zombie. */
function startTicksOf(pid: number): number | undefined {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    // The command name in parentheses may contain spaces. After it, the state is field 1 and the start time field 20.
    const fields = stat.slice(stat.lastIndexOf(") ") + 2).split(" ");
    return fields[0] === "Z" || fields[0] === "X" ? undefined : Number(fields[19]);
  } catch {
    return undefined; // The process has exited.
  }
}

export function isAlive(id: ProcessId | undefined): id is ProcessId {
  return id !== undefined && startTicksOf(id.pid) === id.startTicks;
}

/** Reads a PID file that `launch` wrote. Returns undefined if the file does not exist. */
export function readProcessId(path: string): ProcessId | undefined {
  if (!existsSync(path)) return undefined;
  const [pid, startTicks] = readFileSync(path, "utf8").trim().split(" ").map(Number);
  return pid !== undefined && startTicks !== undefined ? { pid, startTicks } : undefined;
}

export function ownProcessId(): ProcessId {
  return { pid: process.pid, startTicks: startTicksOf(process.pid) ?? 0 };
}

// Arguments: PID file, log file, the cgroup's cgroup.procs, then the command.
const LAUNCH = `
pidfile=$1 log=$2 group=$3; shift 3
exec </dev/null >>"$log" 2>&1
echo $$ > "$group" || exit 120
read -r stat < /proc/$$/stat
start=$(set -- \${stat##*) }; echo "\${20}")
echo "$$ $start" > "$pidfile.new" && mv "$pidfile.new" "$pidfile" || exit 121
exec "$@"
`;

/** Starts a daemon that outlives the caller; its output is appended to `logPath`. */
export async function launch(options: {
  command: readonly string[];
  pidPath: string;
  logPath: string;
  /** The directory of a cgroup from {@link makeControlGroup}. */
  controlGroup: string;
}): Promise<ProcessId> {
  const { pidPath, logPath, controlGroup } = options;
  await run(["rm", "-f", pidPath]);
  const group = join(controlGroup, "cgroup.procs");
  // setsid -f forks into a new session, so Ctrl-C in the terminal does not reach the daemon.
  await run([
    "setsid",
    "-f",
    "sh",
    "-c",
    LAUNCH,
    "lab-launch",
    pidPath,
    logPath,
    group,
    ...options.command,
  ]);
  return waitFor(`the pid of ${options.command.join(" ")}`, () => readProcessId(pidPath), {
    intervalMs: 20,
  });
}

/**
 * Waits until a newly launched daemon is ready.
 * @throws {Error} with the end of the daemon's log on timeout, or as soon as the daemon exits.
 */
export async function untilReady(
  what: string,
  id: ProcessId,
  logPath: string,
  isReady: () => boolean | Promise<boolean>,
): Promise<void> {
  const fail = (how: string, cause?: unknown) => {
    const log = existsSync(logPath) ? readFileSync(logPath, "utf8") : "";
    const tail = log.trimEnd().split("\n").slice(-20).join("\n");
    return new Error(`${what} ${how}; the end of its log:\n${tail}`, { cause });
  };
  let isThere = true;
  try {
    await waitFor(
      what,
      async () => {
        isThere = isAlive(id);
        return !isThere || (await isReady());
      },
      { intervalMs: 50 },
    );
  } catch (error) {
    throw fail("does not respond", error);
  }
  if (!isThere) throw fail("has exited");
}

/** Sends a signal, unless the process has exited or its PID was reused. */
export function signal(id: ProcessId | undefined, name: NodeJS.Signals): void {
  if (!isAlive(id)) return;
  try {
    process.kill(id.pid, name);
  } catch {
    // The process exited after the check.
  }
}

/** Sends SIGTERM, then SIGKILL after `graceMs`, and waits for the process to exit. */
export async function end(id: ProcessId | undefined, graceMs: number): Promise<void> {
  if (!isAlive(id)) return;
  signal(id, "SIGTERM");
  try {
    await waitAtMost(graceMs, `process ${id.pid} to exit`, () => !isAlive(id), { intervalMs: 50 });
  } catch {
    signal(id, "SIGKILL");
    await waitFor(`process ${id.pid} to exit`, () => !isAlive(id), { intervalMs: 50 });
  }
}

// ---- control groups ---------------------------------------------------------------------------

/** Lists the mounted cgroup hierarchies: several for v1, one for v2, or both kinds in hybrid mode. */
function hierarchies(): { path: string; version: 1 | 2; options: string }[] {
  return readFileSync("/proc/self/mounts", "utf8")
    .split("\n")
    .map((line) => line.split(" "))
    .filter((fields) => fields[2] === "cgroup" || fields[2] === "cgroup2")
    .map((fields) => ({
      path: fields[1] ?? "",
      version: fields[2] === "cgroup2" ? (2 as const) : (1 as const),
      options: fields[3] ?? "",
    }));
}

/**
 * Creates the cgroup `name`, if needed, in a hierarchy that tracks processes without limiting them. Prefers v2, then
 * systemd's named v1 hierarchy, then any other.
 * @throws {Error} when no cgroups are mounted; Docker Engine could not run either.
 */
export async function makeControlGroup(name: string): Promise<string> {
  const all = hierarchies();
  const chosen =
    all.find((hierarchy) => hierarchy.version === 2) ??
    all.find((hierarchy) => hierarchy.options.includes("name=systemd")) ??
    all[0];
  if (!chosen) throw new Error("Cannot create a lab: no cgroups are mounted on this machine");
  const path = join(chosen.path, name);
  await run(["mkdir", "-p", path]);
  return path;
}

/** Lists the cgroup `name` and its descendants in all hierarchies, deepest first. */
export function controlGroups(name: string): string[] {
  const found: string[] = [];
  const walk = (path: string) => {
    let below: string[] = [];
    try {
      below = readdirSync(path, { withFileTypes: true })
        .filter((entry) => entry.isDirectory())
        .map((entry) => join(path, entry.name));
    } catch {
      return; // The cgroup was removed concurrently.
    }
    for (const child of below) walk(child);
    found.push(path);
  };
  for (const { path } of hierarchies()) {
    if (existsSync(join(path, name))) walk(join(path, name));
  }
  return found;
}

/** Returns the CPU time that a cgroup and its descendants have used, or undefined without cgroup v2. */
export function cpuSecondsOf(name: string): number | undefined {
  const root = hierarchies().find((hierarchy) => hierarchy.version === 2);
  if (!root) return undefined;
  try {
    const stat = readFileSync(join(root.path, name, "cpu.stat"), "utf8");
    return Number(/^usage_usec (\d+)/m.exec(stat)?.[1] ?? 0) / 1e6;
  } catch {
    return undefined; // The cgroup does not exist.
  }
}

export function processesIn(groups: readonly string[]): ProcessId[] {
  const pids = new Set<number>();
  for (const group of groups) {
    try {
      for (const line of readFileSync(join(group, "cgroup.procs"), "utf8").split("\n")) {
        if (line !== "" && line !== "0") pids.add(Number(line));
      }
    } catch {
      // The cgroup was removed concurrently.
    }
  }
  return [...pids].flatMap((pid) => {
    const startTicks = startTicksOf(pid);
    return startTicks === undefined ? [] : [{ pid, startTicks }];
  });
}

/** Kills all processes in the cgroup and removes it. Returns the cgroups and PIDs that remain after 15 s. */
export async function clearControlGroup(name: string): Promise<string[]> {
  const deadlineMs = performance.now() + 15_000;
  for (;;) {
    const groups = controlGroups(name);
    const left = processesIn(groups);
    for (const id of left) signal(id, "SIGKILL");
    // With cgroups v1, the processes of a paused container die only once they are thawed.
    for (const group of groups.filter((it) => existsSync(join(it, "freezer.state")))) {
      try {
        writeFileSync(join(group, "freezer.state"), "THAWED");
      } catch {
        // The cgroup was removed concurrently.
      }
    }
    if (left.length === 0) {
      for (const group of groups) {
        try {
          rmdirSync(group);
        } catch {
          // The cgroup is still busy; the next iteration retries.
        }
      }
      if (controlGroups(name).length === 0) return [];
    }
    if (performance.now() >= deadlineMs) return [...groups, ...left.map(({ pid }) => `pid ${pid}`)];
    await Bun.sleep(50);
  }
}
