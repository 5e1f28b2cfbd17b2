/** Builds cluster states with volumes. */
import type { NodeObject } from "../../../core/objects/node.ts";
import { type Operation, volumeLock } from "../../../core/objects/operation.ts";
import type { Service } from "../../../core/objects/service.ts";
import { type Volume, type VolumeCopy, volumeId } from "../../../core/objects/volume.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { aNode, aService, type NodeOptions } from "../../fixtures/cluster.ts";
import { create, DESCRIPTION } from "../store/objects.ts";

export function aHost(
  hostname: string,
  wish: NodeOptions,
  over: Partial<NodeObject> = {},
): NodeObject {
  return { ...aNode(wish), description: { ...DESCRIPTION, Hostname: hostname }, ...over };
}

/** Returns a service that mounts the volumes. With `nodeId`, it is stateful and its slot is pinned to that node. */
export function aVolumeService(name: string, volumes: string[], nodeId?: string): Service {
  const labels = nodeId === undefined ? {} : { "shoal.stateful": "true" };
  const service = aService(name, { replicas: 1, labels });
  const mounts = volumes.map((Source) => ({ Type: "volume", Source, Target: `/${Source}` }));
  Object.assign(service.spec.TaskTemplate.ContainerSpec, { Mounts: mounts });
  return nodeId === undefined ? service : { ...service, slots: { 1: { nodeId } } };
}

export function record(nodeId: string, name: string, over: Partial<Volume> = {}): StoreAction {
  const copy = { nodeId, name };
  return create("volume", { id: volumeId(copy), ...copy, hostname: "h1", users: [], ...over });
}

export function operationOn(copy: VolumeCopy, over: Partial<Operation> = {}): StoreAction {
  return create("operation", {
    id: `operation-${copy.name}`,
    details: { kind: "removal", ...copy },
    title: `work on ${copy.name}`,
    state: "running",
    message: "",
    locks: [volumeLock(copy)],
    fenced: [],
    ...over,
  });
}
