/** Keeps tasks from using the volumes, network names and ports of a Docker Swarm on the same engine. No I/O. */
import type { Network } from "../../../core/objects/network.ts";
import {
  hasSwarmConflict,
  SHARED_WITH_SWARM,
  WAITING_FOR_SWARM,
} from "../../../core/objects/swarm-conflict.ts";
import { isTaskDead, type Task } from "../../../core/objects/task.ts";
import type { TaskRecord } from "./local-store.ts";
import type { Observed, ObservedContainer, SwarmUsage } from "./observed.ts";
import type { TaskStep } from "./task-step.ts";

/** Every Swarm node has a network named `ingress`, so the bridge of shoal's ingress network needs another name. */
const INGRESS_SUFFIX = "-shoal";

type GuardInput = {
  task: Task;
  record: TaskRecord | undefined;
  container: ObservedContainer | undefined;
  missingDockerNetworks: readonly string[];
  swarm: SwarmUsage | undefined;
};

/**
 * Returns the step to take instead of the planned `step`: none if the task must wait for Swarm, or a report that sets
 * or clears the reason in the task's error.
 */
export function guardStep(step: TaskStep | undefined, input: GuardInput): TaskStep | undefined {
  const { task, record, swarm } = input;
  if (!record || (!swarm && !hasSwarmConflict(record.status))) return step;
  const isGuarded = step === undefined || step.type === "prepare" || step.type === "start";
  if (!isGuarded || isTaskDead(record.status.state)) return step;
  const conflict = swarm && conflictOf(step, input, swarm);
  if (conflict === undefined && !hasSwarmConflict(record.status)) return step;
  const { err: current, ...status } = record.status;
  if (conflict === current) return undefined;
  const err = conflict ?? record.warning;
  return {
    type: "report",
    taskId: task.id,
    record: { ...record, status: err === undefined ? status : { ...status, err } },
  };
}

function conflictOf(
  step: TaskStep | undefined,
  { task, container, missingDockerNetworks }: GuardInput,
  swarm: SwarmUsage,
): string | undefined {
  const volume = container?.volumes?.find((name) => swarm.volumes.has(name));
  const user = volume && swarm.volumes.get(volume);
  if (container?.state === "running") {
    return (
      volume &&
      `${SHARED_WITH_SWARM}Docker Swarm's container ${user} mounts volume ${volume} too. Remove the service from one of the two clusters now`
    );
  }
  const network = missingDockerNetworks.find((name) => swarm.networkNames.has(name));
  if (step?.type === "prepare" && network !== undefined) {
    return `${WAITING_FOR_SWARM}it has a network named ${network} on this node. Move the stack with "shoal import", or rename the network`;
  }
  if (step?.type !== "start") return undefined;
  if (volume !== undefined) {
    return `${WAITING_FOR_SWARM}its container ${user} uses volume ${volume}. Move the stack with "shoal import", or remove the service from Swarm`;
  }
  const port = (task.ports ?? [])
    .map(({ PublishedPort, Protocol }) => `${PublishedPort}/${Protocol}`)
    .find((key) => swarm.ports.has(key));
  return (
    port &&
    `${WAITING_FOR_SWARM}it publishes port ${port} on this node. Move the stack with "shoal import", or publish another port`
  );
}

/**
 * Returns the networks with the ingress network renamed to the name of its bridge in the engine. An existing bridge
 * keeps its name after the engine has left Swarm.
 */
export function withIngressBridgeName(
  networks: Map<string, Network>,
  { networks: present, swarm }: Observed,
): Map<string, Network> {
  if (!swarm && !present.values().some(({ name }) => name.endsWith(INGRESS_SUFFIX)))
    return networks;
  const ingress = networks.values().find(({ spec }) => spec.Ingress);
  if (!ingress) return networks;
  const Name = present.get(ingress.id)?.name ?? `${ingress.spec.Name}${INGRESS_SUFFIX}`;
  return new Map(networks).set(ingress.id, { ...ingress, spec: { ...ingress.spec, Name } });
}
