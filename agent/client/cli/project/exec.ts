/** `shoal exec`. */
import { constants } from "node:os";
import { refusal } from "../../../../core/errors.ts";
import { END_MARK_NAME } from "../../../api/proxy/end-mark.ts";
import { type ApiClient, DETACH_KEYS, textOf } from "../../api-client.ts";
import { findServices } from "../../project/names.ts";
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
import { readTasks } from "./tasks.ts";

const CREATE_TIMEOUT_MS = 30_000;

export async function execInTask(
  api: ApiClient,
  stack: string,
  ref: string,
  words: string[],
  flags: ProcessFlags,
): Promise<void> {
  const { isTty: Tty, ConsoleSize, Env, slot } = processOf(flags);
  const services = await findServices(api, stack, [ref]);
  const service = services.map(({ ID }) => ID);
  // Docker's API numbers a job's slots from 0, and omits that one.
  const offset = services[0]?.Spec.Mode.ReplicatedJob ? 1 : 0;
  const tasks = (
    await readTasks(api, { service, "desired-state": ["running", "complete"] })
  ).filter(({ Slot = 0 }) => slot === undefined || Slot + offset === slot);
  // A task that is not healthy yet has a running container too, and is often the one to look into.
  const { Status } =
    tasks.find((it) => it.Status.State === "running") ??
    tasks.find((it) => it.Status.State === "starting") ??
    {};
  if (!Status?.ContainerStatus) {
    const which = slot === undefined ? "" : ` in replica ${slot}`;
    // A one-off command would wait for the same node as a task that has none.
    const isUnplaced = tasks.length > 0 && tasks.every((it) => it.NodeID === undefined);
    const alternative = isUnplaced ? "" : `, or use "shoal run ${ref}"`;
    throw refusal(
      `Service ${ref} has no running task${which}: see "shoal why ${ref}"${alternative}`,
    );
  }
  const body = {
    Cmd: words[0] === "--" ? words.slice(1) : words,
    Env,
    Tty,
    ConsoleSize,
    DetachKeys: DETACH_KEYS,
    User: flags.user,
    WorkingDir: flags.workdir,
    AttachStdin: true,
    AttachStdout: true,
    AttachStderr: true,
  };
  const container = `/containers/${Status.ContainerStatus.ContainerID}`;
  const created = await api.request(`${container}/exec?${streamQuery(Tty)}`, {
    method: "POST",
    body,
    signal: AbortSignal.timeout(CREATE_TIMEOUT_MS),
  });
  const { Id } = JSON.parse(await textOf(created)) as { Id: string };
  requireEndMark(created.headers.has(END_MARK_NAME), Tty);
  const socket = await api
    .hijack(`/exec/${Id}/start?${streamQuery(Tty)}`, { Detach: false, Tty })
    .catch(unknownResult);
  const onResize = Tty ? () => resize(api, `/exec/${Id}`) : undefined;
  onResize?.();
  // Unlike death by a signal, an exit gives the terminal its settings back.
  for (const signal of Tty ? SIGNALS : [])
    process.once(signal, () => process.exit(128 + constants.signals[signal]));
  process.exitCode = await exitCodeOf(
    await relay(socket, onResize),
    () => api.json(`/exec/${Id}/json`) as Promise<ProcessState>,
  );
}
