/**
 * Explains why a task cannot be scheduled (`shoal why`). The scheduler stops at a node's first failed filter. This
 * module reports every failed filter on every node, with the values involved and a suggested fix.
 *
 * The explanation is based on the current state. A suggested fix may free enough capacity for this task only, and not
 * for other pending tasks.
 */
import { unreachable } from "../assert.ts";
import { whyCannotEncrypt } from "../encryption/mesh-keys.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { describeOutage, engineOutageOf, outageRemedy } from "../objects/engine-outage.ts";
import { mayServe, type NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task, taskName } from "../objects/task.ts";
import { isSlotStopped } from "../objects/stateful.ts";
import { volumeId } from "../objects/volume.ts";
import { volumesOf } from "../volumes/task-volumes.ts";
import { findDataPlaces } from "../placement/data-places.ts";
import { pinnedNodeOf } from "../placement/stateful.ts";
import type { ClusterView } from "../store/view.ts";
import { attributeOf, type Constraint, satisfiesAll } from "../placement/constraint.ts";
import {
  countOtherReplicas,
  FILTERS,
  type Filter,
  type TaskRequirements,
  requirementsOf,
} from "../placement/filters.ts";
import { directoryPlaces } from "../placement/host-directories.ts";
import { moveAdvice, nameOf } from "./home.ts";
import { chooseNearData } from "./near-data.ts";
import { observeCapacity, releaseSlotReservation } from "./reserved-capacity.ts";
import {
  capacityOf,
  hostPortsOf,
  type SlotReservation,
  type NodeInfo,
} from "../placement/node-info.ts";
import { parseClusterReference } from "../objects/image.ts";
import { imageObstacle } from "../placement/image-fit.ts";
import { jobPlaces } from "../placement/job-places.ts";

export type NodeReason = {
  filter: Filter["name"];
  /** Describes the mismatch between the node and the task's requirement. */
  text: string;
  /** The suggested remedy. */
  fix: string;
};
export type NodeVerdict = {
  nodeId: NodeId;
  hostname: string;
  /** The reasons why the node cannot run the task. Empty if it can. */
  reasons: NodeReason[];
};

/**
 * Explains for each node whether it can run the task. The nodes whose problems are easiest to fix come first. If the
 * task is bound to one node (it is global, pinned or waiting for its data), only that node is returned.
 */
export function verdictsOn(view: ClusterView, task: Task, nowMs: UnixMs): NodeVerdict[] {
  const service = view.service(task.serviceId);
  const pinnedNodeId = service && pinnedNodeOf(view, service, task.slot, nowMs);
  const { remedy } = task.status;
  const obstacleOn = remedy === undefined ? undefined : requirementsOf(task, view).volumeObstacle;
  const isElsewhere = remedy && !view.nodes().some((node) => obstacleOn?.(node)?.fix === remedy);
  // No node is at fault in these cases, and the task's own message has the remedy.
  if ((service && isSlotStopped(service, task.slot)) || isElsewhere) return [];
  const capacity = observeCapacity(view, nowMs);
  const places = task.slot === 0 ? [] : findDataPlaces(view).of(task);
  const nearData =
    chooseNearData(view, capacity, task, jobPlaces(view, findDataPlaces(view), task), nowMs) ??
    chooseNearData(view, capacity, task, places, nowMs) ??
    chooseNearData(view, capacity, task, directoryPlaces(view, task), nowMs);
  const awaitedId = nearData && "wait" in nearData ? nearData.nodeId : undefined;
  const boundId = task.nodeId ?? pinnedNodeId ?? awaitedId;
  const infos = [...capacity.values()];
  const verdicts = evaluateNodes(
    view,
    task,
    boundId === undefined ? infos : infos.filter(({ node }) => node.id === boundId),
  );
  for (const { nodeId, reasons } of verdicts) {
    if (reasons.length > 0 && nodeId === pinnedNodeId)
      // Advice about the data comes before that to leave it behind.
      reasons.splice(
        reasons.findIndex(({ filter }) => filter === "volume") + 1,
        0,
        pinnedNodeReason(view, task, nodeId),
      );
  }
  return sortByEffort(verdicts);
}

