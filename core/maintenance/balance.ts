/**
 * Computes a balanced placement by local search. A task moves if, once it is taken off its node, the scheduler's
 * criteria rank another node strictly higher: fewer tasks of the service per spread preference, then per node, then
 * fewer tasks in total.
 *
 * Every move lowers the sum of squares of the first count that it changes, so the search ends. It ends only when no
 * task can move, so a second search finds nothing. The fullest source always goes first, which avoids moves that a
 * later move would make unnecessary.
 */
import type { NodeId } from "../ids.ts";
import type { Task } from "../objects/task.ts";
import { labelOf } from "../placement/constraint.ts";
import {
  FILTERS,
  failedFilter,
  requirementsOf,
  type TaskRequirements,
} from "../placement/filters.ts";
import { FAILURES_MAX, failureKey, type NodeInfo } from "../placement/node-info.ts";
import type { ClusterView } from "../store/view.ts";
import { parseClusterReference } from "../objects/image.ts";

/** The filters whose result does not depend on a node's tasks. */
const STATIC_FILTERS = FILTERS.filter(({ name }) =>
  ["ready", "plugin", "encryption", "constraint", "platform", "version"].includes(name),
);
/** A service with at most this many eligible nodes searches only those, instead of all nodes in order. */
const FEW_NODES = 32;

/** One service's tasks that may move, and a stand-in for their replacements. */
export type MovableTasks = { tasks: readonly Task[]; next: Task };
export type Relocation = { task: Task; targetId: NodeId };

type Host = {
  info: NodeInfo;
  index: number;
  /** The services that have had a movable task here, in the order of their arrival. */
  groups: Set<Group>;
};

/** The data that services with the same placement rules share. */
type Rules = {
  eligible: Set<Host>;
  /** By host index: the keys of the host's branch for each spread preference, followed by the host's own key. */
  paths: string[][];
};

type Group = MovableTasks & {
  requirements: TaskRequirements;
  rules: Rules;
  /** The number of the service's tasks under each key of `rules.paths`. */
  counts: Map<string, number>;
  /** For each level of a path, a lower bound of the eligible hosts' counts. It lets a search end early. */
  floors: number[];
  /** The number of movable tasks on each host that has any. */
  movable: Map<Host, number>;
};

/** Returns the moves that balance the nodes. It changes `infos` to the state after the moves. */
export function balance(
  view: ClusterView,
  infos: ReadonlyMap<NodeId, NodeInfo>,
  services: readonly MovableTasks[],
): Relocation[] {
  const all = [...infos.values()].map((info, index): Host => ({ info, index, groups: new Set() }));
  const groups = groupsOf(view, all, services);
  const hosts = all.toSorted(byLoad);
  for (const group of groups) spreadService(hosts, group);
  while (levelHosts(hosts));
  return groups.flatMap(relocationsOf);
}

function groupsOf(view: ClusterView, hosts: Host[], services: readonly MovableTasks[]): Group[] {
  const byId = new Map(hosts.map((host) => [host.info.node.id, host]));
  const cache = new Map<string, Rules>();
  return services.map(({ tasks, next }) => {
    const requirements = requirementsOf(next, view);
    const { Constraints, Platforms, Preferences = [] } = next.spec.Placement ?? {};
    const { plugins, isEncrypted } = requirements;
    const architecture = parseClusterReference(next.spec.ContainerSpec.Image)?.architecture;
    const key = JSON.stringify([
      Constraints,
      Platforms,
      architecture,
      Preferences,
      plugins,
      isEncrypted,
    ]);
    const descriptors = Preferences.map(({ Spread }) => Spread.SpreadDescriptor);
    const rules = cache.get(key) ?? rulesOf(hosts, requirements, descriptors);
    cache.set(key, rules);
    const floors = Array.from({ length: descriptors.length + 1 }, () => 0);
    const group: Group = {
      tasks,
      next,
      requirements,
      rules,
      floors,
      counts: new Map(),
      movable: new Map(),
    };
    for (const nodeId of new Set(view.tasksByService(next.serviceId).map((task) => task.nodeId))) {
      const host = byId.get(nodeId ?? "");
      if (host) addToPath(group, host, host.info.countByService.get(next.serviceId) ?? 0);
    }
    for (const host of tasks.flatMap(({ nodeId = "" }) => byId.get(nodeId) ?? [])) {
      add(group.movable, host, 1);
      host.groups.add(group);
    }
    return group;
  });
}

function rulesOf(hosts: Host[], requirements: TaskRequirements, descriptors: string[]): Rules {
  const isEligible = ({ info }: Host) =>
    STATIC_FILTERS.every((filter) => filter.check(requirements, info));
  const pathOf = ({ info: { node } }: Host) => {
    const values = descriptors.map((descriptor) => labelOf(node, descriptor) ?? "");
    return [...values.map((_value, level) => JSON.stringify(values.slice(0, level + 1))), node.id];
  };
  return { eligible: new Set(hosts.filter(isEligible)), paths: hosts.map(pathOf) };
}

