/** Schedules the checks of repositories. Their results are stored with the cluster, because operations are reaped. */
import {
  BACKUP_SCHEDULE_LABEL,
  CHECK_INTERVAL_LABEL,
  parseCheckInterval,
  repositoryOf,
} from "../objects/backup-labels.ts";
import type { RepositoryCheck } from "../objects/backup.ts";
import type { Cluster } from "../objects/cluster.ts";
import { CLOCK_SKEW_MS_MAX } from "../objects/job-schedule.ts";
import type { Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import type { Volume } from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import type { Draft, StoreAction } from "../store/action.ts";
import type { Plan, PlanInput } from "../store/plan.ts";

/** Each check reads one of this many parts of the data. */
export const CHECK_PARTS = 10;
const FAILURE_LENGTH_MAX = 600;
const DAY_MS = 86_400_000;
const DEFAULT_INTERVAL_MS = 7 * DAY_MS;

/** Returns a new operation that checks a repository. The users of `stack` may see it. */
export function checkOperation(id: string, repository: string, stack?: string): Draft<"operation"> {
  return {
    id,
    details: { kind: "repository-check", repository },
    title: `check repository ${repository}`,
    state: "running",
    message: "Starting",
    ...(stack === undefined ? {} : { stack }),
    locks: [`check/${repository}`],
    fenced: [],
  };
}

function setChecks({ id, version }: Cluster, repositoryChecks: RepositoryCheck[]): StoreAction {
  return { type: "update", table: "cluster", id, ifVersion: version, set: { repositoryChecks } };
}

export const checkOf = (view: ClusterView, repository: string) =>
  view.cluster()?.repositoryChecks?.find((it) => it.repository === repository);

/** Returns the actions that change the repository's record, or create it. */
function changeCheck(
  view: ClusterView,
  repository: string,
  nowMs: number,
  change: (check: RepositoryCheck) => RepositoryCheck,
): StoreAction[] {
  const cluster = view.cluster();
  if (!cluster || !hasDataIdentity(view)) return [];
  const check = checkOf(view, repository) ?? { repository, startedAtMs: nowMs, passes: 0 };
  const others = cluster.repositoryChecks?.filter((it) => it.repository !== repository) ?? [];
  return [setChecks(cluster, [...others, change(check)])];
}

/** Records a failure. The time of an earlier one stays, and so do the parts that remain to be read. */
export const failCheck = (
  view: ClusterView,
  repository: string,
  { atMs, message, partsLeft }: NonNullable<RepositoryCheck["failure"]>,
) =>
  changeCheck(view, repository, atMs, (check) => ({
    ...check,
    failure: {
      atMs,
      ...check.failure,
      message: message.slice(0, FAILURE_LENGTH_MAX),
      ...(partsLeft && { partsLeft }),
    },
  }));

/** Records that the next part has been read. */
export const passCheck = (view: ClusterView, repository: string, nowMs: number) =>
  changeCheck(view, repository, nowMs, ({ failure, ...check }) => {
    const partsLeft = (failure?.partsLeft ?? 1) - 1;
    const rest = failure && partsLeft > 0 && { failure: { ...failure, partsLeft } };
    return { ...check, passes: check.passes + 1, ...rest };
  });

const userIndexes = new WeakMap<readonly Volume[], Map<string, Volume[]>>();
const copiesByUser = (view: ClusterView) =>
  userIndexes.getOrInsertComputed(view.volumes(), (volumes) => {
    const index = new Map<string, Volume[]>();
    for (const copy of volumes)
      for (const { serviceName } of copy.users) index.getOrInsert(serviceName, []).push(copy);
    return index;
  });

/** Reports whether the service names the repository of others, but has not shown by a backup that it has the keys. */
export function isGuestIn(view: ClusterView, { spec }: Service, others = view.services()): boolean {
  const repository = repositoryOf(spec.Labels);
  const isOther = ({ spec: { Labels } }: Service) =>
    repositoryOf(Labels) === repository && Labels?.[STACK_LABEL] !== spec.Labels?.[STACK_LABEL];
  const isOwn = ({ lastBackup, repository: recorded = repository }: Volume) =>
    lastBackup && (lastBackup.repository ?? recorded) === repository;
  const isShared = view.cluster()?.backup?.repository === repository || others.some(isOther);
  return isShared && !copiesByUser(view).get(spec.Name)?.some(isOwn);
}

/** Starts the checks that are due, and keeps a record for each repository in use. */
export function planChecks({ view, nowMs }: PlanInput, cluster: Cluster): Plan {
  const plan: Plan = { actions: [], reasons: [] };
  const { backup, repositoryChecks: before = [] } = cluster;
  const sharers = Map.groupBy(view.services(), ({ spec }) => repositoryOf(spec.Labels));
  const users = view.services().flatMap((service) => {
    const { Labels = {} } = service.spec;
    const repository = repositoryOf(Labels);
    if (repository === undefined) return [];
    const checkIntervalMs = parseCheckInterval(Labels[CHECK_INTERVAL_LABEL]);
    const given = Labels[BACKUP_SCHEDULE_LABEL];
    const isGuest = given !== undefined && isGuestIn(view, service, sharers.get(repository));
    const schedule = isGuest ? undefined : given;
    return { repository, schedule, checkIntervalMs, stack: Labels[STACK_LABEL] };
  });
  const all = backup ? [...users, { ...backup, stack: undefined }] : users;
  const known = new Map(before.map((it) => [it.repository, it]));
  const after = [...Map.groupBy(all, (it) => it.repository)].map(([repository, uses]) => {
    const check = known.get(repository) ?? { repository, startedAtMs: nowMs, passes: 0 };
    if (check.startedAtMs > nowMs + CLOCK_SKEW_MS_MAX) return { ...check, startedAtMs: nowMs };
    const intervals = uses.map(({ schedule, checkIntervalMs = DEFAULT_INTERVAL_MS }) =>
      schedule !== undefined && checkIntervalMs > 0 ? checkIntervalMs : Infinity,
    );
    const intervalMs = Math.min(...intervals);
    if (intervalMs === Infinity) return check;
    // An outage of the storage should not leave its alert for a week.
    const waitMs = Math.min(intervalMs, check.failure ? DAY_MS : Infinity);
    const dueAtMs = check.startedAtMs + waitMs;
    const wakeAtMs = nowMs < dueAtMs ? dueAtMs : nowMs + waitMs;
    plan.wakeAtMs = Math.min(plan.wakeAtMs ?? wakeAtMs, wakeAtMs);
    if (nowMs < dueAtMs) return check;
    const [stack, ...others] = new Set(uses.map((it) => it.stack));
    const sum = repository
      .split("")
      .reduce((it, char) => (it * 31 + char.charCodeAt(0)) % 36 ** 8, 0);
    const hash = sum.toString(36);
    // Both the repository and the time are in the first 12 characters, to which the CLI abbreviates IDs.
    const id = `${hash.slice(-4)}${dueAtMs.toString(36)}${hash}${cluster.id}`.slice(0, 25);
    const object = checkOperation(id, repository, others.length === 0 ? stack : undefined);
    const isRunning = view
      .operations()
      .some(({ state, locks }) => state === "running" && locks[0] === object.locks[0]);
    if (!isRunning && !view.operation(id))
      plan.actions.push({ type: "create", table: "operation", object });
    return { ...check, startedAtMs: nowMs };
  });
  if (after.length !== before.length || after.some((it) => it !== known.get(it.repository)))
    plan.actions.push(setChecks(cluster, after));
  return plan;
}