/**
 * Checks for each node whether a stateful slot (replica) could move there, and gives the reasons if not. The resources
 * of the slot's current tasks are counted as free.
 */
export function moveVerdicts(
  view: ClusterView,
  service: Service,
  slot: number,
  nowMs: UnixMs,
): NodeVerdict[] {
  const isOther = (task: Task) => task.serviceId !== service.id || task.slot !== slot;
  const infos = observeCapacity(view, nowMs, isOther).values();
  return sortByEffort(
    evaluateNodes(view, hypotheticalTask(view, service, slot, nowMs), [...infos]),
  );
}

/** Builds a hypothetical next task for the slot, to test where it could be scheduled. */
export function hypotheticalTask(
  view: ClusterView,
  service: Service,
  slot: number,
  nowMs: UnixMs,
): Task {
  const { Name, Labels = {}, TaskTemplate: spec } = service.spec;
  const logDriver = view.cluster()?.spec.TaskDefaults.LogDriver;
  return {
    id: "",
    version: service.version,
    createdAtMs: nowMs,
    updatedAtMs: nowMs,
    serviceId: service.id,
    serviceName: Name,
    serviceLabels: Labels,
    slot,
    spec,
    specVersion: service.specVersion,
    ...(logDriver ? { logDriver } : {}),
    networks: (spec.Networks ?? []).flatMap(({ Target }) => {
      const network = view.network(Target) ?? view.networkByName(Target);
      return network ? [{ networkId: network.id, aliases: [] }] : [];
    }),
    ports: service.endpoint?.ports ?? [],
    desiredState: "running",
    status: { state: "new", atMs: nowMs, message: "" },
  };
}

function evaluateNodes(view: ClusterView, task: Task, infos: readonly NodeInfo[]): NodeVerdict[] {
  const requirements = requirementsOf(task, view);
  return infos.map((info) => {
    releaseSlotReservation(info, task);
    const reasons = FILTERS.filter((filter) => !filter.check(requirements, info)).flatMap(
      (filter) => reasonsOf(filter.name, { view, task, requirements, info }),
    );
    return { nodeId: info.node.id, hostname: nameOf(info.node), reasons };
  });
}

function sortByEffort(verdicts: NodeVerdict[]): NodeVerdict[] {
  return verdicts.sort(
    (a, b) =>
      costOf(a) - costOf(b) ||
      (a.hostname < b.hostname ? -1 : Number(a.hostname !== b.hostname)) ||
      (a.nodeId < b.nodeId ? -1 : 1),
  );
}

function pinnedNodeReason(view: ClusterView, task: Task, nodeId: NodeId): NodeReason {
  const node = view.node(nodeId);
  // A move refuses a copy that is stale or lost, so its slot can leave the node only without it.
  const isUnmovable = volumesOf(task, node).some(({ name }) => {
    const copy = view.volume(volumeId({ nodeId, name }));
    return copy?.stale ?? copy?.loss;
  });
  return {
    filter: "home",
    text: `slot ${task.slot} is pinned to this node`,
    fix: moveAdvice(task, isUnmovable ? undefined : node),
  };
}

/**
 * Estimates the effort needed to make a node suitable for the task. An unavailable node, for example, costs more than a
 * missing label.
 */
function costOf(verdict: NodeVerdict): number {
  let cost = 0;
  for (const { filter } of verdict.reasons) cost += HARD_TO_FIX.has(filter) ? 10 : 1;
  return cost;
}
/** The filters whose failures are hard for a user to fix. */
const HARD_TO_FIX: ReadonlySet<string> = new Set([
  "ready",
  "platform",
  "version",
  "plugin",
  "encryption",
]);

type Situation = { view: ClusterView; task: Task; requirements: TaskRequirements; info: NodeInfo };

