/**
 * Reduces the old and new desired firewall states to the entries that differ. This avoids rendering every service's
 * rules when one task changes. Most rules depend on a single entry, so comparing the reduced states yields the same
 * commands as comparing the full states.
 */
import type { FilterPlan } from "./plan.ts";
import { differenceOf } from "./lists.ts";

export type ListName = "localAddresses" | "selfLoops" | "publishedTasks" | "virtualIps" | "ports";
type Entry<Name extends ListName> = FilterPlan[Name][number];

/**
 * Returns copies of the old and new desired state, with the unchanged task and service entries removed. Networks, peers
 * and node addresses are kept in full.
 */
export function changedParts(
  before: FilterPlan,
  after: FilterPlan,
): { before: FilterPlan; after: FilterPlan } {
  // The balancing mode affects the rules of every entry.
  if (before.balance !== after.balance) return { before, after };
  const left = { ...before };
  const right = { ...after };
  const reduce = <Name extends ListName>(
    name: Name,
    key: (entry: Entry<Name>) => string,
    isSame: (a: Entry<Name>, b: Entry<Name>) => boolean,
  ) => {
    const [old, current] = differing<Entry<Name>>(before[name], after[name], key, isSame);
    Object.assign(left, { [name]: old });
    Object.assign(right, { [name]: current });
  };
  const isEqual = () => true;
  reduce("localAddresses", (address) => address, isEqual);
  reduce("selfLoops", (loop) => `${loop.node} ${loop.task}`, isEqual);
  reduce("publishedTasks", (task) => `${task.address} ${task.protocol} ${task.port}`, isEqual);
  reduce("virtualIps", (vip) => vip.address, isSameVirtualIp);
  reduce("ports", (port) => `${port.protocol} ${port.publishedPort}`, isSamePort);
  return { before: left, after: right };
}

function differing<Item>(
  before: readonly Item[],
  after: readonly Item[],
  key: (entry: Item) => string,
  isSame: (a: Item, b: Item) => boolean,
): [Item[], Item[]] {
  const [old, current] = differenceOf(before, after, (a, b) => key(a) === key(b) && isSame(a, b));
  const oldByKey = new Map(old.map((entry) => [key(entry), entry]));
  const same = new Set<string>();
  const changed = current.filter((entry) => {
    const previous = oldByKey.get(key(entry));
    if (previous === undefined || !isSame(previous, entry)) return true;
    same.add(key(entry));
    return false;
  });
  return [old.filter((entry) => !same.has(key(entry))), changed];
}

function isSameList(a: string[], b: string[]): boolean {
  return a === b || (a.length === b.length && a.every((item, index) => item === b[index]));
}

function isSameVirtualIp(a: Entry<"virtualIps">, b: Entry<"virtualIps">): boolean {
  return (
    a.serviceId === b.serviceId &&
    a.bridge === b.bridge &&
    a.hasAffinity === b.hasAffinity &&
    isSameList(a.targets, b.targets) &&
    isSameList(a.unready, b.unready)
  );
}

function isSamePort(a: Entry<"ports">, b: Entry<"ports">): boolean {
  return (
    a.serviceId === b.serviceId &&
    a.targetPort === b.targetPort &&
    a.hasAffinity === b.hasAffinity &&
    a.isSnat === b.isSnat &&
    isSameList(a.targets, b.targets) &&
    isSameList(a.unready, b.unready)
  );
}

/**
 * Returns a copy of `plan` that records only whether each service has target tasks, not which tasks. If two such copies
 * are equal, the iptables chains that dispatch to services need no change.
 */
export function membershipOf(plan: FilterPlan): object {
  const member = <Item extends { targets: string[]; unready: string[] }>(item: Item) => ({
    ...item,
    targets: item.targets.length > 0,
    unready: false,
  });
  return { ...plan, virtualIps: plan.virtualIps.map(member), ports: plan.ports.map(member) };
}
