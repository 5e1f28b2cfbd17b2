/**
 * Stateful services. Each slot keeps its node, name and addresses, so that the next task finds the data that its
 * predecessor left in a local volume. These labels on a replicated service control it:
 *
 * - `shoal.stateful=true` enables it.
 * - `shoal.stateful.replace-after=<duration>` moves a slot after its node has been down for that long, which suits
 *   services with shared storage. The default, `never`, leaves that to the user.
 * - `shoal.stateful.order=parallel` creates all slots at once. By default (`ordered`), each slot is created once the
 *   lower ones are running.
 * - `shoal.stateful.on-node-removal=wait` keeps a slot pending when its node is removed, until a user moves or restores
 *   it. With `reschedule`, the slot starts on another node. The default is `wait` if the slot would lose data.
 *
 * core/placement/stateful.ts implements the rules.
 */
import type { NodeId } from "../ids.ts";
import { parseGoDurationMs } from "./go-duration.ts";
import {
  commonDataOf,
  dataBindPaths,
  isOfHost,
  localVolumeMounts,
  plainPath,
  writableMountsOf,
} from "./local-data.ts";
import type { Labels } from "./object-meta.ts";
import { modeOf, replicasOf, type Service, type ServiceSpec } from "./service.ts";
import type { Task } from "./task.ts";

export const STATEFUL_LABEL = "shoal.stateful";
export const REPLACE_AFTER_LABEL = "shoal.stateful.replace-after";
export const ORDER_LABEL = "shoal.stateful.order";
export const ON_NODE_REMOVAL_LABEL = "shoal.stateful.on-node-removal";
export const DIRECTORIES_LABEL = "shoal.host-directories";
/** Names the data directory on which a task may start, although another has later writes. */
export const START_ON_LABEL = "shoal.start-on";
/** All labels of stateful services. The API rejects other labels with the same prefix. */
export const STATEFUL_LABELS: readonly string[] = [
  STATEFUL_LABEL,
  REPLACE_AFTER_LABEL,
  ORDER_LABEL,
  ON_NODE_REMOVAL_LABEL,
];

/** The maximum length of a slot's name, which is both a DNS label and a hostname. */
const NAME_LENGTH_MAX = 63;

/** Reports whether the service's slots keep their node, name and addresses. */
export function isStateful(spec: Pick<ServiceSpec, "Labels" | "Mode">): boolean {
  return spec.Labels?.[STATEFUL_LABEL] === "true" && spec.Mode.Replicated !== undefined;
}

/** Reports whether the user has said that the nodes share the service's host directories, or that they may be lost. */
export const mayRoam = ({ Labels }: Pick<ServiceSpec, "Labels">) =>
  Labels?.[DIRECTORIES_LABEL] === "any";

/** Returns the host directories whose files a slot would lack on another node. */
export const ownDirectoriesOf = (spec: ServiceSpec) =>
  mayRoam(spec)
    ? []
    : dataBindPaths(spec.TaskTemplate)
        .map(plainPath)
        .filter((path) => !isOfHost(path));

/** Returns what can go wrong if a stateful service that was made for one replica gets more. */
export function scaleRiskOf(spec: ServiceSpec, replicas: number): string | undefined {
  const isMultiplied = isStateful(spec) && replicas > 1 && (replicasOf(spec) ?? 0) <= 1;
  const data = isMultiplied ? commonDataOf(spec.TaskTemplate) : undefined;
  return (
    data &&
    `new replicas would get traffic, with an empty ${data} on other nodes or as a second writer on the same one`
  );
}

/**
 * Returns how long a node may be down before the stateful slots pinned to it move to other nodes. The default is
 * `Infinity`.
 */
export function replaceAfterMs(labels: Labels | undefined): number {
  return readReplaceAfter(labels?.[REPLACE_AFTER_LABEL]) ?? Number.POSITIVE_INFINITY;
}

/** Reports whether a stateful service starts its slots in order, each once all lower-numbered slots are running. */
export function isOrdered(labels: Labels | undefined): boolean {
  return labels?.[ORDER_LABEL] !== "parallel";
}

