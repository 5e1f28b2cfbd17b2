/**
 * Keeps a service from switching to a copy of its data that lacks its latest writes. The managers guess from the specs
 * which job is to make a copy. This check needs no such guess: it compares the files, and the runs of the node's jobs,
 * with the end of the last task on the former directory, whatever has been renamed, removed or skipped since.
 */
import { stat } from "node:fs/promises";
import { dirname } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { DISPOSABLE_PATH, INIT_SCRIPTS_PATH } from "../../../core/objects/data-paths.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { START_ON_LABEL, startOnCommand } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { createCopyAge, type Switch } from "./copy-age.ts";
import {
  CLOCK_SLACK_MS,
  type createDirectoryUses,
  type Directory,
  type Engine,
  firstUseMs,
  imageOf,
  isDatabaseDirectory,
  type Last,
  lastUseMs,
  type Mounted,
  type Root,
  rootsOf,
  type Use,
  usedDirectoriesOf,
} from "./directory-uses.ts";
import { hasContent } from "./fill-times.ts";
import { type Chain, type JobRun, trace } from "./job-runs.ts";

/** A test server that is removed together with the service has not replaced it. */
const OUTLAST_MS = 60_000;

async function isSameDirectory(a: string, b: string): Promise<boolean> {
  const [first, second] = await Promise.all([stat(a), stat(b)]);
  return first.dev === second.dev && first.ino === second.ino;
}

const isAlike = (use: Use, next: Directory) =>
  use.variable === next.variable || (isDatabaseDirectory(use) && isDatabaseDirectory(next));

/** Returns the directories that the slot, or a similar service, has used in the place of `next`. */
function formersOf(task: Task, next: Directory, uses: readonly Use[]): Use[] {
  const alike = uses.filter(
    (it) => isAlike(it, next) && (!task.slot || (it.version?.slot || task.slot) === task.slot),
  );
  const own = alike.filter((it) => it.service === task.serviceName);
  const latest = own.filter((it) => it.atMs === own.at(-1)?.atMs);
  if (latest.some((it) => it.dir === next.dir)) return [];
  const same = latest.filter((it) => it.variable === next.variable);
  const image = imageOf(task.spec.ContainerSpec.Image);
  const others = alike.filter(
    (it) => it.service !== task.serviceName && (it.image === image || it.path === next.path),
  );
  const present = uses.findLast((it) => it.dir === next.dir);
  // A rollback returns to a directory that is older on purpose.
  return [...(same.length > 0 ? same : latest), ...others].filter(
    (it) => it.dir !== next.dir && !(present && firstUseMs(present) < firstUseMs(it)),
  );
}

/** Returns the part of a kept directory that `next` hides. */
function hiddenBy(task: Task, next: Directory, kept: readonly Use[]): Use[] {
  const around = kept.filter((it) => next.path.startsWith(`${it.path}/`));
  const own = around.filter((it) => it.service === task.serviceName);
  const outer = (own.length > 0 ? own : around.filter((it) => isFormerSelf(task, it)))
    .sort((a, b) => a.path.length - b.path.length)
    .at(-1);
  return outer && !DISPOSABLE_PATH.test(next.path)
    ? [{ ...outer, dir: `${outer.dir}${next.path.slice(outer.path.length)}` }]
    : [];
}

type Start = { task: Task; env: string[]; roots: Root[]; mounted: Mounted; last: Last };

/** Reports whether the service may be this one under its former name. */
const isFormerSelf = ({ serviceName, serviceLabels, spec }: Task, { service, image }: Use) =>
  image === imageOf(spec.ContainerSpec.Image) &&
  service.startsWith(`${serviceLabels[STACK_LABEL] ?? serviceName}_`);

