/** What the host as a whole has used, from /proc; and how full the disk is that the engine's data are on. */
import { existsSync, statfsSync } from "node:fs";
import { read } from "./cgroups.ts";
import { type Counters, fieldOf, interfaceBytes, sum } from "./counters.ts";

/** The kernel counts time for programs in hundredths of a second, on every architecture that engines run on. */
const TICKS_PER_SECOND = 100;
/** As /proc/diskstats counts, whatever the disk's own sectors are. */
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

/** Of all processors together: what they were not idle, nor waiting for a disk, nor taken by the host below. */
export function busySeconds(stat: string): number | undefined {
  const fields = /^cpu +(.*)$/m.exec(stat)?.[1]?.split(" ").map(Number);
  if (!fields) return undefined;
  const [user = 0, nice = 0, system = 0, , , irq = 0, softirq = 0] = fields;
  return (user + nice + system + irq + softirq) / TICKS_PER_SECOND;
}

/** Of real disks alone: what is made of them (LVM, RAID, partitions) would count twice. */
export function diskBytesOf(
  diskstats: string,
  isReal: (name: string) => boolean,
): number | undefined {
  const disks = diskstats
    .split("\n")
    .map((line) => line.trim().split(/\s+/))
    .filter(([, , name = ""]) => name !== "" && isReal(name))
    .map(([, , , , , sectorsRead, , , , sectorsWritten]) =>
      sum([Number(sectorsRead), Number(sectorsWritten)]),
    );
  return disks.length === 0 ? undefined : sum(disks) * SECTOR_BYTES;
}

/**
 * Through the host's own network cards. A host that is a container itself has none: there, what is neither a bridge nor
 * in one leads out.
 */
function uplinkBytes(netDev: string): number | undefined {
  const all = [...interfaceBytes(netDev)];
  const cards = all.filter(([name]) => hasDevice("/sys/class/net")(name));
  const out =
    cards.length > 0
      ? cards
      : all.filter(
          ([name]) =>
            ["bridge", "master"].every((kind) => !existsSync(`/sys/class/net/${name}/${kind}`)) &&
            existsSync(`/sys/class/net/${name}`),
        );
  return out.length === 0 ? undefined : sum(out.map(([, bytes]) => bytes));
}

function hasDevice(dir: string): (name: string) => boolean {
  return (name) => existsSync(`${dir}/${name}/device`);
}

export type Space = { sizeBytes: number; freeBytes: number };

/** Undefined when there is no such folder here. */
export function spaceOf(dir: string | undefined): Space | undefined {
  if (dir === undefined || !existsSync(dir)) return undefined;
  const { blocks, bavail, bsize } = statfsSync(dir);
  return { sizeBytes: blocks * bsize, freeBytes: bavail * bsize };
}