/** Reports whether a slot stays pinned to a node that has been removed, with or without data outside named volumes. */
export function waitsForRemovedNode(
  { Labels: labels, TaskTemplate }: ServiceSpec,
  hasOtherData: boolean,
): boolean {
  const choice = labels?.[ON_NODE_REMOVAL_LABEL];
  if (choice !== undefined) return choice === "wait";
  // With `replace-after`, the user has said that the slot may move without its node.
  const mayMove = Number.isFinite(replaceAfterMs(labels));
  if (mayMove) return false;
  return hasOtherData || localVolumeMounts(TaskTemplate).length > 0;
}

export function isSlotStopped({ spec, slots }: Service, slot: number): boolean {
  return slots?.[slot]?.isStopped === true && isStateful(spec);
}

/** Returns a stateful task's DNS name and hostname, `<service>-<slot>`, or undefined for other tasks. */
export function slotNameOf(
  task: Pick<Task, "serviceName" | "serviceLabels" | "slot" | "jobIteration">,
): string | undefined {
  if (task.serviceLabels[STATEFUL_LABEL] !== "true") return undefined;
  if (task.slot === 0 || task.jobIteration !== undefined) return undefined;
  return `${task.serviceName}-${task.slot}`;
}

/**
 * Returns a copy of the service's `slots` in which `slot` is pinned to `nodeId`. Once the copy is stored, the slot's
 * task stops and its replacement starts on that node with the same addresses. If `nodeId` is undefined, the slot is
 * unpinned, and will be pinned to the next node that runs it.
 */
export function moveSlot(
  service: Service,
  slot: number,
  nodeId: NodeId | undefined,
): NonNullable<Service["slots"]> {
  const {
    nodeId: _before,
    mayLackData: _decided,
    formerTaskId: _task,
    ...rest
  } = service.slots?.[slot] ?? {};
  return { ...service.slots, [slot]: nodeId === undefined ? rest : { ...rest, nodeId } };
}

/** Returns a copy of the service's `slots` with one slot removed. That slot loses its pinned node and its addresses. */
export function forgetSlot(service: Service, slot: number): NonNullable<Service["slots"]> {
  const { [slot]: _forgotten, ...rest } = service.slots ?? {};
  return rest;
}

/**
 * Checks whether a service can be rolled back to the spec `target`. Returns an error message if the service is stateful
 * and `target` is not, because the replicas would lose their pinned nodes.
 */
export function rollbackProblem({ spec, slots }: Service, target: ServiceSpec): string | undefined {
  const numbers = Object.keys(slots ?? {});
  if (!isStateful(spec) || isStateful(target) || numbers.length === 0) return undefined;
  const command = `docker service update --label-rm ${STATEFUL_LABEL} ${spec.Name}`;
  return `service ${spec.Name} was not stateful before, so a rollback would unpin its slots (${numbers.join(", ")}); revert the other settings with docker service update, or remove the label if that is intended (${command})`;
}

