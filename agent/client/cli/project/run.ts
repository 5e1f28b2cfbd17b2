/** `shoal run`. The cluster runs the command as a job, whose task starts once this client is attached to it. */
import { constants } from "node:os";
import { ClusterError, hasReason, invalid, refusal } from "../../../../core/errors.ts";
import { isTaskDead } from "../../../../core/objects/task.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { OneOffResponse } from "../../../api/routes/deploy/one-off.ts";
import { splitWords } from "../../../specs/stacks/compose/shell-words.ts";
import { type ApiClient, DETACH_KEYS } from "../../api-client.ts";
import { exitOnOutputError, printError } from "../common/print.ts";
import { readWithRetry } from "../common/reconnect.ts";
import { findServices, withFilters } from "../../project/names.ts";
import {
  exitCodeOf,
  type ProcessFlags,
  processOf,
  type ProcessState,
  relay,
  requireEndMark,
  resize,
  SIGNALS,
  streamQuery,
  unknownResult,
} from "./relay.ts";
import { type ListedTask, readTasks } from "./tasks.ts";

/** A third of the lease (core/orchestrator/one-off.ts). */
const RENEW_MS = 10_000;
/** Polls begin quickly, and slow down during a pull or a long command. */
const POLL_MS = { min: 20, max: 2_000 };
const NOTICE_MS = 2_000;
const PENDING_MS_MAX = 30_000;
const BUSY_MS_MAX = 120_000;
const REPORT_WAIT = { periodMs: POLL_MS.min, timeoutMs: 60_000 };

type RunFlags = ProcessFlags & { entrypoint?: string; withVolumes?: boolean };

export async function runOneOff(
  api: ApiClient,
  stack: string,
  ref: string,
  words: string[],
  flags: RunFlags,
): Promise<void> {
  const { isTty: TTY, ConsoleSize, Env, slot: Slot } = processOf(flags);
  const Args = words[0] === "--" ? words.slice(1) : words;
  const body = {
    ...(Args.length > 0 && { Args }),
    Entrypoint: entrypointOf(flags),
    Env,
    User: flags.user,
    Dir: flags.workdir,
    TTY,
    ConsoleSize,
    Slot,
    WithVolumes: flags.withVolumes,
  };
  const [service] = await findServices(api, stack, [ref]);
  const path = `/shoal/v1/services/${service?.ID}/run`;
  const { ID, Withheld } = await create(api, path, body);
  for (const { Source, Target, Service, IsReadable } of Withheld)
    printError(
      `note: ${Target || Source} is ${IsReadable ? "" : "empty and "}read-only, because ${Service} is using ${Source}. To ${IsReadable ? "write to it" : "mount it too"}, add --with-volumes`,
    );
  const renew = (TaskID?: string) =>
    api.json(`/shoal/v1/services/${ID}/renew`, { method: "POST", body: { TaskID } });
  // The cluster removes a job that is not renewed, so neither request has to succeed.
  const timer = setInterval(() => void renew().catch(() => {}), RENEW_MS);
  const remove = () => api.call(`/services/${ID}`, { method: "DELETE" }).catch(() => undefined);
  const interrupt = new AbortController();
  let exiting: Promise<void> | undefined;
  const abort = (exit: () => void) => {
    interrupt.abort();
    clearInterval(timer);
    // Ctrl-C also ends the ssh processes, so the first attempt may fail.
    exiting ??= remove()
      .then((it) => (it?.ok ? it : remove()))
      .then((it) => {
        if (!it?.ok && it?.status !== 404)
          printError(
            `Cannot stop the command through ${api.name}: it may run for another minute. See "shoal ps"`,
          );
        return exit();
      });
  };
  for (const signal of SIGNALS)
    process.once(signal, () => abort(() => process.exit(128 + constants.signals[signal])));
  process.stdout
    .off("error", exitOnOutputError)
    .on("error", (error) => abort(() => exitOnOutputError(error)));
  try {
    process.exitCode = await attachAndStart(
      api,
      await untilPrepared(api, ID),
      { isTty: TTY, interrupted: interrupt.signal },
      renew,
    );
    if (process.exitCode === 128 + constants.signals.SIGKILL)
      printError(
        "The command was killed, for example for lack of memory, or by a drain, restore or removal",
      );
  } finally {
    clearInterval(timer);
    await (exiting ?? remove());
  }
}

/** Waits for a task that is stopping, or for another command, to let go of the data. */
async function create(api: ApiClient, path: string, body: object): Promise<OneOffResponse> {
  let isSaid = false;
  for (const sinceMs = performance.now(); ; await Bun.sleep(pauseMs(sinceMs))) {
    try {
      return (await api.json(path, { method: "POST", body })) as OneOffResponse;
    } catch (error) {
      const isBusy = error instanceof ClusterError && hasReason(error, "data-in-use");
      if (!isBusy || performance.now() - sinceMs > BUSY_MS_MAX) throw error;
      if (!isSaid) printError(`Waiting, because ${error.message.split(":")[0]}`);
      isSaid = true;
    }
  }
}

