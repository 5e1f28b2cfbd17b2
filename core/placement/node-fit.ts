import { hasLeft, type NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { matchesConstraints } from "./constraint.ts";
import { supportsPlatform } from "./filters.ts";

/**
 * Classifies a node for a global service or job. `open`: the node should run a task. `closed`: the node is paused or
 * not ready, so it keeps its task but gets no new one. `barred`: the node is drained or does not match the placement
 * rules, so its task must stop.
 */
export function nodeFit(service: Service, node: NodeObject): "open" | "closed" | "barred" {
  const placement = service.spec.TaskTemplate.Placement;
  const isFitting =
    matchesConstraints(placement?.Constraints ?? [], node) &&
    supportsPlatform(placement?.Platforms ?? [], node);
  if (!isFitting || hasLeft(node) || node.spec.Availability === "drain") return "barred";
  const isOpen = node.status.state === "ready" && node.spec.Availability === "active";
  return isOpen ? "open" : "closed";
}