/** Validates the labels of a stateful service. Returns an error message, or undefined if they are valid. */
export function statefulProblem(spec: ServiceSpec): string | undefined {
  const labels = spec.Labels ?? {};
  const value = labels[STATEFUL_LABEL];
  const replaceAfter = labels[REPLACE_AFTER_LABEL];
  const order = labels[ORDER_LABEL];
  if (value !== undefined && value !== "true") {
    return `label ${STATEFUL_LABEL}: "${value}" is not valid: use true, or remove the label`;
  }
  if (replaceAfter !== undefined && readReplaceAfter(replaceAfter) === undefined) {
    return `label ${REPLACE_AFTER_LABEL}: "${replaceAfter}" is not a duration: use a value such as 10m or 24h, or never`;
  }
  if (order !== undefined && order !== "parallel" && order !== "ordered") {
    return `label ${ORDER_LABEL}: "${order}" is not a valid order: use ordered or parallel`;
  }
  const onRemoval = labels[ON_NODE_REMOVAL_LABEL];
  if (onRemoval !== undefined && onRemoval !== "wait" && onRemoval !== "reschedule") {
    return `label ${ON_NODE_REMOVAL_LABEL}: "${onRemoval}" is not valid: use wait or reschedule`;
  }
  const start = labels[START_ON_LABEL];
  // An error names a template's volume as that of the first slot.
  const isCopy = (entry: string) =>
    writableMountsOf(spec.TaskTemplate).some(({ source }) =>
      [copyEntryOf(source), oldEntryOf(source)].some(
        (it) => it === entry || (it.includes("{{") && entry.startsWith(it.replace(/\{\{.*/, ""))),
      ),
    );
  if (start?.split(",").some((it) => !it.startsWith("/") && !isCopy(it)))
    return `label ${START_ON_LABEL}: "${start}" is not valid: use the absolute paths that a task's error names, or copy:SOURCE or old:SOURCE for one of the service's mounts, separated by commas`;
  const directories = labels[DIRECTORIES_LABEL];
  if (directories !== undefined && directories !== "any") {
    return `label ${DIRECTORIES_LABEL}: "${directories}" is not valid: use any, or remove the label`;
  }
  if (value === "true") return shapeProblem(spec);
  const [other] = STATEFUL_LABELS.filter((label) => label in labels);
  if (other === undefined) return undefined;
  return `label ${other} applies only to stateful services: add ${STATEFUL_LABEL}=true, or remove the label`;
}

function shapeProblem(spec: ServiceSpec): string | undefined {
  if (!isStateful(spec)) {
    return `label ${STATEFUL_LABEL}: a ${modeOf(spec)} service cannot be stateful: use replicated mode, or remove the label`;
  }
  for (const field of ["UpdateConfig", "RollbackConfig"] as const) {
    if (spec[field]?.Order !== "start-first") continue;
    const flag = field === "UpdateConfig" ? "--update-order" : "--rollback-order";
    return `label ${STATEFUL_LABEL}: ${field} has order start-first, which runs two tasks of a slot at once: use ${flag} stop-first`;
  }
  const longest = `${spec.Name}-${replicasOf(spec)}`;
  if (longest.length <= NAME_LENGTH_MAX) return undefined;
  return `label ${STATEFUL_LABEL}: the slot name ${longest} has ${longest.length} characters, but the limit is ${NAME_LENGTH_MAX}: choose a shorter service name`;
}

/**
 * Returns an error message if a stateful service's replica name (`<service>-<slot>`) equals another service's name,
 * which would clash in DNS. The stateful service may be `spec` or one of the `others`.
 */
export function slotNameProblem(
  spec: ServiceSpec,
  others: readonly ServiceSpec[],
): string | undefined {
  for (const other of others) {
    if (isStateful(spec) && isSlotName(other.Name, spec.Name)) {
      return `label ${STATEFUL_LABEL}: a slot name would conflict with service ${other.Name}: choose another service name`;
    }
    if (isStateful(other) && isSlotName(spec.Name, other.Name)) {
      return `name ${spec.Name} is reserved for a slot of the stateful service ${other.Name}: choose another service name`;
    }
  }
  return undefined;
}

function isSlotName(name: string, serviceName: string): boolean {
  const prefix = `${serviceName.toLowerCase()}-`;
  return name.toLowerCase().startsWith(prefix) && /^[1-9]\d*$/.test(name.slice(prefix.length));
}

function readReplaceAfter(text: string | undefined): number | undefined {
  if (text === "never") return Number.POSITIVE_INFINITY;
  return text === undefined ? undefined : parseGoDurationMs(text);
}

/** Returns the entry which says that no client writes while a job fills this volume or host directory. */
export const copyEntryOf = (source: string) => `copy:${source}`;
/** Returns the entry which lets clients move to this volume or host directory, although it may lack their writes. */
export const oldEntryOf = (source: string) => `old:${source}`;

/** Returns the paths and copies on which a user has let the service start. */
export const startsOn = (labels: Record<string, string> | undefined) =>
  labels?.[START_ON_LABEL]?.split(",") ?? [];

/** Returns the command that lets a task start at this path, or undefined if its service has allowed that. */
export function startOnCommand(name: string, labels: Record<string, string>, path: string) {
  const paths = startsOn(labels);
  return paths.includes(path)
    ? undefined
    : `docker service update --force --label-add ${START_ON_LABEL}=${[...paths, path].join()} ${name}`;
}
