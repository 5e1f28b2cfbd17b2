/** What hosts and tasks use, by their ids, and in words: the same for pages and terminals. Pure. */
import type { NodeUse, TaskUse, Use } from "../../../net/rpc/methods.ts";
import type { ClusterState } from "./messages.ts";

export type UseSeen = {
  nodes: ReadonlyMap<string, NodeUse>;
  tasks: ReadonlyMap<string, TaskUse>;
};

export function useSeen(nodes: readonly NodeUse[]): UseSeen {
  return {
    nodes: new Map(nodes.map((node) => [node.nodeId, node])),
    tasks: new Map(nodes.flatMap(({ tasks }) => tasks.map((task) => [task.taskId, task] as const))),
  };
}

/** `7 %`, `0.3 %` */
export function percentText(share: number): string {
  const percent = share * 100;
  return `${percent.toFixed(percent > 0 && percent < 1 ? 1 : 0)} %`;
}

const UNITS = ["bytes", "KiB", "MiB", "GiB", "TiB"] as const;

/** `512 MiB`, `3.1 GiB` */
export function sizeText(bytes: number): string {
  let [size, unit] = [bytes, 0];
  while (size >= 1_000 && unit < UNITS.length - 1) [size, unit] = [size / 1_024, unit + 1];
  return `${size.toFixed(size < 9.95 && unit > 0 ? 1 : 0)} ${UNITS[unit]}`;
}

/** As `docker stats` counts: a task may use several processors. */
export function taskUseText({ cpus, memoryBytes }: Use): string {
  return `${percentText(cpus)} of a processor, ${sizeText(memoryBytes)}`;
}

export function rateText(bytesPerS: number | undefined): string {
  return bytesPerS === undefined ? "not told" : `${sizeText(bytesPerS)}/s`;
}

/** Of all processors and of the memory together, each as a part of what there is. */
export function sharesOf(
  use: Use,
  cpus: number,
  memoryBytes: number,
): { cpu: number; memory: number } {
  const part = (of: number, all: number) => (all > 0 ? Math.min(1, of / all) : 0);
  return {
    cpu: part(use.cpus, cpus),
    memory: part(use.memoryBytes, use.memoryLimitBytes ?? memoryBytes),
  };
}

/** Undefined unless all of them are known: a part of it would look like the whole. */
export function sumOf(uses: readonly Use[], count: number): Use | undefined {
  if (uses.length === 0 || uses.length < count) return undefined;
  return {
    cpus: uses.reduce((sum, { cpus }) => sum + cpus, 0),
    memoryBytes: uses.reduce((sum, { memoryBytes }) => sum + memoryBytes, 0),
  };
}

/** From where on a host's disk, or its memory, is worth a look. */
const FULL = { disk: 0.9, memory: 0.95 } as const;

/** In whole percent, so that a page is told when something has changed. */
export function fullHosts(nodes: readonly NodeUse[]): NonNullable<ClusterState["full"]> {
  return nodes.flatMap(({ nodeId, host }) => {
    const { space, memoryBytes = 0, memoryLimitBytes = 0 } = host ?? {};
    const shares = {
      disk: space && space.sizeBytes > 0 ? 1 - space.freeBytes / space.sizeBytes : 0,
      memory: memoryLimitBytes > 0 ? memoryBytes / memoryLimitBytes : 0,
    };
    return (["disk", "memory"] as const)
      .map((what) => ({ nodeId, what, share: Math.floor(shares[what] * 100) / 100 }))
      .filter(({ what, share }) => share >= FULL[what]);
  });
}