function reasonsOf(name: Filter["name"], situation: Situation): NodeReason[] {
  const { requirements, info } = situation;
  const { node } = info;
  const filter = name;
  const host = nameOf(node);
  switch (name) {
    case "ready":
      return [{ filter, ...notReady(node) }];
    case "resources":
      return missingResources(requirements, info).map(({ kind, required, free, total }) => ({
        filter,
        text: `${kindName(kind)}: ${amount(kind, required)} reserved by the task, ${amount(kind, free)} free of ${amount(kind, total)}${describeReservations(kind, info)}`,
        fix:
          total < required
            ? `reserve ${amount(kind, total)} or less (${reserveFlag(kind)}), or add a larger node`
            : `reserve ${amount(kind, Math.max(0, free))} or less (${reserveFlag(kind)}), or move other services off ${host}`,
      }));
    case "plugin": {
      const installed = node.description?.Engine.Plugins ?? [];
      return requirements.plugins
        .filter(
          (item) =>
            !installed.some((other) => other.Type === item.type && other.Name === item.name),
        )
        .map((item) => ({
          filter,
          text: `the node's Docker Engine has no ${item.type.toLowerCase()} plugin ${item.name}`,
          fix: `run docker plugin install ${item.name} on ${host}`,
        }));
    }
    case "encryption":
      return [
        {
          filter,
          text: `the node cannot use encrypted networks: ${whyCannotEncrypt(node) ?? "reason unknown"}`,
          fix: `run modprobe esp4 on ${host} and load the module at boot (/etc/modules-load.d), or use a network without --opt encrypted`,
        },
      ];
    case "constraint":
      if (requirements.constraints === undefined) {
        return [{ filter, text: "a constraint is invalid", fix: "correct the constraints" }];
      }
      return requirements.constraints
        .filter((item) => !satisfiesAll([item], node))
        .map((item) => ({ filter, ...constraintReason(item, node, requirements.isProxy) }));
    case "platform": {
      const { Architecture = "?", OS = "?" } = node.description?.Platform ?? {};
      const pinned = parseClusterReference(requirements.image);
      if (pinned && imageObstacle(requirements.image, node) === "architecture") {
        const text = `the node's platform is ${OS}/${Architecture}, but the image was built for linux/${pinned.architecture}`;
        return [{ filter, text, fix: "build the image for the node's platform" }];
      }
      const required = requirements.platforms.map(
        (item) => `${item.OS || "any"}/${item.Architecture || "any"}`,
      );
      return [
        {
          filter,
          text: `the node's platform is ${OS}/${Architecture}, but the image supports only ${required.join(", ")}`,
          fix: "use an image that supports the node's platform, or pass --no-resolve-image if this image already does",
        },
      ];
    }
    case "version":
    case "ingress":
      return [
        {
          filter,
          text: `the node's shoal is too old to run ${name === "ingress" ? "the ingress proxy" : "images that the cluster stores"}`,
          fix: "upgrade shoal on the node",
        },
      ];
    case "secret-variables":
      return [
        {
          filter,
          text: "the node's shoal is too old to set a variable from a secret",
          fix: "upgrade shoal on the node",
        },
      ];
    case "pool":
      return [
        {
          filter,
          text: "the node has no pool, which a new replica with standby copies needs",
          fix: `run shoal pool create --node ${host} --size SIZE`,
        },
      ];
    case "host-port":
      return requirements.hostPorts
        .filter((port) => info.hostPorts.has(port))
        .map((port) => {
          const [protocol, number] = port.split("/");
          return {
            filter,
            text: `host port ${number}/${protocol} is used by ${holderOf(situation, port)}`,
            fix: "publish another port, use mode=ingress, or run no more replicas than there are nodes",
          };
        });
    case "max-replicas":
      return [
        {
          filter,
          text: `the node already has ${countOtherReplicas(requirements, info)} of the service's tasks, and the limit per node is ${requirements.maxReplicas}`,
          fix: `raise --replicas-max-per-node above ${requirements.maxReplicas}, or add a node`,
        },
      ];
    case "volume": {
      const obstacle = requirements.volumeObstacle?.(node);
      return obstacle ? [{ filter, text: obstacle.text, fix: obstacle.fix }] : [];
    }
    default:
      // This is the fallback for a filter that has no explanation yet.
      return [
        {
          filter,
          text: `the node fails the scheduler's "${name}" filter`,
          fix: "see docker node inspect",
        },
      ];
  }
}

