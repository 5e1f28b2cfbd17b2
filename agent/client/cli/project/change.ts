/** `shoal restart` and `shoal scale`. */
import { type StackState } from "../../../specs/service-verdict.ts";
import { invalid, refusal } from "../../../../core/errors.ts";
import { isJob, replicasOf } from "../../../../core/objects/service.ts";
import { isTaskDead, type TaskState } from "../../../../core/objects/task.ts";
import { mayFinish } from "../../../../core/placement/may-restart.ts";
import type { StackDetails } from "../../../api/routes/deploy/stack-responses.ts";
import { STABLE_DEFAULT_MS } from "../../../features/deploy/verdict.ts";
import type { Overview, OverviewService } from "../../../specs/overview.ts";
import type { ApiClient } from "../../api-client.ts";
import { staleness } from "../../failover.ts";
import { createProgress } from "../../progress.ts";
import { forceUpdate, requireSafeScale, scaleTo, updateService } from "../../service-api.ts";
import { print, printError } from "../common/print.ts";
import { readWithRetry } from "../common/reconnect.ts";
import { get } from "../deploy/stack-api.ts";
import { createStackCheck } from "../deploy/stack-check.ts";
import { type WaitFlags, waitSecondsOf } from "../deploy/stack-wait.ts";
import { findServices, type ListedService } from "../../project/names.ts";
import { createOverviewReader, OVERVIEW } from "./overview-reader.ts";

const POLL_MS = 500;

/** Without `replicas`, it is a restart. */
type Change = { name: string; replicas?: number };

export async function restartServices(
  api: ApiClient,
  stack: string,
  refs: string[],
  flags: WaitFlags,
): Promise<void> {
  const services = await findServices(api, stack, refs);
  // A restart runs a job again.
  const chosen = services.filter(({ Spec }) => refs.length > 0 || !isJob(Spec));
  const overview = refs.length === 0 ? await get<Overview>(api, OVERVIEW) : undefined;
  const changes = chosen.flatMap(({ Spec }) => {
    const {
      running,
      idle,
      wanted,
      completed = 0,
    } = (overview && serviceIn(overview, Spec.Name)) ?? {};
    // It may be a step that is not safe to repeat.
    if (mayFinish(Spec.TaskTemplate) && running === 0 && completed > 0 && idle === wanted) {
      printError(
        `warning: ${Spec.Name} has exited: to run it again, use "shoal restart ${Spec.Name}"`,
      );
      return [];
    }
    if (replicasOf(Spec) !== 0) return { name: Spec.Name };
    const text = `${Spec.Name} has no replicas to restart: start it with "shoal scale ${Spec.Name}=1"`;
    if (refs.length > 0) throw refusal(text);
    printError(`warning: ${text}`);
    return [];
  });
  await change(api, stack, changes, { ...flags, done: "Restarted" });
}

export async function scaleServices(
  api: ApiClient,
  stack: string,
  pairs: string[],
  flags: WaitFlags & { force?: boolean },
): Promise<void> {
  const parsed = pairs.map((pair) => {
    const [, ref, count] = /^(.+)=(\d{1,9})$/.exec(pair) ?? [];
    if (ref !== undefined) return { ref, count: Number(count) };
    throw invalid(
      `Invalid argument ${JSON.stringify(pair)}: expected SERVICE=REPLICAS, such as web=3`,
    );
  });
  const services = await findServices(
    api,
    stack,
    parsed.map(({ ref }) => ref),
  );
  const changes = services.map(({ Spec }, at) => {
    if (!Spec.Mode.Replicated) throw invalid(`Cannot scale ${Spec.Name}: it is global or a job`);
    const replicas = parsed[at]?.count ?? 0;
    if (!flags.force) requireSafeScale(Spec, replicas, "add --force");
    return { name: Spec.Name, replicas };
  });
  await change(api, stack, changes, { ...flags, done: "Scaled" });
}

