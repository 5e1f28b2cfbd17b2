/** Runs a service in a sandbox (agent/runtime/reconciler/sandbox.ts), to load a dump or to prove a snapshot. */
import { z } from "zod";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { listenMsOf } from "../../../../core/objects/listen.ts";
import type { Sandbox } from "../../../../net/rpc/backup-schemas.ts";
import { createEngine } from "../../../platform/engine/client.ts";
import { pinVolumes } from "../../../platform/engine/pin-volumes.ts";
import { killerOf } from "../../../platform/engine/stray-jobs.ts";
import { SANDBOX_LABEL } from "../../../platform/host/engine-labels.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { stopGraceSeconds } from "../../../runtime/reconciler/container-spec.ts";
import { readOpenPorts } from "../../../runtime/reconciler/open-ports.ts";
import type { SandboxStep } from "../../../runtime/reconciler/sandbox.ts";
import { attach } from "./attach.ts";
import { callEngine, type Command, startCommand } from "./container.ts";

const OUTPUT_LENGTH_MAX = 700;
const READY_MS = 120_000;
/** A server opens its port a moment before it accepts clients, and one with bad data exits a moment later. */
const SETTLE_MS = 1_000;
const POLL_MS = 100;
/** A database writes much of what it has loaded only when it stops. */
const STOP_SECONDS_MIN = 120;
const KILLED = 137;
const OWN_CODE_MAX = 128;
/** Stops the container if the agent dies, which closes standard input. */
const SENTINEL = "read -r _ || kill 1";

const infoSchema = z.object({
  State: z.object({
    Running: z.boolean(),
    Pid: z.number(),
    ExitCode: z.number(),
    Health: z.object({ Status: z.string() }).nullish(),
  }),
  Mounts: z
    .array(z.object({ Name: z.string().nullish(), Destination: z.string(), RW: z.boolean() }))
    .nullish(),
});
const volumesSchema = z.object({ Volumes: z.array(z.object({ Name: z.string() })).nullish() });

export type SandboxContext = {
  socketPath: string;
  signal: AbortSignal;
  sandboxStep(step: SandboxStep): Promise<void>;
};

export type RunningSandbox = {
  /** Returns what the service still lacks after the time that it may take. @throws if it exits. */
  untilReady(): Promise<string | undefined>;
  /** Runs a shell script. `feed` writes its input, and stops early once `hasEnded` returns true. */
  shell(
    args: string[],
    feed?: (write: Command["write"], hasEnded: () => boolean) => Promise<void>,
  ): Promise<{ code: number; output: string }>;
  /** Returns the paths of the writable volumes, by their names in the engine. */
  paths(): Promise<Map<string, string>>;
  /**
   * Returns false if the signal has ended the service, which may then have had no chance to save its data.
   * @throws if the service has exited by itself, or has to be killed.
   */
  stop(): Promise<boolean>;
};

/** Removes a sandbox with its secrets and temporary volumes, if it exists. */
export async function removeSandbox(context: SandboxContext, sandbox: Sandbox): Promise<void> {
  const { socketPath } = context;
  const gone = { allowed: [404] };
  await callEngine(socketPath, "DELETE", `/containers/${sandbox.name}?force=1&v=1`, gone);
  await context.sandboxStep({ step: "forget", sandbox, volumes: {} });
  const filters = JSON.stringify({ label: [`${SANDBOX_LABEL}=${sandbox.name}`] });
  const list = await callEngine(
    socketPath,
    "GET",
    `/volumes?filters=${encodeURIComponent(filters)}`,
  );
  for (const { Name } of checkShape(list, volumesSchema).Volumes ?? [])
    await callEngine(socketPath, "DELETE", `/volumes/${Name}`, gone);
}