/** Moves the service's tasks off their most crowded hosts for as long as that improves the service's own spread. */
function spreadService(hosts: Host[], group: Group): void {
  for (;;) {
    let source: Host | undefined;
    for (const host of group.movable.keys()) {
      if (!source || (compareSpread(group, host, source) || byLoad(host, source)) > 0)
        source = host;
    }
    if (!source || !tryMove(hosts, group, source, { mustSpread: true })) return;
  }
}

/** Offers every host's tasks to the other hosts, always from the fullest host. Returns true if a task moved. */
function levelHosts(hosts: Host[]): boolean {
  const untried: Group[][] = [];
  for (const { index, groups } of hosts) untried[index] = [...groups];
  let hasMoved = false;
  for (;;) {
    const source = hosts.findLast(({ index }) => untried[index]?.length);
    // The latest arrival is tried first, because sending a moved task elsewhere costs no additional move.
    const group = source && untried[source.index]?.at(-1);
    if (!source || !group) return hasMoved;
    if (group.movable.has(source) && tryMove(hosts, group, source, { mustSpread: false }))
      hasMoved = true;
    else untried[source.index]?.pop();
  }
}

function tryMove(
  hosts: Host[],
  group: Group,
  source: Host,
  { mustSpread }: { mustSpread: boolean },
): boolean {
  addToPath(group, source, -1);
  const target = bestHost(hosts, group, source);
  const isBetter = mustSpread ? compareSpread(group, target, source) < 0 : target !== source;
  addToPath(group, isBetter ? target : source, 1);
  if (!isBetter) return false;
  addToHost(hosts, group, source, -1);
  addToHost(hosts, group, target, 1);
  return true;
}

/** Returns the best host for a task that was taken out of the counts of `source`. A tie keeps it on `source`. */
function bestHost(hosts: readonly Host[], group: Group, source: Host): Host {
  const { rules, requirements, next, floors } = group;
  const failures = failureKey(next.serviceId, next.specVersion);
  const isAtFloor = (host: Host) =>
    floors.every((floor, level) => countAt(group, host, level) <= floor);
  const lowest = floors.map((_floor, level) => countAt(group, source, level));
  let best = { host: source, load: source.info.count - 1, isAtFloor: isAtFloor(source) };
  for (const host of rules.eligible.size <= FEW_NODES ? [...rules.eligible].sort(byLoad) : hosts) {
    const load = host.info.count;
    if (best.isAtFloor && load >= best.load) return best.host;
    if (host === source || !rules.eligible.has(host)) continue;
    for (let level = 0; level < lowest.length; level += 1) {
      lowest[level] = Math.min(lowest[level] ?? 0, countAt(group, host, level));
    }
    if ((compareSpread(group, host, best.host) || load - best.load) >= 0) continue;
    if ((host.info.failures.get(failures) ?? 0) >= FAILURES_MAX) continue;
    if (!failedFilter(requirements, host.info)) best = { host, load, isAtFloor: isAtFloor(host) };
  }
  group.floors = lowest;
  return best.host;
}

function countAt({ rules, counts }: Group, { index }: Host, level: number): number {
  return counts.get(rules.paths[index]?.[level] ?? "") ?? 0;
}

function compareSpread(group: Group, a: Host, b: Host): number {
  for (let level = 0; level < group.floors.length; level += 1) {
    const difference = countAt(group, a, level) - countAt(group, b, level);
    if (difference !== 0) return difference;
  }
  return 0;
}

function byLoad(a: Host, b: Host): number {
  return a.info.count - b.info.count || a.index - b.index;
}

function addToPath(group: Group, host: Host, amount: number): void {
  for (const key of group.rules.paths[host.index] ?? []) add(group.counts, key, amount);
}

/** Adds or removes one of the service's tasks, and keeps `hosts` sorted by load. */
function addToHost(hosts: Host[], group: Group, host: Host, amount: 1 | -1): void {
  const { info } = host;
  hosts.splice(positionOf(hosts, host), 1);
  info.count += amount;
  hosts.splice(positionOf(hosts, host), 0, host);
  add(info.countByService, group.next.serviceId, amount);
  for (const [kind, reserved] of group.requirements.reservations)
    add(info.free, kind, -amount * reserved);
  add(group.movable, host, amount);
  host.groups.add(group);
  group.floors = group.floors.map((floor, level) => Math.min(floor, countAt(group, host, level)));
}

function positionOf(hosts: readonly Host[], host: Host): number {
  let [low, high] = [0, hosts.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (byLoad(hosts[middle] ?? host, host) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

function add<Key>(counts: Map<Key, number>, key: Key, amount: number): void {
  const count = (counts.get(key) ?? 0) + amount;
  if (count === 0) counts.delete(key);
  else counts.set(key, count);
}

/** Pairs each host's surplus tasks with other hosts' new places, so that no task moves twice. */
function relocationsOf({ tasks, movable }: Group): Relocation[] {
  const places = new Map([...movable].map(([host, count]) => [host.info.node.id, count]));
  const leaving = tasks.filter(({ nodeId = "" }) => {
    if (!places.has(nodeId)) return true;
    add(places, nodeId, -1);
    return false;
  });
  const targetIds = [...places].flatMap(([id, count]) => Array.from({ length: count }, () => id));
  return leaving.map((task, index) => ({ task, targetId: targetIds[index] ?? "" }));
}