function notReady(node: NodeObject): Pick<NodeReason, "text" | "fix"> {
  const host = nameOf(node);
  const { state, message } = node.status;
  const { Availability } = node.spec;
  const outage = engineOutageOf(node);
  if (outage && mayServe(node))
    return { text: `its ${describeOutage(outage)}`, fix: outageRemedy(host) };
  if (state !== "ready") {
    return {
      text: `it is ${state}${message ? ` (${message})` : ""}`,
      fix: `start ${host} and its agent, or remove the node with docker node rm`,
    };
  }
  switch (Availability) {
    case "pause":
    case "drain":
      return {
        text: `its availability is ${Availability}`,
        fix: `docker node update --availability active ${host}`,
      };
    case "active":
      return { text: "the node does not accept tasks", fix: `see docker node inspect ${host}` };
    default:
      return unreachable(Availability);
  }
}

function missingResources(requirements: TaskRequirements, info: NodeInfo) {
  const total = capacityOf(info.node);
  return [...requirements.reservations]
    .map(([kind, required]) => ({
      kind,
      required,
      free: info.free.get(kind) ?? 0,
      total: total.get(kind) ?? 0,
    }))
    .filter(({ required, free }) => free < required);
}

function constraintReason(constraint: Constraint, node: NodeObject, isProxy: boolean) {
  const { key, operator, value } = constraint;
  const host = nameOf(node);
  const lowerKey = key.toLowerCase();
  const actual =
    lowerKey === "node.ip" ? node.status.addr : attributeOf(node, key, key.toLowerCase());
  const text = `${key}${operator}${value}: ${
    actual === undefined
      ? "there is no such attribute"
      : actual === ""
        ? "it has none"
        : `it has ${actual}`
  }`;
  if (actual === undefined) return { text, fix: `correct ${key}` };
  if (lowerKey.startsWith("node.labels.")) {
    const label = key.slice("node.labels.".length);
    const change = operator === "==" ? `--label-add ${label}=${value}` : `--label-rm ${label}`;
    return { text, fix: `docker node update ${change} ${host}` };
  }
  if (lowerKey === "node.role") {
    const toManager = (value.toLowerCase() === "manager") === (operator === "==");
    return { text, fix: `docker node ${toManager ? "promote" : "demote"} ${host}` };
  }
  if (isProxy) return { text, fix: "shoal ingress enable --no-constraint" };
  return { text, fix: `docker service update --constraint-rm '${key}${operator}${value}'` };
}

/** The maximum number of slots named in a message about reserved capacity. */
const SLOT_NAMES_MAX = 3;

/** Returns a message suffix that describes how much of the node's capacity is reserved for stateful replicas. */
function describeReservations(kind: string, { slotReservations }: NodeInfo): string {
  const reservations = [...slotReservations.values()].filter(
    ({ amounts }) => (amounts.get(kind) ?? 0) > 0,
  );
  if (reservations.length === 0) return "";
  let sum = 0;
  for (const { amounts } of reservations) sum += amounts.get(kind) ?? 0;
  const names = reservations.slice(0, SLOT_NAMES_MAX).map(slotName);
  if (reservations.length > names.length) names.push("others");
  return `, ${amount(kind, sum)} reserved for ${names.join(", ")}`;
}

function slotName({ serviceName, slot }: SlotReservation): string {
  return `slot ${slot} of ${serviceName}`;
}

function holderOf({ view, info, task }: Situation, port: string): string {
  const reservation = [...info.slotReservations.values()].find(({ hostPorts }) =>
    hostPorts.includes(port),
  );
  if (reservation) return slotName(reservation);
  const holder = view
    .tasksByNode(info.node.id)
    .find(
      (other) =>
        other.id !== task.id &&
        !other.isStandby &&
        !isTaskDead(other.status.state) &&
        hostPortsOf(other).includes(port),
    );
  return holder ? taskName(holder) : "another task";
}

function kindName(kind: string): string {
  if (kind === "nanoCpus") return "CPU";
  return kind === "memoryBytes" ? "memory" : kind.replace(/^generic\//, "resource ");
}

function reserveFlag(kind: string): string {
  if (kind === "nanoCpus") return "--reserve-cpu";
  return kind === "memoryBytes" ? "--reserve-memory" : "--generic-resource-add";
}

const MIB = 1024 * 1024;

function amount(kind: string, value: number): string {
  if (kind === "nanoCpus") return String(Math.round(value / 1e6) / 1e3);
  if (kind === "memoryBytes") return `${Math.floor(value / MIB)} MiB`;
  return String(value);
}
