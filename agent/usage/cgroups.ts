/**
 * What a container has used, from the files of its control groups: a few reads, where the engine's API takes a second
 * of its time for each container. They are found by its process, so that it does not matter which driver the engine
 * has (`/docker/<id>`, `system.slice/docker-<id>.scope`), which parent a container was given, nor whether the host has
 * version 1, version 2, or both side by side.
 *
 * Source: the kernel's Documentation/admin-guide/cgroup-v1 and cgroup-v2.rst; netdata/netdata#1157 (disks that count
 * twice).
 */
import { readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { type Counters, fieldOf, interfaceBytes, sum } from "./counters.ts";

/** Where each controller of version 1 is mounted, and version 2 under the name `""`. */
export type Hierarchies = ReadonlyMap<string, { at: string; root: string }>;
type Group = { dir: string; isUnified: boolean };

/** Of /proc/self/mountinfo. */
export function readHierarchies(mountinfo: string): Hierarchies {
  const found = new Map<string, { at: string; root: string }>();
  for (const line of mountinfo.split("\n")) {
    const [left = "", right = ""] = line.split(" - ");
    const [, , , root = "/", at = ""] = left.split(" ");
    const [type, , options = ""] = right.split(" ");
    const names = type === "cgroup2" ? [""] : type === "cgroup" ? options.split(",") : [];
    // Of several mounts the first is the host's own.
    for (const name of names) if (!found.has(name)) found.set(name, { at, root });
  }
  return found;
}

/** `groups`: of /proc/<pid>/cgroup. */
export function groupOf(
  hierarchies: Hierarchies,
  groups: string,
  controller: string,
): Group | undefined {
  const lines = groups.split("\n").map((line) => line.split(/:(.*?):(.*)/));
  const own = hierarchies.has(controller)
    ? lines.find(([, names = ""]) => names.split(",").includes(controller))
    : undefined;
  const line = own ?? lines.find(([number, names]) => number === "0" && names === "");
  const hierarchy = hierarchies.get(own ? controller : "");
  if (!line || !hierarchy) return undefined;
  const [, , path = "/"] = line;
  const { at, root } = hierarchy;
  const below = root !== "/" && path.startsWith(root) ? path.slice(root.length) : path;
  return { dir: join(at, below), isUnified: !own };
}

/**
 * Cuts each path of /proc/<pid>/cgroup after the container's own cgroup. Docker-in-Docker and systemd move the first
 * process into a child cgroup, which has neither the container's limit nor the usage of its other processes.
 */
export function containerGroups(processGroups: string, id: string): string {
  const lines = processGroups.split("\n").map((line) => {
    const start = id === "" ? -1 : line.indexOf(id);
    const end = start === -1 ? -1 : line.indexOf("/", start);
    return end === -1 ? line : line.slice(0, end);
  });
  return lines.join("\n");
}

/** Undefined when it does not run any more; its process id may be another's by now. */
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
  // `max`, or in version 1 a number that no host reaches, says that there is none.
  const limit = Number(read(join(group.dir, names.limit)));
  return {
    memoryBytes: Math.max(0, Number(used) - cache),
    ...(limit > 0 && limit < 2 ** 50 ? { memoryLimitBytes: limit } : {}),
  };
}

function diskBytesOf(group: Group | undefined): number | undefined {
  if (!group) return undefined;
  // Only the recursive file of cgroup v1 includes child cgroups; kernels before 4.16 lack it.
  const text = group.isUnified
    ? read(join(group.dir, "io.stat"))
    : (read(join(group.dir, "blkio.throttle.io_service_bytes_recursive")) ??
      read(join(group.dir, "blkio.throttle.io_service_bytes")));
  return text === undefined ? undefined : bytesOfDisks(text, isMadeOfOthers);
}

/**
 * Of either version's file. What is made of other disks (LVM, RAID, encryption) is left out: they count the same bytes.
 * @param isMade of a device as `<major>:<minor>`
 */
export function bytesOfDisks(text: string, isMade: (device: string) => boolean): number {
  const counted = text.matchAll(/(\d+:\d+) (?:rbytes=(\d+) wbytes=(\d+)|(?:Read|Write) (\d+))/g);
  return sum(
    [...counted].map(([, device = "", read = 0, written = 0, either = 0]) =>
      isMade(device) ? 0 : Number(read) + Number(written) + Number(either),
    ),
  );
}

function isMadeOfOthers(device: string): boolean {
  try {
    return readdirSync(`/sys/dev/block/${device}/slaves`).length > 0;
  } catch (error) {
    return orNothing(error) ?? false;
  }
}

/** Undefined for a container in the host's own network: what is counted there is the host's. */
function ownNetworkBytes(pid: number): number | undefined {
  try {
    if (statSync(`/proc/${pid}/ns/net`).ino === statSync("/proc/self/ns/net").ino) return undefined;
  } catch (error) {
    return orNothing(error);
  }
  const text = read(`/proc/${pid}/net/dev`);
  return text === undefined ? undefined : sum(interfaceBytes(text).values());
}

/** Undefined when there is no such file, or no such process any more. */
export function read(path: string): string | undefined {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    return orNothing(error);
  }
}

function orNothing(error: unknown): undefined {
  if (error instanceof Error && "code" in error) return undefined;
  throw error;
}
