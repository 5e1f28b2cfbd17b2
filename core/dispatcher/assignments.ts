/**
 * Computes a node's assignments from a view. The node's own items are `task/<id>`, `secret/<id>`, `config/<id>`,
 * `settings/<node id>` and `mesh-keys/cluster` (identical for all nodes, but it must be decrypted for sending). The
 * items `peer/…`, `network/…`, `service/…`, `closed/…` and `endpoint/…` are shared by all nodes.
 *
 * 1. The set is a pure function of the view. dispatch.ts tracks what has been sent.
 * 2. A set is updated by recomputing the keys that a change may affect (`sharedKeysOf`), never by interpreting the
 *    change.
 * 3. A node's status report does not cause the task to be sent again (see `isSameItem`).
 */
import { unreachable } from "../assert.ts";
import { trustedRoots } from "../ca/root-rotation.ts";
import type { NodeId, TaskId } from "../ids.ts";
import { nodeIngressSettings } from "../ingress/node-settings.ts";
import { withPortLabels } from "../ingress/ports.ts";
import { sealRoute } from "../ingress/rules.ts";
import type { Attachment } from "../objects/attachment.ts";
import {
  type Balancing,
  balancingOf,
  type PublishPolicy,
  publishPolicyOf,
} from "../objects/balancing.ts";
import { type ImageCleanup, readImageCleanup } from "../objects/image-cleanup.ts";
import { hasSlowHeartbeat } from "../objects/node-absence.ts";
import { mayServe, type NodeObject, SITE_LABEL } from "../objects/node.ts";
import { activeSpecsOf, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { hostnamePatternsOf } from "../objects/task-hostnames.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import type { TableName } from "../store/action.ts";
import { CLEANUP_SCOPE_LEVEL, INGRESS_LEVEL, nodeLevel } from "../store/levels.ts";
import { configIdsOf, secretIdsOf } from "../store/claims.ts";
import type { ClusterView } from "../store/view.ts";
import { guardedDirectoriesOf } from "../volumes/directory-marks.ts";
import { guardedVolumesIn, mayLackRecords } from "../volumes/guarded.ts";
import {
  type AssignedTask,
  type AssignmentItem,
  MESH_KEYS_KEY,
  type NodeSettings,
  type ServiceEntry,
} from "./assignment.ts";
import { heartbeatPeriodMs, isHeartbeatScaled } from "./heartbeat-period.ts";
import { keptPathsOf } from "../placement/kept-paths.ts";
import { withStandbyPlan } from "./standby-plans.ts";
import { withContainerName, withProjectFacts } from "./project-tasks.ts";
import { isPeer } from "./task-endpoint.ts";
import { connectionDrainMs } from "./withdrawal.ts";

export type AssignmentDiff = { put: AssignmentItem[]; removed: string[] };

/** Returns the items that all nodes share, except for the tasks' endpoints. */
export function sharedItems(view: ClusterView): Map<string, AssignmentItem> {
  const items = new Map<string, AssignmentItem>();
  const add = (item: AssignmentItem | undefined) => {
    if (item) items.set(item.key, item);
  };
  for (const node of view.nodes()) add(peerItem(node));
  for (const network of view.networks()) {
    add({ key: `network/${network.id}`, kind: "network", body: network });
  }
  for (const service of view.services()) {
    add(serviceItem(view, service));
    add(closedItem(service));
  }
  for (const attachment of view.attachments()) add(attachmentItem(attachment));
  return items;
}

/**
 * Returns the data that only this node receives: its settings, its tasks, and the secrets and configs of its live
 * tasks.
 * @param isHeld returns true if a stopping task is still draining its traffic (withdrawal.ts). Such a task is sent with
 * the desired state `running`.
 * @param managers the list of managers. Pass it to avoid recomputing the list for every node.
 */
export function ownAssignments(
  view: ClusterView,
  nodeId: NodeId,
  isHeld: (taskId: TaskId) => boolean = () => false,
  managers: NodeSettings["managers"] = managersOf(view),
): Map<string, AssignmentItem> {
  const items = new Map<string, AssignmentItem>();
  const node = view.node(nodeId);
  if (!node) return items;
  for (const item of [settingsItem(view, node, managers), meshKeysItem(view)]) {
    if (item) items.set(item.key, item);
  }
  for (const task of view.tasksByNode(nodeId)) {
    const item = taskItem(view, task, isHeld);
    if (!item) continue;
    items.set(item.key, item);
    for (const payload of payloadItems(view, task)) items.set(payload.key, payload);
  }
  return items;
}

/** Returns the task as its node receives it, or undefined if it does not belong in the node's task list. */
export function taskItem(
  view: ClusterView,
  task: Task,
  isHeld: (taskId: TaskId) => boolean,
): AssignmentItem | undefined {
  if (!isAssigned(task)) return undefined;
  const body = withStandbyPlan(
    view,
    isHeld(task.id) ? heldTask(task) : withConnectionDrain(view, task),
  );
  const guardedDirectories = guardedDirectoriesOf(view, task);
  const facts = withProjectFacts(view, guardedDirectories ? { ...body, guardedDirectories } : body);
  const isOld =
    task.routeTargets && nodeLevel(view.node(task.nodeId ?? "") ?? {}) === INGRESS_LEVEL;
  const all = isOld ? withPortLabels(facts) : facts;
  const keptPaths = keptPathsOf(view, task);
  return {
    key: `task/${task.id}`,
    kind: "task",
    body: keptPaths ? { ...all, keptPaths } : all,
  };
}

/** Returns the secrets and configs that the task needs. A dead task needs none. */
export function payloadItems(view: ClusterView, task: Task): AssignmentItem[] {
  const items: AssignmentItem[] = [];
  if (isTaskDead(task.status.state)) return items;
  for (const id of secretIdsOf(task.spec)) {
    const secret = view.secret(id);
    if (secret) items.push({ key: `secret/${id}`, kind: "secret", body: secret });
  }
  for (const id of configIdsOf(task.spec)) {
    const config = view.config(id);
    if (config) items.push({ key: `config/${id}`, kind: "config", body: config });
  }
  return items;
}

/**
 * Returns a copy of a draining task with the desired state `running`, so that its node does not stop it yet. If the
 * task is being removed, `isLeaving` is set, which stops the node from restarting it. If the task is being replaced, it
 * stays restartable, because its replacement cannot start while the managers are unreachable.
 */
function heldTask(task: Task): AssignedTask {
  const isForGood = task.desiredState === "remove";
  return { ...task, desiredState: "running", ...(isForGood ? { isLeaving: true } : {}) };
}

function withConnectionDrain(view: ClusterView, task: Task): AssignedTask {
  const timeoutMs = connectionDrainMs(view, task);
  return timeoutMs === undefined ? task : { ...task, connectionDrainMs: timeoutMs };
}

/**
 * Reports whether the task belongs in its node's task list. A task is listed once it reaches the state `assigned`. It
 * stays listed after it stops, so that the node keeps the container until the task is deleted. A dead task with the
 * desired state `remove` is not listed.
 */
function isAssigned(task: Task): boolean {
  if (!taskStateAtLeast(task.status.state, "assigned")) return false;
  return !(task.desiredState === "remove" && isTaskDead(task.status.state));
}

/** Returns the managers' IDs and RPC addresses, which are sent to every node. */
export function managersOf(view: ClusterView): NodeSettings["managers"] {
  return view
    .nodes()
    .flatMap(({ id, managerAddr }) => (managerAddr ? [{ nodeId: id, addr: managerAddr }] : []));
}

/** Returns the settings that the node gets, or undefined if its image cleanup is off. */
export function imageCleanupOf(view: ClusterView, node: NodeObject): ImageCleanup | undefined {
  const settings = readImageCleanup(node.spec.Labels, view.cluster()?.spec.Labels);
  if (typeof settings !== "object") return undefined;
  // An older node would ignore the scope, and remove any image.
  return settings.isRecoverableOnly && nodeLevel(node) < CLEANUP_SCOPE_LEVEL ? undefined : settings;
}

/** Returns a node's settings item, or undefined before the cluster object exists. */
export function settingsItem(
  view: ClusterView,
  node: NodeObject,
  managers: NodeSettings["managers"] = managersOf(view),
): AssignmentItem | undefined {
  const cluster = view.cluster();
  if (!cluster) return undefined;
  const imageCleanup = imageCleanupOf(view, node);
  const guardedVolumes = guardedVolumesIn(view)(node.id);
  return {
    key: `settings/${node.id}`,
    kind: "settings",
    body: {
      nodeId: node.id,
      clusterId: cluster.id,
      role: node.role,
      managers,
      caCertificatePem: trustedRoots(cluster),
      ...(cluster.caRotation?.isSigning
        ? { issuerPublicKey: cluster.caRotation.issuerPublicKey }
        : {}),
      heartbeatPeriodMs: heartbeatPeriodMs(view, node),
      ...(isHeartbeatScaled(view) ? { isHeartbeatScaled: true as const } : {}),
      dataPathPort: cluster.dataPathPort,
      hostname: node.description?.Hostname ?? "",
      ...(imageCleanup ? { imageCleanup } : {}),
      ...(guardedVolumes.length > 0 ? { guardedVolumes } : {}),
      ...(mayLackRecords(view, node) && { keepsHolders: true as const }),
      ...(cluster.revocations ? { revocations: cluster.revocations.entries } : {}),
      ...(cluster.ingress
        ? { ingress: nodeIngressSettings(cluster.ingress, cluster.acmeAccount) }
        : {}),
    },
  };
}

/** Returns the keys of the items in `sharedItems` that the change may affect. */
export function sharedKeysOf(change: { table: TableName; id: string }): string[] {
  switch (change.table) {
    case "node":
      return [`peer/${change.id}`];
    case "network":
      return [`network/${change.id}`];
    case "service":
      return [`service/${change.id}`, `closed/${change.id}`];
    case "attachment":
      return [`endpoint/${change.id}`];
    case "task":
    case "cluster":
    case "secret":
    case "config":
    case "stack":
    case "volume":
    case "operation":
    case "image":
    case "certificate":
    case "destination":
    case "silence":
      return [];
    default:
      return unreachable(change.table);
  }
}

/** Computes the current value of an item in `sharedItems`. Returns undefined if the item no longer exists. */
export function sharedItem(view: ClusterView, key: string): AssignmentItem | undefined {
  const slash = key.indexOf("/");
  const id = key.slice(slash + 1);
  switch (key.slice(0, slash)) {
    case "peer": {
      const node = view.node(id);
      return node && peerItem(node);
    }
    case "network": {
      const network = view.network(id);
      return network && { key, kind: "network", body: network };
    }
    case "service": {
      const service = view.service(id);
      return service && serviceItem(view, service);
    }
    case "closed": {
      const service = view.service(id);
      return service && closedItem(service);
    }
    case "endpoint": {
      const attachment = view.attachment(id);
      return attachment && attachmentItem(attachment);
    }
    default:
      return undefined;
  }
}

/** Returns the overlay encryption keys. Every node needs them, because any node can forward a published port. */
function meshKeysItem(view: ClusterView): AssignmentItem | undefined {
  const keys = (view.cluster()?.meshKeys ?? []).map(({ id, secret }) => ({ id, secret }));
  if (keys.length === 0) return undefined;
  return { key: MESH_KEYS_KEY, kind: "mesh-keys", body: { keys } };
}

function peerItem(node: NodeObject): AssignmentItem | undefined {
  if (!isPeer(node)) return undefined;
  const {
    addresses4 = [],
    addresses6 = [],
    hasNoiseTunnel,
    publicAddr,
    isMapped,
  } = node.description;
  const others4 = addresses4.filter((address) => address !== node.dataPathAddr);
  return {
    key: `peer/${node.id}`,
    kind: "peer",
    body: {
      nodeId: node.id,
      hostname: node.description?.Hostname ?? "",
      index: node.index,
      dataPathAddr: node.dataPathAddr,
      meshAddress: node.meshAddress,
      ...(others4.length > 0 ? { addresses4: others4 } : {}),
      ...(addresses6.length > 0 ? { addresses6 } : {}),
      ...(node.description.behind === undefined ? {} : { behind: node.description.behind }),
      ...(hasNoiseTunnel ? { hasNoiseTunnel } : {}),
      ...(publicAddr ? { publicAddr } : {}),
      ...(isMapped ? { isMapped } : {}),
      ...(node.encryption ? { encryption: node.encryption } : {}),
      ...(node.spec.Labels[SITE_LABEL] ? { site: node.spec.Labels[SITE_LABEL] } : {}),
      ...(mayServe(node) ? {} : { isDown: true }),
      ...(hasSlowHeartbeat(node) ? { isMetered: true } : {}),
    },
  };
}

function serviceItem(view: ClusterView, service: Service): AssignmentItem | undefined {
  const { endpoint, spec } = service;
  if (!endpoint) return undefined;
  const ports: ServiceEntry["ports"] = [];
  for (const port of endpoint.ports) {
    if (port.PublishMode !== "ingress") continue;
    ports.push({
      protocol: port.Protocol,
      targetPort: port.TargetPort,
      publishedPort: port.PublishedPort,
      ...publishPart(publishPolicyOf(spec.Labels, port)),
    });
  }
  const aliases: ServiceEntry["aliases"] = [];
  for (const { TaskTemplate, Networks } of activeSpecsOf(service)) {
    for (const { Target: networkId, Aliases } of TaskTemplate.Networks ?? Networks ?? []) {
      if (!Aliases?.length) continue;
      const known = aliases.find((entry) => entry.networkId === networkId);
      const names = withContainerName(view, spec, Aliases);
      if (known) known.names = [...new Set([...known.names, ...names])];
      else aliases.push({ networkId, names });
    }
  }
  const stack = spec.Labels?.[STACK_LABEL];
  const hostnames = hostnamePatternsOf(service);
  return {
    key: `service/${service.id}`,
    kind: "service",
    body: {
      serviceId: service.id,
      name: spec.Name,
      mode: endpoint.mode,
      virtualIps: endpoint.virtualIps,
      ports,
      aliases,
      ...(stack ? { stack } : {}),
      ...(isStateful(spec) ? { isStateful: true } : {}),
      ...(hostnames.length > 0 ? { hostnames } : {}),
      ...balancingPart(balancingOf(spec.Labels)),
      ...(service.routing?.routes.length ? { routes: service.routing.routes.map(sealRoute) } : {}),
      ...(service.routing?.skipped && { skipped: service.routing.skipped }),
    },
  };
}

/**
 * Gives the routes with rules to an entry without tasks. A proxy of 0.3.0 then answers them with 503, instead of
 * passing their requests to a shorter path or a wildcard.
 */
function closedItem({ id, spec, endpoint, routing }: Service): AssignmentItem | undefined {
  const routes = routing?.routes.flatMap(({ rules, ...route }) => (rules ? route : []));
  if (!endpoint || !routes?.length) return undefined;
  const key = `closed/${id}`;
  const empty = { virtualIps: [], ports: [], aliases: [] };
  return {
    key,
    kind: "service",
    body: { serviceId: key, name: spec.Name, mode: "dnsrr", ...empty, routes, isClosed: true },
  };
}

function publishPart(publish: PublishPolicy): { publish?: PublishPolicy } {
  return publish === "preserve" ? {} : { publish };
}

function balancingPart(balancing: Balancing): { balancing?: Balancing } {
  return Object.keys(balancing).length === 0 ? {} : { balancing };
}

/** Returns the endpoint of a standalone container, which belongs to no service. */
function attachmentItem(attachment: Attachment): AssignmentItem {
  const { id, nodeId, name, aliases, networkId, address, address6 } = attachment;
  if (address === "") {
    return {
      key: `endpoint/${id}`,
      kind: "endpoint",
      body: {
        taskId: id,
        serviceId: "",
        name,
        nodeId,
        addresses: [],
        localNetworkId: networkId,
        isReady: false,
      },
    };
  }
  const addresses = [{ networkId, address, ...(address6 ? { address6 } : {}) }];
  const { hostnames, isStopped = false } = attachment;
  const names = { name, aliases, ...(hostnames ? { hostnames } : {}) };
  return {
    key: `endpoint/${id}`,
    kind: "endpoint",
    body: { taskId: id, serviceId: "", ...names, nodeId, addresses, isReady: !isStopped },
  };
}

/**
 * Reports whether two versions of an assignment item are equal, so that a node that has `a` does not need `b`.
 *
 * For tasks, only the fields that managers set are compared. The status, version and timestamps are ignored, because
 * they change with each report from the node and would be echoed back to it. A node's copy of a task status can
 * therefore be stale until it next receives all its assignments.
 */
export function isSameItem(a: AssignmentItem, b: AssignmentItem): boolean {
  if (a === b) return true;
  if (a.kind !== b.kind) return false;
  if (a.body === b.body) return true;
  if (a.kind !== "task" || b.kind !== "task") {
    return JSON.stringify(a.body) === JSON.stringify(b.body);
  }
  return TASK_DECIDED.every((field) => {
    const [one, other] = [a.body[field], b.body[field]];
    // An update reuses the objects of unchanged fields, so `===` usually avoids the slower JSON comparison.
    return one === other || JSON.stringify(one) === JSON.stringify(other);
  });
}

const TASK_DECIDED = [
  "desiredState",
  "isLeaving",
  "standby",
  "hasStandby",
  "spec",
  "networks",
  "ports",
  "slot",
  "nodeId",
  "startAfterMs",
  "serviceId",
  "serviceName",
  "serviceLabels",
  "specVersion",
  "expectedVolumes",
  "expectedPaths",
  "followsJob",
  "copyJob",
  "formerData",
  "hasTakenOver",
  "guardedDirectories",
  "acceptedLosses",
  "keepsVolumes",
  "keptPaths",
  "routeTargets",
  "probeId",
  "lease",
] as const satisfies readonly (keyof AssignedTask)[];
