/** Keeps a database from going back and forth between its volume and the one that a job has copied it to. */
import { refuseLeftSource } from "../../../core/placement/left-sources.ts";
import { refusal } from "../../../core/errors.ts";
import {
  databaseSourcesOf,
  dataSourcesOf,
  otherDataPath,
} from "../../../core/objects/data-paths.ts";
import { writableMountsOf } from "../../../core/objects/local-data.ts";
import { endpointsOf, hostNamesOf, mentionsOf } from "../../../core/objects/named-hosts.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { ARRIVAL_MS, STACK_LABEL } from "../../../core/objects/stack.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { isStateful, START_ON_LABEL } from "../../../core/objects/stateful.ts";
import { hasServed, hasStarted, isTaskDead, type Task } from "../../../core/objects/task.ts";
import {
  accessHint,
  copiesOf,
  isActive,
  isDatabase,
  reaches,
  findFormerCopy,
  findJobCopies,
  mountedBy,
  pastWritersOf,
  repeatedCopyText,
  runsOnce,
  servicesOfStack,
  specOf,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { leftSourceOf, copiesIn, excludedHomeOf } from "../../../core/placement/copy-waits.ts";
import { directoryJobsOf } from "../../../core/placement/directory-jobs.ts";
import { findLeftoverJob } from "../../../core/placement/leftover-jobs.ts";
import { compareTasks } from "../../../core/placement/slot.ts";
import { awaitedOf, isPlaced } from "../../../core/placement/start-order.ts";
import { bornAtMsOf, type Volume, type VolumeUser } from "../../../core/objects/volume.ts";
import { unlessCopied } from "./hidden-data.ts";
import { hasCompleted, hasSucceeded, lastRun } from "../../../core/placement/service-status.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { volumesOf } from "../../../core/volumes/task-volumes.ts";
import type { Draft } from "./plan-draft.ts";

/** Without `via`, the job may load a dump, or only prepare an empty volume. */
type Copy = {
  job: string;
  source: string;
  target: string;
  service: string;
  via: "mount" | "network" | undefined;
};

const pathOf = ({ TaskTemplate }: ServiceSpec, storage: string) =>
  writableMountsOf(TaskTemplate).find(({ source }) => source === storage)?.target;

/** Returns the storage that a stateful service gains in `after`, and that a job fills while another is given up. */
function copiesBetween(before: readonly ServiceSpec[], after: readonly ServiceSpec[]): Copy[] {
  const stack = after[0]?.Labels?.[STACK_LABEL];
  const had = before
    .filter((it) => isStateful(it) && it.Labels?.[STACK_LABEL] === stack)
    .flatMap(writtenBy);
  const has = after.filter(isStateful).flatMap(writtenBy);
  const left = had.filter((it) => !has.includes(it));
  const jobs = left.length > 0 ? after.filter(runsOnce) : [];
  const filled = jobs.flatMap(writtenBy);
  return jobs.flatMap((job) =>
    after.filter(isStateful).flatMap((spec) => {
      const mounted = left.find((it) => reaches(mountedBy(job), it));
      const former = before.filter(({ Name }) => Name === spec.Name).flatMap(writtenBy);
      const source = mounted ?? former.find((it) => left.includes(it));
      if (source === undefined) return [];
      // A job that depends on the service gets its new version.
      const isLater = dependenciesOf(job.Labels).some((it) => it.serviceName === spec.Name);
      const isReading = !isLater && mentionsOf(job, spec).length > 0;
      const via = mounted ? "mount" : isReading ? "network" : undefined;
      const gained = writtenBy(spec).filter((it) => !had.includes(it));
      const direct = gained.filter((it) => reaches(via ? filled : writtenBy(job), it));
      // An image may load a dump from one new volume into another by itself.
      const isData = (it: string) =>
        databaseSourcesOf(spec.TaskTemplate).includes(it) ||
        before.some(
          (old) => pathOf(old, source) !== undefined && pathOf(old, source) === pathOf(spec, it),
        );
      return (
        via && direct.length > 0 ? gained.filter((it) => direct.includes(it) || isData(it)) : direct
      ).map((target): Copy => ({ job: job.Name, source, target, service: spec.Name, via }));
    }),
  );
}

const specsOf = (view: ClusterView, stack: string) =>
  servicesOfStack(view, stack).map(({ spec }) => spec);

const GO_ON = `To continue on it as it is, deploy without that job, and confirm that with the label ${START_ON_LABEL} if the task is rejected`;
const lacksText = (source: string, job: string) =>
  `of an earlier attempt, which lacks what has since been written to ${source} unless job ${job} replaces its files`;

/**
 * A job that skips its work if the target is filled would succeed, and the service would lack all writes since.
 * @throws {ClusterError} if a job is to fill storage that an earlier deployment has filled for the service.
 */
export function refuseOldTarget({ deployment, stack, warnings }: Draft, before: ClusterView): void {
  if (deployment.repeats !== undefined || !hasDataIdentity(before)) return;
  const copies = copiesBetween(specsOf(before, stack), deployment.model.services);
  const { revisions = [] } = before.stackByName(stack) ?? {};
  const { services } = deployment.model;
  const relaysOf = (job: string) =>
    services
      .flatMap((it) => (it.Name === job ? writtenBy(it) : []))
      .filter((name) => !specsOf(before, stack).filter(isActive).flatMap(writtenBy).includes(name))
      .filter((name) => services.some((it) => it.Name !== job && mountedBy(it).includes(name)));
  const outdated = new Map<string, { copy: Volume } & Pick<Copy, "job" | "source" | "service">>();
  for (const { job, source, target, service, via } of copies.filter((it) => it.via)) {
    if (via === "network")
      warnings.push(
        `service ${service} takes writes while job ${job} reads from it, so ${target} may lack the latest ones: stop its clients first`,
      );
    if (target.startsWith("/") && pastWritersOf(before, target).includes(service))
      throw refusal(
        `service ${service} would start on the host directory ${target} ${lacksText(source, job)}: choose another directory. ${GO_ON}`,
      );
    // An attempt may have failed between the job and the service's start.
    const wasMeant = revisions.some(({ model }) =>
      model.services.some((it) => it.Name === service && writtenBy(it).includes(target)),
    );
    const usedOf = (name: string, isMeant: (serviceName: string) => boolean) =>
      copiesOf(before, name).find(({ users }) =>
        users.some((it) => isMeant(it.serviceName) && !it.isReader),
      ) ?? [];
    const old = [
      usedOf(target, (it) => wasMeant || [service, job].includes(it)),
      // So may the job that writes a dump for the next one.
      ...(wasMeant ? relaysOf(job) : []).map((name) => usedOf(name, (it) => it === job)),
    ].flat();
    for (const copy of old) outdated.set(copy.id, { copy, job, source, service });
  }
  const [first] = outdated.values();
  if (!first) return;
  const all = [...outdated.values()].map(({ copy }) => copy);
  const later = all.find(({ users }) => users.some((it) => it.unmountedBy === "restore"));
  if (later)
    throw refusal(
      `job ${first.job} could overwrite volume ${later.name}, which has writes from after the restored cluster state: deploy without that job. To go back to the data in ${first.source}, copy it to a volume with another name`,
    );
  const names = all.map(({ name }) => name).join(" and ");
  const removals = all
    .map((it) => `shoal volume rm ${it.name} --node ${it.hostname} --force`)
    .join("; ");
  const mayHaveMoved = services.some(
    (it) => it.Name === first.job && reaches(writtenBy(it), first.source),
  );
  const caveat = mayHaveMoved ? ", and the job has moved no files there" : "";
  throw refusal(
    `service ${first.service} would start on volume ${names} ${lacksText(first.source, first.job)}: give each another name. If one has no writes of its own that you need${caveat}, you can delete it instead (${removals}). ${GO_ON}`,
  );
}

/**
 * A job that stays in the file after an upgrade runs again with each new image, and would copy the former data again.
 * @throws {ClusterError} if the plan runs such a job on storage that its service has used since.
 */
export function refuseRepeatedCopy(
  { deployment, scratch, stack }: Draft,
  before: ClusterView,
): void {
  if (deployment.repeats !== undefined) return;
  const runOf = (view: ClusterView, { Name }: ServiceSpec) =>
    view.serviceByName(Name)?.jobStatus?.iteration;
  const { services } = deployment.model;
  const former = services.flatMap((job) => {
    const found = findFormerCopy(before, job, services) ?? findLeftoverJob(before, job, services);
    return found ? { ...found, job } : [];
  });
  const copy = [...findJobCopies(before, stack, services), ...former].find(
    ({ job, state }) => state !== "new" && runOf(scratch.view, job) !== runOf(before, job),
  );
  if (copy)
    throw refusal(
      `job ${copy.job.Name} would run again, and ${repeatedCopyText(copy)}: if ${copy.target} has the latest data, remove the job from the file${accessHint(copy.job, copy.source)}; otherwise copy to another volume or directory`,
    );
}

/** The old task keeps its data while its update waits for a job, so that job cannot have the data's next server. */
function refuseAwaitedHeir(view: ClusterView, service: Service): void {
  const { spec } = service;
  const held = view
    .tasksByService(isStateful(spec) ? service.id : "")
    .filter(({ status }) => status.state === "running")
    .flatMap((it) => writtenBy(specOf(spec, it)))
    .filter((it) => !writtenBy(spec).includes(it));
  for (const job of held[0] ? awaitedOf(view, service) : []) {
    if (!runsOnce(job.spec) || hasCompleted(job, view)) continue;
    // Such a job stops the old task.
    if (
      copiesIn(view, spec.Labels?.[STACK_LABEL] ?? "").some((it) => it.service.Name === spec.Name)
    )
      return;
    for (const heir of awaitedOf(view, job)) {
      const name = isActive(heir.spec) && writtenBy(heir.spec).find((it) => held.includes(it));
      if (name && heir.lastConverged === "none")
        throw refusal(
          `service ${spec.Name} would keep ${name} until job ${job.spec.Name} has completed, but that awaits ${heir.spec.Name}, which needs ${name}: deploy ${spec.Name} with 0 replicas first`,
        );
    }
  }
}

/** @throws {ClusterError} if a service would be stopped for a job that could never run. */
export function refuseStuckUpgrade({ deployment, scratch: { view }, stack }: Draft): void {
  if (deployment.repeats !== undefined) return;
  for (const copy of copiesIn(view, stack)) {
    const job = copy.state === "new" ? view.serviceByName(copy.job.Name) : undefined;
    if (!job || hasCompleted(job, view)) continue;
    const [left, excluded] = [leftSourceOf(view, copy), excludedHomeOf(view, copy)];
    if (left) throw refusal(`${left.text}: ${left.fix}`);
    // The old version keeps running while the job's own constraints are in the way.
    if (excluded?.isOfService) throw refusal(`${excluded.text}: ${excluded.fix}`);
  }
  for (const service of servicesOfStack(view, stack)) refuseAwaitedHeir(view, service);
  for (const service of servicesOfStack(view, stack))
    for (const job of directoryJobsOf(view, service)) {
      const client = awaitedOf(view, job)
        .filter((it) => it.id !== job.id && runsOnce(it.spec) && !hasCompleted(it, view))
        .find(({ spec }) => mentionsOf(spec, service.spec).length > 0);
      if (client)
        throw refusal(
          `service ${service.spec.Name} gets another data directory, which job ${job.spec.Name} may fill, but that awaits job ${client.spec.Name}, which connects to the service: to read the former data, run ${client.spec.Name} in an earlier deployment. If it is meant for the new version, let it depend on the service`,
        );
    }
}

/** @throws {ClusterError} if a file takes a database back to the storage from which it has been copied. */
export function refuseReturnToSource(
  { deployment, scratch, retiring }: Draft,
  before: ClusterView,
): void {
  const remaining = () =>
    scratch.view.services().flatMap(({ id, spec }) => (retiring.includes(id) ? [] : spec));
  for (const spec of deployment.repeats === undefined ? deployment.model.services : [])
    refuseLeftSource(before, spec, remaining);
}

/** Warns of each stateful service that returns to an older volume than its last, or comes back with a new one. */
export function warnOfOlderVolumes({ deployment, warnings }: Draft, before: ClusterView): void {
  const { services } = deployment.model;
  const mounted = new Set(services.filter((it) => !isJob(it)).flatMap(writtenBy));
  const unmounted = before.volumes().filter((it) => !it.stale && !mounted.has(it.name));
  for (const spec of deployment.repeats === undefined ? services.filter(isStateful) : []) {
    const present = before.serviceByName(spec.Name)?.spec;
    const isUsed = ({ users }: Volume) =>
      users.some((it) => it.serviceName === spec.Name && !it.isReader);
    const older = writtenBy(spec)
      .filter((it) => !present || !writtenBy(present).includes(it))
      .flatMap((it) => before.volumesByName(it))
      .find(isUsed);
    // Volumes that were created together are not versions of one another.
    const newer =
      older &&
      unmounted.find((it) => isUsed(it) && bornAtMsOf(it) > bornAtMsOf(older) + ARRIVAL_MS);
    if (newer)
      warnings.push(
        `service ${spec.Name} returns to volume ${older.name}, which lacks what it has written to the newer volume ${newer.name}`,
      );
    const isLast = (it: VolumeUser) => it.serviceName === spec.Name && !it.isReader && !it.hasLeft;
    const isNew = (name: string) => !name.startsWith("/") && !before.volumesByName(name)[0];
    // The plan of a service that exists names each mount that it loses.
    const left =
      !present && writtenBy(spec).some(isNew) && unmounted.findLast((it) => it.users.some(isLast));
    if (left)
      warnings.push(
        `service ${spec.Name} starts without its former data in volume ${left.name}${unlessCopied(left.name, services)}: the volume is kept on its node`,
      );
  }
}

const UNREADY_RUN_MS_MIN = 10_000;

/** A host port and a slot's name lead to a stateful task before it is healthy. */
function isReachedUnready(view: ClusterView, task: Task): boolean {
  const { spec } = view.service(task.serviceId) ?? {};
  if (!spec || !isStateful(spec) || !hasStarted(task)) return false;
  if ((task.status.ranMs ?? Infinity) < UNREADY_RUN_MS_MIN) return false;
  const slots = hostNamesOf(spec).map((name) => `${name}-${task.slot}`);
  return (
    (spec.EndpointSpec?.Ports ?? []).some((it) => it.PublishMode === "host") ||
    servicesOfStack(view, spec.Labels?.[STACK_LABEL] ?? "").some(
      (it) =>
        it.id !== task.serviceId && endpointsOf(it.spec).some(({ host }) => slots.includes(host)),
    )
  );
}

/** A node that is silent may have started the task, which can have clients without the managers. */
export const mayHaveServed = (view: ClusterView, task: Task) =>
  hasServed(task) ||
  isReachedUnready(view, task) ||
  (isPlaced(task) &&
    !isTaskDead(task.status.state) &&
    task.desiredState === "running" &&
    view.node(task.nodeId ?? "")?.status.state !== "ready");

/** Returns each slot's latest task that may have had clients. A user may have gone back from an earlier one's data. */
export function lastServed(view: ClusterView, serviceId: string): Task[] {
  const served = view.tasksByService(serviceId).filter((it) => mayHaveServed(view, it));
  return [...new Map(served.sort(compareTasks).map((it) => [it.slot || it.nodeId, it])).values()];
}

/** Finds a service that serves on a copy of its data, which then has later writes than what a rollback returns to. */
export function findServedCopy(
  view: ClusterView,
  failed: readonly ServiceSpec[],
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const copy = copiesBetween([...after.values()], failed).find(({ service, target }) =>
    lastServed(view, view.serviceByName(service)?.id ?? "").some((task) =>
      volumesOf(task).some((it) => it.name === target && it.isWritable),
    ),
  );
  return (
    copy &&
    `service ${copy.service} already runs on volume ${copy.target}, and would go back to its older data in ${copy.source}`
  );
}

/** Finds a job that may have moved or converted the files to which a rollback would return a database. */
export function findChangedSource(
  view: ClusterView,
  failed: readonly ServiceSpec[],
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const restored = [...after.values()];
  for (const job of failed.filter(runsOnce)) {
    const service = view.serviceByName(job.Name);
    const run = service ? lastRun(service, view.tasksByService(service.id)) : [];
    const given = copiesBetween(restored, failed).filter((it) => it.job === job.Name);
    // Within one volume, the job cannot mount the former files read-only, so only its success counts.
    const converted = failed.filter(isStateful).flatMap(({ Name, TaskTemplate: spec }) => {
      const former = after.get(Name)?.TaskTemplate;
      if (!former || (service && !hasSucceeded(service, view))) return [];
      if (otherDataPath({ spec: former }, { spec })) return dataSourcesOf({ spec: former });
      // A job that comes with a database's new image may have converted its files in place.
      const isUpgrade =
        !after.has(job.Name) && former.ContainerSpec.Image !== spec.ContainerSpec.Image;
      return isUpgrade ? databaseSourcesOf(former) : [];
    });
    // A failed job may have moved the files, and the node recognizes only those of some servers.
    const unguarded = failed
      .filter((it) => isDatabase(it) && !isStateful(it))
      .flatMap(({ Name, TaskTemplate: spec }) => {
        const former = after.get(Name)?.TaskTemplate;
        return former && otherDataPath({ spec: former }, { spec })
          ? dataSourcesOf({ spec: former })
          : [];
      });
    const source = [...given.map((it) => it.source), ...converted, ...unguarded].find((it) =>
      reaches(writtenBy(job), it),
    );
    // The tasks of a job that has been removed no longer show whether it has run.
    if (source !== undefined && (!service || run.some(hasStarted)))
      return `job ${job.Name} may have moved or changed the former data in ${source}: check that before you roll back`;
  }
  return undefined;
}