function entrypointOf({ entrypoint }: RunFlags): string[] | undefined {
  if (entrypoint === undefined) return undefined;
  const words = splitWords(entrypoint);
  if (!words) throw invalid(`Invalid --entrypoint ${JSON.stringify(entrypoint)}: close its quotes`);
  return words.length > 0 ? words : [""];
}

const pauseMs = (sinceMs: number) =>
  Math.min(POLL_MS.max, POLL_MS.min + (performance.now() - sinceMs) / 20);
const notStarted = ({ Status }: ListedTask) =>
  refusal(`Cannot start the command: ${Status.Err ?? Status.Message}`);

async function untilPrepared(api: ApiClient, jobId: string): Promise<ListedTask> {
  let shown = "";
  for (const sinceMs = performance.now(); ; await Bun.sleep(pauseMs(sinceMs))) {
    const [task] = await readTasks(api, { service: [jobId] });
    const { State = "new", Err, ContainerStatus } = task?.Status ?? {};
    if (task && State === "ready" && ContainerStatus) return task;
    const elapsedMs = performance.now() - sinceMs;
    const isStuck = ["new", "pending", "assigned"].includes(State) && elapsedMs > PENDING_MS_MAX;
    if (task && (isTaskDead(State) || isStuck)) throw notStarted(task);
    if (isStuck) throw refusal("Cannot start the command: the leader has created no task for it");
    const text = `Waiting for the container: ${Err ?? State}`;
    if (elapsedMs < NOTICE_MS || text === shown) continue;
    shown = text;
    printError(text);
  }
}

type ContainerState = ProcessState & { Status: string; Error?: string };
/** The exit code that the engine gives a container which it could not start. */
const START_FAILED = 128;

async function attachAndStart(
  api: ApiClient,
  task: ListedTask,
  { isTty, interrupted }: { isTty: boolean; interrupted: AbortSignal },
  start: (taskId: string) => Promise<unknown>,
): Promise<number> {
  const container = `/containers/${task.Status.ContainerStatus?.ContainerID}`;
  const inspect = async () =>
    ((await api.json(`${container}/json`)) as { State: ContainerState }).State;
  const socket = await api.hijack(
    `${container}/attach?stream=1&stdin=1&stdout=1&stderr=1&detachKeys=${encodeURIComponent(DETACH_KEYS)}&${streamQuery(isTty)}`,
  );
  const onResize = isTty ? () => resize(api, container) : undefined;
  const relayed = relay(socket, onResize, interrupted);
  try {
    requireEndMark(socket.hasEndMark, isTty);
    await start(task.ID).catch((error: ClusterError) =>
      Number(error.details["status"]) < 500 ? Promise.reject(error) : unknownResult(error),
    );
    const isWaiting = async () => (await inspect().catch(unknownResult)).Status === "created";
    // The stream does not tell whether the container has started.
    for (const sinceMs = performance.now(); await isWaiting();) {
      const now = (await api.json(`/tasks/${task.ID}`).catch(unknownResult)) as ListedTask;
      if (isTaskDead(now.Status.State) && (await isWaiting())) throw notStarted(now);
      await Bun.sleep(pauseMs(sinceMs));
    }
    onResize?.();
    const code = await exitCodeOf(await relayed, inspect);
    if (code === 0) await requireCompletion(api, task.ID);
    // A restart that the node has refused overwrites the command's own exit code.
    if (code === START_FAILED && (await inspect().catch(() => undefined))?.Error)
      printError("The command may not have finished: its container was restarted on the node");
    return code;
  } finally {
    socket.destroy();
    await relayed;
  }
}

/** Many programs exit with 0 when they are told to stop, and only the node knows whether this one was. */
async function requireCompletion(api: ApiClient, taskId: string): Promise<void> {
  const failure = (reason: string) =>
    `The command exited with 0, but may not have finished: ${reason}`;
  const path = () => withFilters("/tasks", { id: [taskId] });
  const read = async () =>
    ((await readWithRetry(api, path, { failure })).body as ListedTask[])[0]?.Status;
  const status = await waitUntil(REPORT_WAIT, read, (it) => !it || isTaskDead(it.State));
  if (status?.State === "complete") return;
  if (status && !isTaskDead(status.State))
    throw refusal(failure("its node has not reported its end"));
  throw refusal(
    failure(status?.Err ?? "it was stopped, for example by a drain, restore or removal"),
  );
}