export function createCopyCheck(
  docker: Engine,
  records: ReturnType<typeof createDirectoryUses>,
  allRuns: () => Promise<JobRun[]>,
) {
  const { read, hasRemains, allUses } = records;
  const problemOf = createCopyAge(docker, records);

  const endOf = async (use: Use, last?: Last) =>
    lastUseMs(use, (use.containerId && (await docker.inspectContainer(use.containerId))) || last);

  /** Returns undefined if the other service still runs, or if one on the new directory has replaced it already. */
  const handoverMsOf = async (former: Use, present: Use | undefined) => {
    const endMs = await endOf(former);
    const presentEndMs = present ? await endOf(present) : 0;
    const isReplaced = Math.min(presentEndMs, Date.now()) > endMs + OUTLAST_MS;
    return endMs === Infinity || isReplaced ? undefined : endMs;
  };

  /** A variable may name a single file. */
  const hasData = async (former: string, dir: string | undefined) =>
    (await hasRemains(former, dir)) ?? read(former, () => hasContent(former));

  const scriptsOf = async (mounted: Mounted) =>
    (await rootsOf(docker, mounted, "all")).filter((it) => it.target.startsWith(INIT_SCRIPTS_PATH));

  const newDirectoriesOf = async ({ task, env, roots, last }: Start) => {
    const lastRoots = last ? await rootsOf(docker, last.HostConfig as Mounted) : [];
    const kept = usedDirectoriesOf(task, last?.Config.Env ?? [], lastRoots);
    return usedDirectoriesOf(task, env, roots).filter(
      ({ dir }) => !dir || !kept.some((it) => it.dir === dir),
    );
  };

  /** @throws {ClusterError} if the task gets a new directory that lacks what a job was to copy there. */
  return async function requireFreshCopy(start: Start): Promise<void> {
    const { task, roots, last } = start;
    const wanted = task.rollback ? [] : await newDirectoriesOf(start);
    if (wanted.length === 0) return;
    const before = last ? await scriptsOf(last.HostConfig as Mounted) : [];
    const loaded = (await scriptsOf(start.mounted)).map((it) => ({
      ...it,
      isNew: last !== undefined && before.every(({ source }) => source !== it.source),
    }));
    const uses = await allUses();
    let runs: JobRun[] | undefined;
    const all = usedDirectoriesOf(task, start.env, roots);
    const isKept = (use: Use) =>
      all.some((it) => it.dir === use.dir && it.variable === use.variable);
    // One that has come from another directory has passed this check itself.
    const isNewSidecar = ({ service, image, dir, variable }: Use) =>
      service !== task.serviceName &&
      image !== imageOf(task.spec.ContainerSpec.Image) &&
      uses.every((it) => it.service !== service || it.variable !== variable || it.dir === dir);
    for (const next of wanted) {
      const { dir, root = "", variable } = next;
      const mount = roots.find((it) => it.root === next.root);
      const place = dir || next.path;
      const command = startOnCommand(task.serviceName, task.serviceLabels, place);
      const isUsed = uses.some((it) => it.dir === dir);
      const hidden = isUsed ? [] : hiddenBy(task, next, uses.filter(isKept));
      const formers = [...formersOf(task, next, uses).filter((it) => !isKept(it)), ...hidden];
      const present = uses.findLast((it) => it.dir === dir && !isNewSidecar(it));
      const away = isDatabaseDirectory(next) && !present ? task.formerData : undefined;
      if (!mount || !command || (formers.length === 0 && !away)) continue;
      if (task.hasTakenOver && present && isDatabaseDirectory(next)) continue;
      runs ??= await allRuns();
      const isData = isDatabaseDirectory(next);
      // A job that mounts a directory further up is more likely to make backups, or to build releases there.
      const related = runs.filter(({ mounted, isScheduled }) => {
        const top = isData && !isScheduled ? dirname(root) : root;
        return !mounted.some((it) => top.startsWith(`${it}/`));
      });
      const served = uses.flatMap((it) => (isAlike(it, next) ? it.dir : []));
      // A move, restore or failover brings the slot's own data.
      const isExpected = task.expectedVolumes?.some((it) => it.name === mount.source && it.user);
      const scripts = isData ? loaded : [];
      const to = { dir, scripts: scripts.flatMap((it) => it.root || []) };
      const check = async (
        former: Switch["former"],
        endMs: number,
        chain: Chain,
        where: string,
      ) => {
        const problem = await problemOf({ task, next, mount, former, endMs, scripts }, chain);
        // The managers may have missed that the server on the copy has had the clients.
        const tenant = present?.service !== task.serviceName && present?.service;
        const unless = tenant ? `unless its clients have moved to ${tenant}, ` : "";
        if (problem)
          throw invalid(
            `${variable} leads to ${place}, which ${problem}, but the data is in ${where}: ${unless}copy it again while the service is stopped, into new volumes or directories. To start there as it is, add that path to the label ${START_ON_LABEL} in the file, or run "${command}"`,
          );
      };
      if (away) {
        // No job on this node has had that directory.
        const former = {
          dir: "/dev/null",
          path: next.path,
          service: task.serviceName,
          atMs: away.sinceMs,
        };
        const where = `${away.source} on node ${away.hostname}`;
        await check(former, away.endedAtMs, trace(related, former.dir, to, served), where);
      }
      for (const former of formers) {
        // The managers leave the service running beside a build, or a job that cannot see those files.
        const mayCopy = (it: JobRun) => !it.copiesNothing && !it.hidden?.includes(former.dir);
        const jobs = hidden.includes(former) ? related.filter(mayCopy) : related;
        const chain = trace(jobs, former.dir, to, served);
        const isOwn = former.service === task.serviceName;
        const isLinked = chain.isLoaded || chain.fillers.some((it) => chain.informed.has(it));
        const isRenamed = !present && !isExpected && isFormerSelf(task, former);
        if (!isLinked && !(isData && (isOwn || isRenamed))) continue;
        const endMs = isOwn ? await endOf(former, last) : await handoverMsOf(former, present);
        // The service may have switched under another name.
        if (endMs === undefined || (present?.atMs ?? 0) > endMs + CLOCK_SLACK_MS) continue;
        if (!(await hasData(former.dir, dir))) continue;
        if (dir && (await read(dir, () => isSameDirectory(dir, former.dir)))) continue;
        await check(former, endMs, chain, `${former.dir} on this node`);
      }
    }
  };
}
