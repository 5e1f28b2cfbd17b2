import { hasLeft, type NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { matchesConstraints } from "./constraint.ts";
import { supportsPlatform } from "./filters.ts";

/** Classifies a node for a global service or job. See orchestrator/global.ts for the meaning of the results. */
export function nodeFit(service: Service, node: NodeObject): "open" | "closed" | "barred" {
  const placement = service.spec.TaskTemplate.Placement;
  const isFitting =
    matchesConstraints(placement?.Constraints ?? [], node) &&
    supportsPlatform(placement?.Platforms ?? [], node);
  if (!isFitting || hasLeft(node) || node.spec.Availability === "drain") return "barred";
  const isOpen = node.status.state === "ready" && node.spec.Availability === "active";
  return isOpen ? "open" : "closed";
}
