/** Pure functions that index and format resource usage for the web console and `shoal top`. */
import { sizeText } from "../../../../core/text.ts";
import type { NodeUsage, TaskUsage, ResourceUsage } from "../../../../net/rpc/methods.ts";

export type UsageIndex = {
  nodes: ReadonlyMap<string, NodeUsage>;
  tasks: ReadonlyMap<string, TaskUsage>;
};

export function indexUsage(nodes: readonly NodeUsage[]): UsageIndex {
  return {
    nodes: new Map(nodes.map((node) => [node.nodeId, node])),
    tasks: new Map(nodes.flatMap(({ tasks }) => tasks.map((task) => [task.taskId, task] as const))),
  };
}

/** Formats a fraction as a percentage, such as `7 %` or `0.3 %`. */
export function percentText(share: number): string {
  const percent = share * 100;
  return `${percent.toFixed(percent > 0 && percent < 1 ? 1 : 0)} %`;
}

export function rateText(bytesPerS: number | undefined): string {
  return bytesPerS === undefined ? "no data" : `${sizeText(bytesPerS)}/s`;
}

/** Returns CPU and memory usage as fractions of the host's capacity. */
export function sharesOf(
  usage: ResourceUsage,
  cpus: number,
  memoryBytes: number,
): { cpu: number; memory: number } {
  const part = (of: number, all: number) => (all > 0 ? Math.min(1, of / all) : 0);
  return {
    cpu: part(usage.cpus, cpus),
    memory: part(usage.memoryBytes, usage.memoryLimitBytes ?? memoryBytes),
  };
}

/**
 * Sums the resource usage of a service's `count` tasks. Returns undefined if some tasks have not reported their usage,
 * because a partial sum would be misleading.
 */
export function sumOf(usages: readonly ResourceUsage[], count: number): ResourceUsage | undefined {
  if (usages.length === 0 || usages.length < count) return undefined;
  return {
    cpus: usages.reduce((sum, { cpus }) => sum + cpus, 0),
    memoryBytes: usages.reduce((sum, { memoryBytes }) => sum + memoryBytes, 0),
  };
}