/** Waits as a deployment does, but only for the changed services. */
async function change(
  api: ApiClient,
  stack: string,
  changes: Change[],
  flags: WaitFlags & { done: string },
): Promise<void> {
  const names = changes.map(({ name }) => name);
  if (names.length === 0)
    throw invalid(
      `Stack ${stack} has only jobs and stopped services: name the jobs that should run again`,
    );
  const twice = names.find((name, at) => names.indexOf(name) !== at);
  if (twice !== undefined) throw invalid(`Service ${twice} is named twice`);
  const settings = {
    timeoutSeconds: waitSecondsOf(flags),
    stableSeconds: STABLE_DEFAULT_MS / 1_000,
  };
  const before = await get<Overview>(api, OVERVIEW);
  for (const { name, replicas } of changes)
    if (replicas === undefined && serviceIn(before, name)?.isCanary)
      throw refusal(
        `Cannot restart ${name} during its canary: run "shoal stack promote ${stack}" or "shoal rollback" first`,
      );
  for (const { name, replicas } of changes) {
    const apply = replicas === undefined ? forceUpdate : scaleTo(replicas);
    const { warnings = [] } = await updateService(api, { service: name }, apply);
    for (const warning of warnings) printError(`warning: ${warning}`);
    if (flags.detach) print(name);
  }
  if (flags.detach) return;
  const failure = (reason: string) =>
    `Cannot reach the cluster: ${reason}. The change continues there: see "shoal ps"`;
  const read = async <T>(path: string) =>
    (await readWithRetry(api, () => path, { failure })).body as T;
  const [check, progress] = [createStackCheck(read, settings), createProgress()];
  const readOverview = createOverviewReader(api, { failure });
  for (; ; await Bun.sleep(POLL_MS)) {
    const now = await readOverview();
    const Services = changes.map((it) =>
      statusOf(
        it.name,
        serviceIn(now, it.name),
        serviceIn(before, it.name),
        leftoverOf(it, now, before),
      ),
    );
    for (const { Name, State, Running, Desired, Reason } of Services)
      progress.update(
        Name,
        `${Name}  ${State}  ${Running}/${Desired}${Reason ? `: ${Reason}` : ""}`,
      );
    const verdict = await check({ Name: stack, State: "updating", UpdatedAt: "", Services });
    if (verdict.outcome === "failed")
      throw refusal(`The ${verdict.failure.message}. See "shoal why ${verdict.failure.service}"`);
    if (verdict.outcome !== "deploying") break;
  }
  for (const { name, replicas } of changes.filter((it) => it.replicas !== undefined)) {
    const actual = replicasOf((await read<ListedService>(`/services/${name}`)).Spec);
    if (actual !== replicas)
      throw refusal(
        `Another command has scaled ${name} to ${actual} meanwhile: see "shoal events ${name}"`,
      );
  }
  const stale = await staleness(api);
  if (stale) throw stale;
  requireStopped(changes, await readOverview());
  print(`${flags.done} ${names.join(", ")}.`);
}

const serviceIn = ({ services }: Overview, name: string) => services.find((it) => it.name === name);

/** Describes a task that the change has yet to stop. A node that is down reports no end. */
function leftoverOf({ name, replicas }: Change, now: Overview, before: Overview) {
  const { id } = serviceIn(now, name) ?? {};
  const old = new Set(before.tasks.filter(({ state }) => state === "running").map((it) => it.id));
  const task = now.tasks.find((it) => {
    if (it.serviceId !== id || isTaskDead(it.state as TaskState)) return false;
    const isOld = isTaskDead(it.desired as TaskState) || (replicas === undefined && old.has(it.id));
    return isOld && now.nodes.some((node) => node.id === it.nodeId && node.state !== "down");
  });
  return task && `task ${task.name} has not stopped yet`;
}

/**
 * A node that is down may only be cut off, and still run its tasks. Whoever stops a service or a stateful replica
 * relies on its end, for example to work on its data. Other tasks there are like those that a failover leaves behind.
 */
function requireStopped(changes: Change[], now: Overview): void {
  for (const { name, replicas } of changes) {
    const { id, isStateful: hasData } = serviceIn(now, name) ?? {};
    if (replicas === undefined || (replicas > 0 && !hasData)) continue;
    for (const task of now.tasks) {
      if (task.serviceId !== id || isTaskDead(task.state as TaskState)) continue;
      const node = now.nodes.find((it) => it.id === task.nodeId);
      const slot = Number(task.name.split(".").at(-1));
      if (slot > replicas && node?.state === "down" && !node.isShutDown)
        throw refusal(
          `${name} is scaled to ${replicas}, but its task ${task.name} may still be running, because node ${node.name} is down. It stops when the node is back: see "shoal ps"`,
        );
    }
  }
}

/** An update that had failed before the command is not its failure. */
function statusOf(
  Name: string,
  now?: OverviewService,
  before?: OverviewService,
  leftover?: string,
): StackDetails["Services"][number] {
  const {
    id: ID = "",
    running: Running = 0,
    wanted: Desired = 0,
    update,
    job,
    notServing,
  } = now ?? {};
  const { state = "", message } =
    update && update.startedAtMs !== before?.update?.startedAtMs ? update : {};
  const stateOf = (): StackState => {
    if (!now) return "missing";
    // The previous run says nothing about this one.
    if (job && job.lastRun?.startedAtMs === before?.job?.lastRun?.startedAtMs) return "starting";
    if (job)
      return ({ succeeded: "completed", failed: "failed", running: "starting" } as const)[
        job.lastRun?.result ?? "running"
      ];
    // A service that runs once pauses its update by finishing, and then still counts as serving.
    if (state === "paused" ? notServing !== undefined : state.startsWith("rollback"))
      return "paused";
    if (state === "updating" && !update?.isAwaitingPromotion) return "updating";
    if (leftover ?? Running > Desired) return "updating";
    return notServing === undefined || now.isOnlyPaused ? "running" : "starting";
  };
  const State = stateOf();
  const Reason =
    State === "paused"
      ? message
      : notServing || (State === "failed" ? now?.failures[0]?.error : leftover);
  return { Name, ID, Image: "", State, ...(Reason && { Reason }), Running, Desired, Completed: 0 };
}
