/** Tells a new task on which ports its predecessors have listened (`Task.portsSeenBefore`). */
import type { PortConfig, Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { ANY_PORT, mustKeepPorts, type PortSeen, type Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";

/**
 * The maximum number of entries in a task's `portsSeenBefore` (the ports on which earlier tasks listened). It is enough
 * for the service's current ports and some earlier ones.
 */
const PORTS_SEEN_MAX = 48;

type Port = Pick<PortConfig, "TargetPort" | "PublishedPort"> & { Protocol?: string };
export const targetNameOf = ({ TargetPort, Protocol = "tcp" }: Port) => `${TargetPort}/${Protocol}`;
const publishedNameOf = ({ PublishedPort, Protocol = "tcp" }: Port) =>
  `${PublishedPort}/${Protocol}`;

/** A published port that has served must go on doing so, whichever target or service of the stack it now leads to. */
export function portHistoryOf(
  view: ClusterView,
  { id, spec }: Service,
  inSlot: Task | undefined,
): PortSeen[] {
  const last = inSlot ?? view.tasksByService(id).at(-1);
  const history = merged(last);
  const stack = spec.Labels?.[STACK_LABEL];
  for (const port of spec.EndpointSpec?.Ports ?? []) {
    const [target, name] = [targetNameOf(port), publishedNameOf(port)];
    if (last?.ports?.some((it) => publishedNameOf(it) === name && targetNameOf(it) === target))
      continue;
    const hasServed =
      (last && servedPortsOf(last).includes(name)) ||
      (stack !== undefined && servedInStacks(view).has(`${stack} ${name}`));
    if (hasServed) history.set(target, { port: target, isOpen: true, wasOpen: true });
  }
  return [...history.values()].slice(-PORTS_SEEN_MAX);
}

/** Merges a task's results with earlier ones, because it may have run too briefly to open its ports. */
function merged(last: Task | undefined): Map<string, PortSeen> {
  // A program that has set up a volume may not need its temporary server again.
  if (!last || last.status.wasServer === false) return new Map();
  const history = new Map(last.portsSeenBefore?.map((seen) => [seen.port, seen]));
  const watched = [ANY_PORT, ...(last.ports ?? []).map(targetNameOf)];
  for (const seen of last.status.portsSeen ?? []) {
    const { isOpen, wasOpen, isOnDemand } = history.get(seen.port) ?? {};
    // Otherwise a second task that leaves such a port closed would end the outage's alert.
    const isNeeded = wasOpen ?? (isOpen && mustKeepPorts(last, seen.port));
    const isLost = !seen.isOpen && isNeeded && !isOnDemand && watched.includes(seen.port);
    history.set(seen.port, isLost ? { ...seen, wasOpen: true } : seen);
  }
  return history;
}

function servedPortsOf(task: Task): string[] {
  const history = merged(task);
  return (task.ports ?? []).flatMap((port) => {
    const { isOpen, wasOpen, isOnDemand } = history.get(targetNameOf(port)) ?? {};
    return (isOpen || wasOpen) && !isOnDemand ? publishedNameOf(port) : [];
  });
}

const servedByTasks = new WeakMap<readonly Task[], Set<string>>();

/** The tasks of a removed service remain until they have stopped. */
function servedInStacks(view: ClusterView): Set<string> {
  return servedByTasks.getOrInsertComputed(view.tasks(), (tasks) => {
    const served = tasks
      .filter(({ ports, status }) => ports?.length && status.state === "running")
      .flatMap((it) => servedPortsOf(it).map((name) => `${it.serviceLabels[STACK_LABEL]} ${name}`));
    return new Set(served);
  });
}
