/**
 * The scheduler's node filters, in the order in which they are checked. Each filter has a message that explains why it
 * rejected nodes. Source: SwarmKit manager/scheduler/filter.go.
 */
import { whyCannotEncrypt } from "../encryption/mesh-keys.ts";
import type { NodeId, ServiceId, TaskId } from "../ids.ts";
import { isEncrypted } from "../objects/network.ts";
import { isSchedulable, type NodeObject } from "../objects/node.ts";
import { logDriverOf, type Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { plural } from "../text.ts";
import {
  type Constraint,
  type Platform,
  readConstraints,
  satisfiesAll,
  supportsPlatform,
} from "./constraint.ts";
import { type Amounts, hostPortsOf, type NodeInfo, reservationsOf } from "./node-info.ts";
import { type VolumeObstacle, volumeObstacles } from "./volume-obstacles.ts";
import { poolExemptions } from "./pool.ts";
import { imageObstacle } from "./image-fit.ts";
import { PROXY_LABEL } from "../objects/ingress.ts";
import { bundlesOf } from "../objects/project-files.ts";
import { hasSecretVariables } from "../objects/secret-variables.ts";
import {
  INGRESS_LEVEL,
  nodeLevel,
  PROJECT_FILES_LEVEL,
  SECRET_VARIABLES_LEVEL,
} from "../store/levels.ts";

/** A task's requirements for a node. */
export type TaskRequirements = {
  serviceId: ServiceId;
  reservations: Amounts;
  plugins: { type: string; name: string }[];
  /** The task's parsed placement constraints, or undefined if one of them is invalid. */
  constraints: readonly Constraint[] | undefined;
  platforms: readonly Platform[];
  image: string;
  hasBundles: boolean;
  hasSecretVariables: boolean;
  hostPorts: string[];
  /** The maximum number of replicas per node, or 0 for no limit. */
  maxReplicas: number;
  /** The task that this one replaces, which does not count towards `maxReplicas`. */
  replaces: TaskId | undefined;
  /** True if the task is attached to an encrypted network. */
  isEncrypted: boolean;
  /** True if the task runs the ingress proxy, which the node's agent must configure. */
  isProxy: boolean;
  /** Set if the task needs a node with a pool, or else one of these. */
  poolExemptions: readonly NodeId[] | undefined;
  /** Returns why the task must not use a node's copies of its volumes. Undefined to ignore them. */
  volumeObstacle: ((node: NodeObject) => VolumeObstacle | undefined) | undefined;
};

export type Filter = {
  name: string;
  check(requirements: TaskRequirements, info: NodeInfo): boolean;
  /** Returns the message for `nodeCount` nodes (at least 1) that failed this filter. */
  explain(nodeCount: number): string;
};

/** Extracts a task's requirements, so that they are parsed once instead of once per node. */
export function requirementsOf(task: Task, view: ClusterView): TaskRequirements {
  const placement = task.spec.Placement;
  // Several callers never use the volume filter.
  let obstacleOn: TaskRequirements["volumeObstacle"];
  const isProxy = PROXY_LABEL in task.serviceLabels;
  // A proxy binds its ports only when it starts, so it can pull its image while its predecessor serves.
  const former =
    isProxy && task.desiredState === "ready" ? view.task(task.replaces ?? "") : undefined;
  const shared = former ? hostPortsOf(former) : [];
  return {
    serviceId: task.serviceId,
    reservations: reservationsOf(task.spec),
    plugins: pluginsOf(task, view),
    constraints: readConstraints(placement?.Constraints ?? []),
    platforms: placement?.Platforms ?? [],
    image: task.spec.ContainerSpec.Image,
    hasBundles: bundlesOf(task.spec.ContainerSpec).length > 0,
    hasSecretVariables: hasSecretVariables(task.spec.ContainerSpec),
    hostPorts: hostPortsOf(task).filter((port) => !shared.includes(port)),
    maxReplicas: Number(placement?.MaxReplicas ?? 0),
    replaces: task.replaces,
    isProxy,
    poolExemptions: poolExemptions(view, task),
    volumeObstacle: (node) =>
      (obstacleOn ??= volumeObstacles(view, task) ?? (() => undefined))(node),
    isEncrypted: isOnEncrypted(view, task),
  };
}

/** Reports whether the task is attached to an encrypted network. */
export function isOnEncrypted(view: ClusterView, task: Task): boolean {
  return (task.networks ?? []).some(({ networkId }) => {
    const network = view.network(networkId);
    return network !== undefined && isEncrypted(network);
  });
}

export const FILTERS: readonly Filter[] = [
  {
    name: "ready",
    check: (_requirements, { node }) => isSchedulable(node),
    explain: (count) => `${plural(count, "node")} not available for new tasks`,
  },
  {
    name: "resources",
    check: ({ reservations }, { free }) => {
      for (const [kind, amount] of reservations) if ((free.get(kind) ?? 0) < amount) return false;
      return true;
    },
    explain: (count) => `insufficient resources on ${plural(count, "node")}`,
  },
  {
    name: "plugin",
    check: ({ plugins }, { node }) => {
      const installed = node.description?.Engine.Plugins;
      // Let a node pass if it reports no plugins at all, because it may still have the required ones.
      if (plugins.length === 0 || !installed || installed.length === 0) return true;
      return plugins.every(({ type, name }) =>
        installed.some(
          (plugin) => plugin.Type === type && withoutTag(plugin.Name) === withoutTag(name),
        ),
      );
    },
    explain: (count) => `missing plugin on ${plural(count, "node")}`,
  },
  {
    name: "encryption",
    check: ({ isEncrypted }, { node }) => !isEncrypted || whyCannotEncrypt(node) === undefined,
    explain: (count) =>
      `${plural(count, "node")} cannot encrypt (kernel lacks ESP: load module esp4)`,
  },
  {
    name: "constraint",
    check: ({ constraints }, { node }) =>
      constraints !== undefined && satisfiesAll(constraints, node),
    explain: (count) => `scheduling constraints not satisfied on ${plural(count, "node")}`,
  },
  {
    name: "platform",
    check: ({ platforms, image }, { node }) =>
      supportsPlatform(platforms, node) && imageObstacle(image, node) !== "architecture",
    explain: (count) => `unsupported platform on ${plural(count, "node")}`,
  },
  {
    name: "version",
    check: ({ image, hasBundles }, { node }) =>
      imageObstacle(image, node) !== "version" &&
      (!hasBundles || nodeLevel(node) >= PROJECT_FILES_LEVEL),
    explain: (count) => `shoal is too old for cluster images on ${plural(count, "node")}`,
  },
  {
    name: "secret-variables",
    check: (requirements, { node }) =>
      !requirements.hasSecretVariables || nodeLevel(node) >= SECRET_VARIABLES_LEVEL,
    explain: (count) => `shoal is too old for variables from secrets on ${plural(count, "node")}`,
  },
  {
    name: "ingress",
    check: ({ isProxy }, { node }) => !isProxy || nodeLevel(node) >= INGRESS_LEVEL,
    explain: (count) => `shoal is too old for HTTP ingress on ${plural(count, "node")}`,
  },
  {
    name: "pool",
    check: ({ poolExemptions: exempt }, { node }) =>
      !exempt || node.hasPool === true || exempt.includes(node.id),
    explain: (count) =>
      `no pool for standby copies on ${plural(count, "node")}: run "shoal pool create --node NODE --size SIZE"`,
  },
  {
    name: "host-port",
    check: ({ hostPorts }, info) => !hostPorts.some((port) => info.hostPorts.has(port)),
    explain: (count) => `host-mode port already in use on ${plural(count, "node")}`,
  },
  {
    name: "max-replicas",
    check: (requirements, info) =>
      requirements.maxReplicas === 0 ||
      countOtherReplicas(requirements, info) < requirements.maxReplicas,
    explain: () => "max replicas per node limit exceed",
  },
  {
    name: "volume",
    check: ({ volumeObstacle }, { node }) => volumeObstacle?.(node) === undefined,
    explain: (count) => `volume is not available on ${plural(count, "node")}`,
  },
];

/** Returns the number of the service's tasks on the node that count towards `maxReplicas`. */
export function countOtherReplicas(
  { serviceId, replaces }: TaskRequirements,
  info: NodeInfo,
): number {
  let count = info.countByService.get(serviceId) ?? 0;
  for (const [taskId, taskServiceId] of info.replaced) {
    if (taskServiceId === serviceId && taskId !== replaces) count += 1;
  }
  return count;
}

/** Returns the first filter that rejects the node, or undefined if the node can run the task. */
export function failedFilter(requirements: TaskRequirements, info: NodeInfo): Filter | undefined {
  return FILTERS.find((filter) => !filter.check(requirements, info));
}

export const NO_SUITABLE_NODE = "no suitable node";

/** Builds the "no suitable node" message from the number of nodes that failed each filter, most failures first. */
export function explain(failures: ReadonlyMap<Filter, number>): string {
  // Break ties by filter order, so that the message does not depend on node IDs.
  const parts = [...failures].sort(
    ([filterA, a], [filterB, b]) => b - a || FILTERS.indexOf(filterA) - FILTERS.indexOf(filterB),
  );
  if (parts.length === 0) return NO_SUITABLE_NODE;
  return `${NO_SUITABLE_NODE} (${parts.map(([filter, count]) => filter.explain(count)).join("; ")})`;
}

/** Returns the log, volume and network drivers that the task needs and that a node might lack. */
function pluginsOf(task: Task, view: Pick<ClusterView, "network">): TaskRequirements["plugins"] {
  const plugins: TaskRequirements["plugins"] = [];
  for (const { networkId } of task.networks ?? []) {
    const network = view.network(networkId);
    // Overlay and predefined networks need no plugin. The agent implements overlay networks itself, and every engine
    // has the predefined networks.
    if (!network || network.predefined || network.spec.Driver === "overlay") continue;
    plugins.push({ type: "Network", name: network.spec.Driver });
  }
  const log = logDriverOf(task)?.Name ?? "";
  if (log !== "" && log !== "none") plugins.push({ type: "Log", name: log });
  for (const mount of task.spec.ContainerSpec.Mounts ?? []) {
    // Mounts are stored untyped, in the Docker API's shape. The cast declares the only field that is needed here.
    const options = mount["VolumeOptions"] as { DriverConfig?: { Name?: string } } | undefined;
    const driver = options?.DriverConfig?.Name ?? "";
    if (mount["Type"] === "volume" && driver !== "" && driver !== "local") {
      plugins.push({ type: "Volume", name: driver });
    }
  }
  return plugins;
}

function withoutTag(name: string): string {
  return name.endsWith(":latest") ? name.slice(0, -":latest".length) : name;
}
