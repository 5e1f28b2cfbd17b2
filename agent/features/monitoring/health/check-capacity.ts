/** Checks the nodes' disks and memory. */
import { sizeText } from "../../../../core/text.ts";
import type { OverviewNode } from "../../../specs/overview.ts";
import type { AlertSeverity } from "./alert.ts";
import { addFinding, addMissing, type CheckContext, nodeSubject, wasFiring } from "./check.ts";
import type { UsageObservation } from "./observations.ts";
import { hasLeft } from "./status.ts";

/** The used fractions at which an alert starts, and below which it ends. The gap keeps the alert from flapping. */
const DISK_WARNING = { start: 0.9, end: 0.85 };
const DISK_CRITICAL = { start: 0.97, end: 0.95 };
const MEMORY_WARNING = { start: 0.95, end: 0.9 };

const percent = (share: number) => `${Math.floor(share * 100)} %`;

export function checkCapacity(context: CheckContext): void {
  const { usage } = context.observations;
  if (usage) {
    const byNode = new Map(usage.map((each) => [each.nodeId, each]));
    for (const node of context.nodes.values()) {
      if (!hasLeft(node)) checkUsage(context, node, byNode.get(node.id));
    }
  } else addMissing(context, "usage", ["disk-full", "memory-full"]);
  checkManagerDisks(context);
}

function checkUsage(
  context: CheckContext,
  node: OverviewNode,
  usage: UsageObservation | undefined,
): void {
  const { space, memoryBytes = 0, memoryLimitBytes = 0 } = usage?.host ?? {};
  const hasDisk = space !== undefined && space.sizeBytes > 0;
  if (hasDisk) checkDisk(context, node, space);
  if (memoryLimitBytes > 0) checkMemory(context, node, memoryBytes / memoryLimitBytes);
  if (hasDisk && memoryLimitBytes > 0) return;
  context.unknown.push({
    kinds: [
      ...(hasDisk ? [] : ["disk-full" as const]),
      ...(memoryLimitBytes > 0 ? [] : ["memory-full" as const]),
    ],
    subject: nodeSubject(node),
    reason: notReported(node, usage),
  });
}

/** The same text for every check, so that the model merges a silent node's unknown checks into one. */
export function notReported(node: OverviewNode, usage: UsageObservation | undefined): string {
  return `${node.name} has not reported these values${usage?.problem === undefined ? "" : `: ${usage.problem}`}`;
}

function checkDisk(
  context: CheckContext,
  node: OverviewNode,
  { sizeBytes, freeBytes }: { sizeBytes: number; freeBytes: number },
): void {
  const id = `disk/${node.id}`;
  const share = (sizeBytes - freeBytes) / sizeBytes;
  const before = context.history.get(id)?.severity;
  if (share < DISK_WARNING[before ? "end" : "start"]) return;
  const isCritical = share >= DISK_CRITICAL[before === "critical" ? "end" : "start"];
  addDiskFinding(
    context,
    node,
    isCritical ? "critical" : "warning",
    `The disk of the Docker Engine or its containerd is ${percent(share)} full, with ${sizeText(freeBytes)} free. When it is full, image pulls and writes fail`,
  );
}

/** A manager's data directory may be on another file system than the engine's. */
export function checkManagerDisks(context: CheckContext): void {
  for (const { nodeId, status } of context.observations.managers ?? []) {
    if (!status?.disk || status.disk.state === "ok") continue;
    addDiskFinding(
      context,
      context.nodes.get(nodeId) ?? { id: nodeId, name: nodeId },
      "critical",
      `The manager's data directory has ${sizeText(status.disk.freeBytes)} free, so this manager rejects changes`,
    );
  }
}

function addDiskFinding(
  context: CheckContext,
  node: Pick<OverviewNode, "id" | "name">,
  severity: AlertSeverity,
  reason: string,
): void {
  addFinding(context, {
    id: `disk/${node.id}`,
    kind: "disk-full",
    severity,
    subject: nodeSubject(node),
    title: `The disk of ${node.name} is nearly full`,
    reason,
    remedy: `On ${node.name}, run "df" and "docker system df" to see what uses the space. To remove unused images but keep those of rollbacks, see "shoal help images"`,
  });
}

function checkMemory(context: CheckContext, node: OverviewNode, share: number): void {
  const id = `memory/${node.id}`;
  if (share < MEMORY_WARNING[wasFiring(context, id) ? "end" : "start"]) return;
  addFinding(context, {
    id,
    kind: "memory-full",
    severity: "warning",
    subject: nodeSubject(node),
    title: `The memory of ${node.name} is nearly full`,
    reason: `${percent(share)} of the memory is in use. When it runs out, the kernel kills processes`,
    remedy:
      'Find the largest task with "shoal top", and limit it with "docker service update --limit-memory"',
  });
}
