/** Keeps a deployment from repeating a step that has filled a service's storage, and that is no copy job. */
import { refusal } from "../../../core/errors.ts";
import { copiesNothing } from "../../../core/objects/job-commands.ts";
import {
  completionsOf,
  isJob,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { hasServed } from "../../../core/objects/task.ts";
import { asJob, findMove, networkCopyOf, storageOf } from "../../../core/placement/conversions.ts";
import {
  findJobCopies,
  isActive,
  isDatabase,
  mountedBy,
  pastWritersOf,
  runsOnce,
  specOf,
} from "../../../core/placement/copy-jobs.ts";
import { names, specsNear } from "../../../core/placement/cut-overs.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { loadsDump } from "./compose/one-off-copies.ts";
import type { Draft } from "./plan-draft.ts";
import { removedStepsNamed } from "./removed-stacks.ts";

const CREDENTIAL = /pass|pwd?$|user(name)?$|secret|token|(access|api)_key|(^|_|pg)port$/i;
const INLINE_CREDENTIAL = /(?<=\/\/)[^\s/@]*@|(?<=password=|pwd=|\s-p)\S+/gi;
const FETCHING = /\||\b(curl|wget|aws|mc|rclone|scp)\s|(pg_|mysql|mariadb-|mongo)dump/;

/** What decides which rows a job loads. */
function inputOf(spec: ServiceSpec) {
  const {
    Image,
    Command = [],
    Args = [],
    Env = [],
    Configs = [],
    Mounts = [],
  } = spec.TaskTemplate.ContainerSpec;
  const plain = (text: string) => text.replaceAll(INLINE_CREDENTIAL, "");
  const command = plain([...Command, ...Args].join(" "));
  const used = new Set([...(command.match(/(?<=\$\{?)\w+/g) ?? []), "PGDATABASE"]);
  const files = [...Configs.map((it) => it["ConfigName"]), ...Mounts];
  // Unless it is mounted or fetched, the dump is in the image.
  const image = files.length === 0 && !FETCHING.test(command) ? Image : "";
  const isInput = (name = "") => used.has(name) && !CREDENTIAL.test(name);
  return [command, Env.filter((it) => isInput(it.split("=")[0])).map(plain), files, image];
}

/** Returns the service whose writes a service that has exited would overwrite, if that were a job. */
function copiedBy({ stack, deployment }: Draft, before: ClusterView, spec: ServiceSpec) {
  const job = asJob(spec);
  const specs = deployment.model.services.map((it) => (it === spec ? job : it));
  const copy = networkCopyOf(before, job, specs);
  const isUsed = (server: ServiceSpec | undefined) =>
    specs.some((it) => isActive(it) && it !== server && names(it, server));
  const isLeft = copy?.source && !copy.isGuess && isUsed(copy.service) && !isUsed(copy.source);
  const target = isLeft ? copy.service : copy && findMove(before, stack, copy)?.to;
  const isEmpty =
    target && !before.serviceByName(target.Name) && !pastWritersOf(before, storageOf(target))[0];
  if (target && !isEmpty) return target.Name;
  const copies = mountedBy(job).length > 1 ? findJobCopies(before, stack, specs) : [];
  return copies.find(
    (it) => it.job === job && it.state === "used" && mountedBy(job).includes(it.source),
  )?.service.Name;
}

/** Returns the database into which the job has loaded the same dump, if that has kept its storage since. */
function loadedBy(
  { deployment, scratch, stack }: Draft,
  before: ClusterView,
  job: ServiceSpec,
  live: Service,
) {
  const { Command = [], Args = [] } = job.TaskTemplate.ContainerSpec;
  const run = before.tasksByService(live.id).findLast((it) => it.status.state === "complete");
  if (!run || !isSameSpec(inputOf(job), inputOf(specOf(job, run)))) return undefined;
  if (!loadsDump([...Command, ...Args].join(" "))) return undefined;
  const { services } = deployment.model;
  const { source, service } = networkCopyOf(before, job, services) ?? {};
  // While the source has clients, the job refreshes a copy.
  const near = specsNear(
    stack,
    scratch.view.services().map(({ spec }) => spec),
  );
  const isClient = (it: ServiceSpec) => !isJob(it) && it.Name !== source?.Name && names(it, source);
  if (near.some(isClient)) return undefined;
  return services.find((it) => {
    const isTarget = service ? it === service : isDatabase(it) && names(job, it);
    const present = isTarget && before.serviceByName(it.Name);
    return (
      present &&
      storageOf(present.spec) === storageOf(it) &&
      before
        .tasksByService(present.id)
        .some((task) => hasServed(task) && storageOf(specOf(it, task)) === storageOf(it))
    );
  })?.Name;
}

/**
 * A new version of a job is not spared, and the volumes of a removed stack have a record of their writers.
 * @throws {ClusterError} if a job would load a dump into a database that returns to its data.
 */
export function refuseLoadOnReturn({ deployment, warnings }: Draft, before: ClusterView): void {
  const { model, repeats } = deployment;
  if (repeats !== undefined || !hasDataIdentity(before)) return;
  const isNew = (it: ServiceSpec) => !before.serviceByName(it.Name);
  const isUsed = (it: ServiceSpec) => pastWritersOf(before, storageOf(it)).length > 0;
  const returning = model.services.filter((it) => isNew(it) && isDatabase(it) && isUsed(it));
  for (const job of returning[0] ? model.services.filter(isNew) : []) {
    const { Command = [], Args = [] } = job.TaskTemplate.ContainerSpec;
    const isOn = runsOnce(job) && completionsOf(job)?.totalCount !== 0;
    if (!isOn || deployment.spared?.has(job.Name)) continue;
    const { service, source } = networkCopyOf(before, job, model.services) ?? {};
    const target = returning.find((it) => (service ? it === service : names(job, it)));
    if (!target) continue;
    const data = `the data that ${target.Name} has in ${storageOf(target)}`;
    // Without the job, the clients would start on whatever an aborted copy has left.
    const fix = source
      ? `to copy ${source.Name} again, give ${target.Name} a new volume. Remove the job from the file only if ${target.Name} has all the data`
      : "remove it from the file. To run it anyway, add it in the next deployment";
    if (loadsDump([...Command, ...Args].join(" ")))
      throw refusal(`${job.Name} would load a dump over ${data}: ${fix}`);
    if (!copiesNothing(job.TaskTemplate))
      warnings.push(`job ${job.Name} runs on ${data}: if it resets that, remove it from the file`);
  }
}

/** @throws {ClusterError} if the plan runs such a step again. */
export function refuseRepeatedLoad(draft: Draft, before: ClusterView): void {
  const { deployment, scratch, stack } = draft;
  if (deployment.repeats !== undefined || !hasDataIdentity(before)) return;
  const { completedSteps = [] } = before.stackByName(stack)?.revisions.at(-1) ?? {};
  for (const spec of deployment.model.services) {
    const [live, next] = [before.serviceByName(spec.Name), scratch.view.serviceByName(spec.Name)];
    if (!next) continue;
    const tasks = before.tasksByService(live?.id ?? "");
    const hasExited =
      tasks.some((it) => it.status.state === "complete") &&
      !tasks.some((it) => shouldRun(it) && it.status.state !== "complete");
    let target: string | undefined;
    if (live?.id !== next.id) {
      if (!isActive(spec)) continue;
      const isKnown = completedSteps.some((it) => it.startsWith(`${spec.Name}:`));
      if (hasExited || isKnown || removedStepsNamed(before, spec.Name)[0])
        target = copiedBy(draft, before, spec);
    } else if (!hasExited) continue;
    else if (isJob(spec)) {
      if (runsOnce(spec) && next.jobStatus?.iteration !== live.jobStatus?.iteration)
        target = loadedBy(draft, before, spec, live);
    } else if (isActive(spec) && !isSameSpec(next.spec.TaskTemplate, live.spec.TaskTemplate))
      target = copiedBy(draft, before, spec);
    if (target)
      throw refusal(
        `${spec.Name} would run again, and could overwrite what ${target} has got since: remove it from the file. To run it anyway, give it another name`,
      );
  }
}
