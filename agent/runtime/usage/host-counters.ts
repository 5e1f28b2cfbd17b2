/** Reads the whole host's resource counters from /proc, and the free space on the engine's data disk. */
import { existsSync, statfsSync } from "node:fs";
import { read } from "./cgroups.ts";
import { type Counters, fieldOf, interfaceBytes, sum } from "./counters.ts";

/** /proc/stat counts CPU time in hundredths of a second on every architecture that Docker supports. */
const TICKS_PER_SECOND = 100;
/** /proc/diskstats always counts 512-byte sectors, regardless of the disk's real sector size. */
const SECTOR_BYTES = 512;

export function hostCounters(): Counters | undefined {
  const memory = read("/proc/meminfo") ?? "";
  const total = fieldOf(memory, "MemTotal");
  const available = fieldOf(memory, "MemAvailable");
  const cpuSeconds = busySeconds(read("/proc/stat") ?? "");
  if (total === undefined || available === undefined || cpuSeconds === undefined) return undefined;
  const diskBytes = diskBytesOf(read("/proc/diskstats") ?? "", hasDevice("/sys/block"));
  const networkBytes = uplinkBytes(read("/proc/net/dev") ?? "");
  return {
    cpuSeconds,
    memoryBytes: (total - available) * 1024,
    memoryLimitBytes: total * 1024,
    ...(diskBytes === undefined ? {} : { diskBytes }),
    ...(networkBytes === undefined ? {} : { networkBytes }),
  };
}

/** Returns the busy time of all CPUs from /proc/stat, which excludes idle, I/O wait and steal time. */
export function busySeconds(stat: string): number | undefined {
  const fields = /^cpu +(.*)$/m.exec(stat)?.[1]?.split(" ").map(Number);
  if (!fields) return undefined;
  const [user = 0, nice = 0, system = 0, , , irq = 0, softirq = 0] = fields;
  return (user + nice + system + irq + softirq) / TICKS_PER_SECOND;
}

/** Sums the I/O of physical disks only. Partitions, LVM and RAID devices would count the same bytes twice. */
export function diskBytesOf(
  diskstats: string,
  isPhysical: (name: string) => boolean,
): number | undefined {
  const disks = diskstats
    .split("\n")
    .map((line) => line.trim().split(/\s+/))
    .filter(([, , name = ""]) => name !== "" && isPhysical(name))
    .map(([, , , , , sectorsRead, , , , sectorsWritten]) =>
      sum([Number(sectorsRead), Number(sectorsWritten)]),
    );
  return disks.length === 0 ? undefined : sum(disks) * SECTOR_BYTES;
}

/**
 * Sums the traffic of the physical network interfaces. A host that is itself a container has no physical interfaces. In
 * that case, all interfaces except bridges and bridge ports are counted.
 */
function uplinkBytes(netDev: string): number | undefined {
  const all = [...interfaceBytes(netDev)];
  const physical = all.filter(([name]) => hasDevice("/sys/class/net")(name));
  const uplinks =
    physical.length > 0
      ? physical
      : all.filter(
          ([name]) =>
            ["bridge", "master"].every((kind) => !existsSync(`/sys/class/net/${name}/${kind}`)) &&
            existsSync(`/sys/class/net/${name}`),
        );
  return uplinks.length === 0 ? undefined : sum(uplinks.map(([, bytes]) => bytes));
}

function hasDevice(dir: string): (name: string) => boolean {
  return (name) => existsSync(`${dir}/${name}/device`);
}

export type Space = { sizeBytes: number; freeBytes: number };

/** Returns the size and free space of the directory's file system, or undefined if the directory does not exist. */
export function spaceOf(dir: string | undefined): Space | undefined {
  if (dir === undefined || !existsSync(dir)) return undefined;
  const { blocks, bavail, bsize } = statfsSync(dir);
  return { sizeBytes: blocks * bsize, freeBytes: bavail * bsize };
}

/** Tasks fail when either the engine's or containerd's file system is full. */
export function fullest(spaces: readonly (Space | undefined)[]): Space | undefined {
  const freeShare = ({ freeBytes, sizeBytes }: Space) => freeBytes / sizeBytes;
  return spaces.filter((it) => it !== undefined).toSorted((a, b) => freeShare(a) - freeShare(b))[0];
}
