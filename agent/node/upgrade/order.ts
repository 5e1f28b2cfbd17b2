/**
 * Decides the order in which hosts are upgraded.
 *
 * Workers go first, because a failed worker does the least harm. The first few are upgraded one at a time, and the rest
 * in batches if there are many. Managers follow one at a time, with the leader last, so that leadership moves only
 * once.
 */

export type Host = {
  id: string;
  name: string;
  role: "worker" | "manager";
  isLeader: boolean;
};

/** How many workers are upgraded one at a time before batches start. */
const SERIAL_WORKERS = 3;
/** The batch size is this fraction of all workers, up to BATCH_MAX. */
const BATCH_FRACTION = 0.1;
const BATCH_MAX = 10;

/** Splits the hosts into consecutive batches. The hosts of one batch are upgraded concurrently. */
export function groupsOf<T extends Host>(hosts: readonly T[]): T[][] {
  const byName = hosts.toSorted((a, b) => (a.name < b.name ? -1 : 1));
  const workers = byName.filter(({ role }) => role === "worker");
  const managers = byName.filter(({ role }) => role === "manager");
  const atOnce = Math.max(1, Math.min(BATCH_MAX, Math.floor(workers.length * BATCH_FRACTION)));
  const groups = workers.slice(0, SERIAL_WORKERS).map((host) => [host]);
  for (let from = SERIAL_WORKERS; from < workers.length; from += atOnce) {
    groups.push(workers.slice(from, from + atOnce));
  }
  const followers = managers.filter(({ isLeader }) => !isLeader);
  const leaders = managers.filter(({ isLeader }) => isLeader);
  return [...groups, ...[...followers, ...leaders].map((host) => [host])];
}

/**
 * Returns why manager `id` must not restart now, or undefined if it may. A restart is refused if another manager is
 * unreachable and the remaining ones would have no quorum. A cluster of one or two healthy managers may proceed,
 * although it rejects writes during the restart.
 */
export function quorumProblem(
  managers: readonly { id: string; name: string; isReachable: boolean }[],
  id: string,
): string | undefined {
  const others = managers.filter((manager) => manager.id !== id);
  const away = others.filter(({ isReachable }) => !isReachable).map((manager) => manager.name);
  if (away.length === 0) return undefined;
  if ((others.length - away.length) * 2 > managers.length) return undefined;
  return `manager ${away.join(", ")} is unreachable, so restarting this manager would lose quorum`;
}
