/**
 * Reads a container's resource usage from its cgroup files. That takes a few reads, whereas the engine's stats API
 * takes a second per container. The cgroups are found through the container's process, so this works with any cgroup
 * driver (`/docker/<id>`, `system.slice/docker-<id>.scope`), any cgroup parent, and cgroup v1, v2 or both.
 *
 * Source: the kernel's Documentation/admin-guide/cgroup-v1 and cgroup-v2.rst; netdata/netdata#1157 (disks that are
 * counted twice).
 */
import { readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { type Counters, fieldOf, interfaceBytes, sum } from "./counters.ts";

/** The mount point of each cgroup v1 controller. The cgroup v2 hierarchy has the key `""`. */
export type Hierarchies = ReadonlyMap<string, { at: string; root: string }>;
type Group = { dir: string; isUnified: boolean };

/** Parses the cgroup mounts from the contents of /proc/self/mountinfo. */
export function readHierarchies(mountinfo: string): Hierarchies {
  const hierarchies = new Map<string, { at: string; root: string }>();
  for (const line of mountinfo.split("\n")) {
    const [left = "", right = ""] = line.split(" - ");
    const [, , , root = "/", at = ""] = left.split(" ");
    const [type, , options = ""] = right.split(" ");
    const names = type === "cgroup2" ? [""] : type === "cgroup" ? options.split(",") : [];
    // If a hierarchy is mounted several times, keep the first mount, which is the host's own.
    for (const name of names) if (!hierarchies.has(name)) hierarchies.set(name, { at, root });
  }
  return hierarchies;
}

/** Returns a process's cgroup directory for one controller. `groups` is the content of /proc/<pid>/cgroup. */
export function groupOf(
  hierarchies: Hierarchies,
  groups: string,
  controller: string,
): Group | undefined {
  const lines = groups.split("\n").map((line) => line.split(/:(.*?):(.*)/));
  const v1Line = hierarchies.has(controller)
    ? lines.find(([, names = ""]) => names.split(",").includes(controller))
    : undefined;
  const line = v1Line ?? lines.find(([number, names]) => number === "0" && names === "");
  const hierarchy = hierarchies.get(v1Line ? controller : "");
  if (!line || !hierarchy) return undefined;
  const [, , path = "/"] = line;
  const { at, root } = hierarchy;
  const relativePath = root !== "/" && path.startsWith(root) ? path.slice(root.length) : path;
  return { dir: join(at, relativePath), isUnified: !v1Line };
}

/**
 * Truncates each path in /proc/<pid>/cgroup at the container's own cgroup. Docker-in-Docker and systemd move the
 * container's first process into a child cgroup, which has neither the container's limit nor the usage of its other
 * processes.
 */
export function containerGroups(processGroups: string, id: string): string {
  const lines = processGroups.split("\n").map((line) => {
    const start = id === "" ? -1 : line.indexOf(id);
    const end = start === -1 ? -1 : line.indexOf("/", start);
    return end === -1 ? line : line.slice(0, end);
  });
  return lines.join("\n");
}

/**
 * Returns the container's resource counters. Returns undefined if the container has exited, even if another process now
 * has its PID.
 */
export function containerCounters(
  hierarchies: Hierarchies,
  { id, pid }: { id: string; pid: number },
): Counters | undefined {
  const processGroups = read(`/proc/${pid}/cgroup`);
  if (!processGroups?.includes(id)) return undefined;
  const groups = containerGroups(processGroups, id);
  const cpu = cpuSeconds(groupOf(hierarchies, groups, "cpuacct"));
  const memory = memoryOf(groupOf(hierarchies, groups, "memory"));
  if (cpu === undefined || !memory) return undefined;
  const diskBytes = diskBytesOf(groupOf(hierarchies, groups, "blkio"));
  const networkBytes = ownNetworkBytes(pid);
  return {
    cpuSeconds: cpu,
    ...memory,
    ...(diskBytes === undefined ? {} : { diskBytes }),
    ...(networkBytes === undefined ? {} : { networkBytes }),
  };
}

function cpuSeconds(group: Group | undefined): number | undefined {
  if (!group) return undefined;
  if (!group.isUnified) {
    const text = read(join(group.dir, "cpuacct.usage"));
    return text === undefined ? undefined : Number(text) / 1e9;
  }
  const used = fieldOf(read(join(group.dir, "cpu.stat")) ?? "", "usage_usec");
  return used === undefined ? undefined : used / 1e6;
}

function memoryOf(
  group: Group | undefined,
): Pick<Counters, "memoryBytes" | "memoryLimitBytes"> | undefined {
  if (!group) return undefined;
  const names = group.isUnified
    ? { used: "memory.current", limit: "memory.max", cache: "inactive_file" }
    : {
        used: "memory.usage_in_bytes",
        limit: "memory.limit_in_bytes",
        cache: "total_inactive_file",
      };
  const used = read(join(group.dir, names.used));
  if (used === undefined) return undefined;
  const cache = fieldOf(read(join(group.dir, "memory.stat")) ?? "", names.cache) ?? 0;
  // Without a limit, cgroup v2 reports `max` and cgroup v1 reports a huge number.
  const limit = Number(read(join(group.dir, names.limit)));
  return {
    memoryBytes: Math.max(0, Number(used) - cache),
    ...(limit > 0 && limit < 2 ** 50 ? { memoryLimitBytes: limit } : {}),
  };
}

function diskBytesOf(group: Group | undefined): number | undefined {
  if (!group) return undefined;
  // On cgroup v1, prefer the `_recursive` file, which includes child cgroups. Kernels before 4.16 do not have it.
  const text = group.isUnified
    ? read(join(group.dir, "io.stat"))
    : (read(join(group.dir, "blkio.throttle.io_service_bytes_recursive")) ??
      read(join(group.dir, "blkio.throttle.io_service_bytes")));
  return text === undefined ? undefined : bytesOfDisks(text, isStackedDevice);
}

/**
 * Sums the bytes read and written in a cgroup v1 or v2 I/O statistics file.
 * @param isStacked returns true if the device `<major>:<minor>` is built on other disks (LVM, RAID, encryption). Such
 * devices are skipped, because their bytes would be counted twice.
 */
export function bytesOfDisks(text: string, isStacked: (device: string) => boolean): number {
  const matches = text.matchAll(/(\d+:\d+) (?:rbytes=(\d+) wbytes=(\d+)|(?:Read|Write) (\d+))/g);
  return sum(
    [...matches].map(([, device = "", read = 0, written = 0, v1Bytes = 0]) =>
      isStacked(device) ? 0 : Number(read) + Number(written) + Number(v1Bytes),
    ),
  );
}

function isStackedDevice(device: string): boolean {
  try {
    return readdirSync(`/sys/dev/block/${device}/slaves`).length > 0;
  } catch (error) {
    return ignoreIoError(error) ?? false;
  }
}

/**
 * Returns the bytes received plus sent in the process's network namespace. Returns undefined for a container on the
 * host network, which has no counters of its own.
 */
function ownNetworkBytes(pid: number): number | undefined {
  try {
    if (statSync(`/proc/${pid}/ns/net`).ino === statSync("/proc/self/ns/net").ino) return undefined;
  } catch (error) {
    return ignoreIoError(error);
  }
  const text = read(`/proc/${pid}/net/dev`);
  return text === undefined ? undefined : sum(interfaceBytes(text).values());
}

/** Returns the file's content, or undefined if the file or its process no longer exists. */
export function read(path: string): string | undefined {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    return ignoreIoError(error);
  }
}

function ignoreIoError(error: unknown): undefined {
  if (error instanceof Error && "code" in error) return undefined;
  throw error;
}
