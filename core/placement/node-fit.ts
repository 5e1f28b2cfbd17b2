import { hasLeft, isSchedulable, type NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { matchesConstraints, supportsPlatform } from "./constraint.ts";
import { imageObstacle } from "./image-fit.ts";

/**
 * Decides whether a global service or job should have a task on the node. Returns one of:
 * - `open`: the node should run a task.
 * - `closed`: the node is paused or not ready. It keeps its task but gets no new one.
 * - `barred`: the node is drained or does not match the placement rules, so its task must stop.
 */
export function nodeFit(service: Service, node: NodeObject): "open" | "closed" | "barred" {
  const placement = service.spec.TaskTemplate.Placement;
  const matchesPlacement =
    matchesConstraints(placement?.Constraints ?? [], node) &&
    supportsPlatform(placement?.Platforms ?? [], node) &&
    imageObstacle(service.spec.TaskTemplate.ContainerSpec.Image, node) === undefined;
  if (!matchesPlacement || hasLeft(node) || node.spec.Availability === "drain") return "barred";
  return isSchedulable(node) ? "open" : "closed";
}