/** Starts the sandbox on `volumes`, passes it to `use`, and removes its container afterwards. */
export async function withSandbox<T>(
  context: SandboxContext,
  input: Omit<SandboxStep, "step">,
  use: (running: RunningSandbox) => Promise<T>,
): Promise<T> {
  const { socketPath, signal } = context;
  const { name, task } = input.sandbox;
  const path = `/containers/${name}`;
  const streams: { close(): void }[] = [];
  const closeAll = () => streams.forEach((it) => it.close());
  signal.addEventListener("abort", closeAll);
  let log = "";
  const keep = (bytes: Uint8Array) => void (log = tailOf(log, bytes));
  const inspect = async () =>
    checkShape(await callEngine(socketPath, "GET", `${path}/json`), infoSchema);
  const requireRunning = async () => {
    signal.throwIfAborted();
    const { State } = await inspect();
    if (State.Running) return State;
    throw refusal(`the service exited with code ${State.ExitCode}${quoted(log)}`);
  };
  const shell: RunningSandbox["shell"] = async (args, feed) => {
    let [output, hasEnded] = ["", false];
    const add = (bytes: Uint8Array) => void (output = tailOf(output, bytes));
    await requireRunning();
    const command = await startCommand(socketPath, name, {
      args: ["sh", "-c", ...args],
      hasInput: feed !== undefined,
      onStdout: add,
      onStderr: add,
    });
    streams.push(command);
    void command.ended.then(() => (hasEnded = true));
    await feed?.(command.write, () => hasEnded);
    if (feed) command.endInput();
    const code = await command.exitCode();
    if (code !== 0) await requireRunning();
    return { code, output: plainLine(output.trim()) };
  };
  const untilReady = async () => {
    const limitMs = listenMsOf(task.serviceLabels);
    const deadlineMs = performance.now() + (limitMs || READY_MS);
    for (; ; await Bun.sleep(POLL_MS)) {
      const { Pid, Health } = await requireRunning();
      // The images of databases first run a server that only local clients can reach, which passes a health check.
      const listens = limitMs === 0 || readOpenPorts(Pid)?.some((it) => it.endsWith("/tcp"));
      const lack =
        listens === false
          ? "listens on no port"
          : Health && Health.Status !== "healthy"
            ? "fails its health check"
            : undefined;
      if (lack !== undefined && performance.now() < deadlineMs) continue;
      await Bun.sleep(SETTLE_MS);
      await requireRunning();
      return lack && `${lack}${quoted(log)}`;
    }
  };
  const stop = async () => {
    await requireRunning();
    const seconds = Math.max(stopGraceSeconds(task.spec.ContainerSpec), STOP_SECONDS_MIN);
    const options = { method: "POST", timeoutMs: (seconds + 60) * 1_000, signal } as const;
    await (await createEngine(socketPath).request(`${path}/stop?t=${seconds}`, options)).text();
    const { Running, ExitCode } = (await inspect()).State;
    if (!Running && ExitCode !== KILLED) return ExitCode <= OWN_CODE_MAX;
    throw refusal(
      `the service did not stop within ${seconds} s, so it may not have saved its data: raise its stop grace period, or give it an init process if it ignores the stop signal`,
    );
  };
  const paths = async () => {
    const mounts = (await inspect()).Mounts ?? [];
    return new Map(mounts.flatMap((it) => (it.Name && it.RW ? [[it.Name, it.Destination]] : [])));
  };
  let kill: (() => void) | undefined;
  try {
    await context.sandboxStep({ step: "create", ...input });
    signal.throwIfAborted();
    const output = { onStdout: keep, onStderr: keep };
    if (!task.spec.ContainerSpec.TTY)
      streams.push(
        await attach(socketPath, `${path}/attach?stream=1&stdout=1&stderr=1`, "", output),
      );
    await callEngine(socketPath, "POST", `${path}/start`);
    kill = await killerOf(createEngine(socketPath), name);
    await pinVolumes(createEngine(socketPath), name);
    // This fails if the service has exited already, or has no shell, which the next steps report.
    const sentinel = { ...output, args: ["sh", "-c", SENTINEL], hasInput: true };
    if (task.spec.ContainerSpec.EngineOptions?.PidMode === undefined)
      await startCommand(socketPath, name, sentinel).then(
        (it) => streams.push(it),
        (error: unknown) => (error instanceof ClusterError ? 0 : Promise.reject(error)),
      );
    return await use({ untilReady, shell, paths, stop });
  } finally {
    signal.removeEventListener("abort", closeAll);
    kill?.();
    await callEngine(socketPath, "DELETE", `${path}?force=1&v=1`, { allowed: [404] }).finally(
      closeAll,
    );
  }
}

const tailOf = (text: string, bytes: Uint8Array) =>
  (text + Buffer.from(bytes.subarray(-OUTPUT_LENGTH_MAX)).toString()).slice(-OUTPUT_LENGTH_MAX);

export const quoted = (output: string) =>
  output.trim() === "" ? "" : ` (its last output: ${plainLine(output.trim())})`;
