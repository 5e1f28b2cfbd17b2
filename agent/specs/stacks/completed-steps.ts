/**
 * Keeps a version of a step that has completed from running again on kept data, whatever brings it back or changes
 * around it. Only a job can exist without running, so such a step becomes one. See reruns.ts for the other causes.
 */
import { refusal } from "../../../core/errors.ts";
import {
  isRepeatable,
  onlyBuilds,
  onlyBuildsFiles,
  onlyPrepares,
} from "../../../core/objects/job-commands.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import { imageVolumePaths, plainPath } from "../../../core/objects/local-data.ts";
import { parseClusterReference } from "../../../core/objects/image.ts";
import { bundleOf } from "../../../core/objects/project-files.ts";
import {
  completionsOf,
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import {
  isGood,
  STACK_LABEL,
  type Stack,
  type StackRevision,
} from "../../../core/objects/stack.ts";
import { DEPENDS_ON_LABEL, dependenciesOf } from "../../../core/objects/start-order.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { hasStarted } from "../../../core/objects/task.ts";
import { findMove, networkCopyOf } from "../../../core/placement/conversions.ts";
import {
  copiesOf,
  feeds,
  findJobCopies,
  isActive,
  type JobCopy,
  mountedBy,
  pastWritersOf,
  reaches,
  runsOnce,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import { names } from "../../../core/placement/cut-overs.ts";
import { mayFinish } from "../../../core/placement/may-restart.ts";
import { hasSucceeded, lastRun } from "../../../core/placement/service-status.ts";
import { isOutdated, isSameTemplate } from "../../../core/placement/task-dirty.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { judgeService } from "../service-verdict.ts";
import { mountsOf, withMounts } from "./mounts.ts";
import type { StackDeployment } from "./plan-draft.ts";
import { recordRemoval, refuseHalfReturn, returningVersionsOf } from "./removed-stacks.ts";
import { createDataReach, sparedText } from "./reruns.ts";

const STEPS_MAX = 200;

const isStep = (spec: ServiceSpec) =>
  isJob(spec) ? !isScheduled(spec) : mayFinish(spec.TaskTemplate);
const countOf = (spec: ServiceSpec) => completionsOf(spec)?.totalCount ?? replicasOf(spec) ?? 1;

/** A job gets no volumes for those that its image declares. */
function withoutImageVolumes(spec: ServiceSpec): ServiceSpec {
  const paths = imageVolumePaths(spec.TaskTemplate);
  const own = mountsOf(spec).filter(({ Target }) => !paths.includes(String(Target)));
  return paths.length > 0 ? withMounts(spec, own) : spec;
}

/** Names a version of a step by what decides its work. The digest is the same for a job and a service, in any stack. */
function versionOf(view: ClusterView, spec: ServiceSpec, pinned: string | undefined): string {
  const { Image, Command, Args, Env, Secrets, Configs } = spec.TaskTemplate.ContainerSpec;
  const prefix = `${spec.Labels?.[STACK_LABEL]}_`;
  const ownName = (name: unknown) =>
    String(name).replace(new RegExp(`^${RegExp.escape(prefix)}`), "_");
  // A bundle's first layer has the owners and modes, which differ between checkouts.
  const contentOf = (reference: string) =>
    view.image(parseClusterReference(reference)?.id ?? "")?.layers.slice(1) ?? reference;
  const mounts = mountsOf(withoutImageVolumes(spec)).map((mount) => {
    const [bundle, { Type, Source, Target = "", VolumeOptions }] = [bundleOf(mount), mount];
    const source = Type === "image" && bundle ? "" : ownName(plainPath(Source ?? ""));
    return JSON.stringify([
      source,
      plainPath(Target),
      VolumeOptions?.Subpath,
      bundle && contentOf(bundle),
    ]);
  });
  const files = [Secrets?.map((it) => it["SecretName"]), Configs?.map((it) => it["ConfigName"])];
  const sets = [Env, mounts, ...files.map((it) => it?.map(ownName))].map(
    (it) => it?.toSorted() ?? [],
  );
  // A stored image's ID depends on its stack, and on the time of its build.
  const stored = view.image(parseClusterReference(pinned ?? Image)?.id ?? "");
  const image = stored?.workDigest ?? stored?.config.digest ?? pinned ?? Image;
  const work = JSON.stringify([image, Command ?? [], Args ?? [], countOf(spec), sets]);
  return `${spec.Name}:${new Bun.CryptoHasher("sha256").update(work).digest("hex").slice(0, 16)}`;
}

/** Reports whether a task of the service's present version has started. */
function hasBegun(view: ClusterView, service: Service): boolean {
  const all = view.tasksByService(service.id);
  const tasks = isJob(service.spec) ? lastRun(service, all) : all;
  return tasks.some((it) => hasStarted(it) && !isOutdated(service, it));
}

/** Brings the record of the `current` revision up to date. */
export function completedStepsOf(
  view: ClusterView,
  current: StackRevision | undefined,
): Pick<StackRevision, "completedSteps"> {
  const steps = new Set(current?.completedSteps);
  for (const spec of current && hasDataIdentity(view) ? current.model.services : []) {
    const live = view.serviceByName(spec.Name);
    if (!live || (!isStep(spec) && steps.size === 0) || !hasBegun(view, live)) continue;
    const version = versionOf(view, spec, current?.images[spec.Name]);
    // A service that has been made to keep running is no step any more.
    if (!isStep(spec)) {
      if (!isStep(live.spec)) steps.delete(version);
      continue;
    }
    const isDone = isJob(live.spec)
      ? hasSucceeded(live, view)
      : judgeService(view, live).state === "completed";
    // After an update by hand, the service runs another version.
    if (steps.has(version) && versionOf(view, live.spec, undefined) !== version) continue;
    // Adding it again keeps it among the latest.
    steps.delete(version);
    if (isDone) steps.add(version);
  }
  const isEmpty = steps.size === 0 && !current?.completedSteps;
  return isEmpty ? {} : { completedSteps: [...steps].slice(-STEPS_MAX) };
}

/** Returns the action that lets the record outlast a stack that is being removed, as its data does. */
export function keepCompletedSteps(view: ClusterView, stack: Stack): StoreAction[] {
  const current = stack.revisions.at(-1);
  return current
    ? recordRemoval(view, stack.spec.Name, { ...current, ...completedStepsOf(view, current) })
    : [];
}

function asSparedJob(spec: ServiceSpec): ServiceSpec {
  if (isJob(spec)) return spec;
  const { UpdateConfig: _update, RollbackConfig: _rollback, ...rest } = withoutImageVolumes(spec);
  const labels = Object.entries(spec.Labels ?? {}).filter(
    ([key]) => !key.startsWith("shoal.") || key === DEPENDS_ON_LABEL,
  );
  const count = countOf(spec);
  const Mode = spec.Mode.Global
    ? { GlobalJob: {} }
    : { ReplicatedJob: { MaxConcurrent: count, TotalCompletions: count } };
  return { ...rest, Labels: Object.fromEntries(labels), Mode };
}

/** Returns the deployment with its `spared` steps. */
export function withCompletedSteps(
  view: ClusterView,
  deployment: StackDeployment,
): StackDeployment {
  const { model, images, name } = deployment;
  const stack = view.stackByName(name);
  const { completedSteps = [] } = completedStepsOf(view, stack?.revisions.at(-1));
  const returning = returningVersionsOf(view, deployment, completedSteps, (spec) =>
    versionOf(view, spec, images.get(spec.Name)),
  );
  const steps = new Set([...returning.keys(), ...completedSteps]);
  if (steps.size === 0) return deployment;
  const isDone = (spec: ServiceSpec) => steps.has(versionOf(view, spec, images.get(spec.Name)));
  const formerOf = ({ Name }: ServiceSpec) =>
    stack?.revisions.at(-1)?.model.services.find((it) => it.Name === Name);
  const isLeftAlone = (spec: ServiceSpec, { spec: live }: Service, former = live) =>
    !isJob(spec) &&
    !isJob(live) &&
    replicasOf(live) !== 0 &&
    versionOf(view, live, undefined) === versionOf(view, spec, images.get(spec.Name)) &&
    isSameTemplate(
      withoutImageVolumes(former).TaskTemplate,
      withoutImageVolumes(spec).TaskTemplate,
    );
  const mounted = new Set(view.services().flatMap(({ spec }) => mountedBy(spec)));
  const served = new Set(
    view.services().flatMap(({ spec }) => (isJob(spec) ? [] : writtenBy(spec))),
  );
  const isNewTo = ({ Name }: ServiceSpec, storage: string) =>
    !mounted.has(storage) &&
    !pastWritersOf(view, storage).includes(Name) &&
    !copiesOf(view, storage).some(({ users }) => users.some((it) => it.serviceName === Name));
  const getsOutput = (job: ServiceSpec, other: ServiceSpec) =>
    runsOnce(other)
      ? !isDone(other) && feeds(job, other, model.services)
      : mountedBy(other).some((it) => reaches(writtenBy(job), it) && isNewTo(other, it));
  const givesInput = (job: ServiceSpec, other: ServiceSpec) =>
    runsOnce(other) &&
    !isDone(other) &&
    dependenciesOf(job.Labels).some(({ serviceName }) => serviceName === other.Name) &&
    writtenBy(other).some((it) => reaches(mountedBy(job), it));
  // Sparing a part of a copy could leave its target outdated. The guards of copies decide about those.
  const isOfCopy = (job: ServiceSpec) => {
    const specs = model.services.map((it) => (it.Name === job.Name ? job : it));
    const isLinked = (it: ServiceSpec) =>
      it !== job &&
      (getsOutput(job, it) ||
        givesInput(job, it) ||
        (runsOnce(it) && feeds(job, it, specs) && networkCopyOf(view, it, specs) !== undefined));
    const isAwaited = (it: JobCopy) =>
      it.job === job && (it.state !== "used" || !served.has(it.target));
    if (findJobCopies(view, name, specs).some(isAwaited)) return true;
    const copy = networkCopyOf(view, job, specs);
    if (!copy) return specs.some(isLinked);
    const isSteady = (it: ServiceSpec) => {
      const { spec: live } = view.serviceByName(it.Name) ?? {};
      const usesOf = (client: ServiceSpec | undefined) =>
        [copy.source, copy.service].map((to) => client && names(client, to)).join();
      if (isJob(it) || !usesOf(it).includes("true")) return true;
      return live !== undefined && isActive(live) && isActive(it) && usesOf(live) === usesOf(it);
    };
    // A run can only do harm once clients have moved. A script may also be no copy, unless they are about to.
    const isOver =
      pastWritersOf(view, copy.storage).length > 0 &&
      (findMove(view, name, copy) !== undefined || (copy.isGuess && specs.every(isSteady)));
    return !isOver || specs.some(isLinked);
  };
  /** Its readers go with it, and find nothing unless it runs. A stateful one takes its files along, or waits. */
  const leavesOutput = ({ TaskTemplate: { Placement } }: ServiceSpec, storage: string) => {
    const nodes = copiesOf(view, storage).flatMap(({ nodeId }) => view.node(nodeId) ?? []);
    const readers = model.services.filter((it) => !isJob(it) && mountedBy(it).includes(storage));
    return (
      nodes.length > 0 &&
      readers.length > 0 &&
      !nodes.some((it) => matchesConstraints(Placement?.Constraints ?? [], it)) &&
      !readers.some(isStateful)
    );
  };
  const { ownerOf, hasNewDatabase } = createDataReach(deployment, view);
  const endangeredBy = (spec: ServiceSpec, job: ServiceSpec) => {
    const { TaskTemplate, EndpointSpec, Name } = spec;
    if (isOfCopy(job)) return undefined;
    // The managers do not see that a volume has been emptied, so whatever is known to be harmless runs.
    const found = returning.get(versionOf(view, spec, images.get(Name)));
    if (found) {
      if (isRepeatable(TaskTemplate) || EndpointSpec?.Ports?.[0]) return undefined;
      refuseHalfReturn(spec, found);
      return found.owner;
    }
    const makesFiles =
      onlyBuilds(TaskTemplate) || writtenBy(job).some((it) => leavesOutput(job, it));
    const isNeeded =
      onlyBuildsFiles(TaskTemplate) ||
      (makesFiles && ownerOf(withMounts(job, [])) === undefined) ||
      (!view.serviceByName(Name) && hasNewDatabase(job));
    return isNeeded ? undefined : ownerOf(spec);
  };
  /** A version that has been restarted in a good revision is meant to run again. */
  const wasWorker = (spec: ServiceSpec) =>
    stack?.revisions.filter(isGood).some(({ model: { services }, images: pinned }) => {
      const former = services.find((it) => it.Name === spec.Name && !isJob(it) && !isStep(it));
      return (
        former &&
        versionOf(view, former, pinned[spec.Name]) === versionOf(view, spec, images.get(spec.Name))
      );
    });
  const spared = new Map<string, { text: string; isLatest: boolean }>();
  const services = model.services.map((spec) => {
    // Unlike a project, a stack file restarts a service by default.
    const live = view.serviceByName(spec.Name);
    const hasDefault =
      !isJob(spec) && !spec.TaskTemplate.RestartPolicy && (!live || isStep(live.spec));
    if (!(isStep(spec) || hasDefault) || !isDone(spec) || onlyPrepares(spec.TaskTemplate))
      return spec;
    if (!isStep(spec) && wasWorker(spec)) return spec;
    if (live && (live.isHeld ?? isLeftAlone(spec, live, formerOf(spec)))) return spec;
    const job = asSparedJob(spec);
    const owner = endangeredBy(spec, job);
    if (owner === undefined) return spec;
    const latest = [...steps].findLast((it) => it.startsWith(`${spec.Name}:`));
    const isLatest = latest === versionOf(view, spec, images.get(spec.Name));
    const since = isLatest ? "" : ". Another version has run since, whose results stay";
    spared.set(spec.Name, { text: sparedText(spec, owner) + since, isLatest });
    return job;
  });
  return {
    ...deployment,
    model: { ...model, services },
    spared,
    ...(returning.size > 0 && { completedSteps: [...steps].slice(-STEPS_MAX) }),
  };
}

/** @throws {ClusterError} if a step's own rollback would run a version that has completed on kept data. */
export function refuseRepeatedStep(view: ClusterView, { spec, previousSpec }: Service): void {
  const name = spec.Labels?.[STACK_LABEL] ?? "";
  const current = view.stackByName(name)?.revisions.at(-1);
  if (!current || !previousSpec || !isStep(previousSpec)) return;
  if (isRepeatable(previousSpec.TaskTemplate) || onlyPrepares(previousSpec.TaskTemplate)) return;
  const { completedSteps = [] } = completedStepsOf(view, current);
  if (!completedSteps.includes(versionOf(view, previousSpec, undefined))) return;
  const { model } = current;
  const listed = model.services.find(({ Name }) => Name === spec.Name);
  const owner = listed && createDataReach({ name, model }, view).ownerOf(listed);
  if (owner !== undefined)
    throw refusal(
      `${spec.Name} would run again, although that version has completed and can change the data of ${owner}: deploy the file that has it instead, and run "shoal restart ${spec.Name}" if it is safe to repeat`,
    );
}
