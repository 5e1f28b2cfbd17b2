/** Runs commands in containers of the local Docker Engine, and creates the container in which restic or lego runs. */
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { engineNameOf, isClusterReference } from "../../../../core/objects/image.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { createEngine } from "../../../platform/engine/client.ts";
import { engineRejected, isEngineUnavailable } from "../../../platform/engine/errors.ts";
import { pinVolumes } from "../../../platform/engine/pin-volumes.ts";
import { ENGINE_WAIT, killerOf } from "../../../platform/engine/stray-jobs.ts";
import { SANDBOX_LABEL } from "../../../platform/host/engine-labels.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { type Attachment, attach, type Output } from "./attach.ts";

const CALL_TIMEOUT_MS = 60_000;
const PULL_TIMEOUT_MS = 600_000;
/** How long the engine may take to report an exit code after the command's output has ended. */
const EXIT_WAIT_MS = 10_000;
const EXIT_POLL_MS = 20;
const CLEANUP_FAILURES_MAX = 3;
/** A tmpfs in the job's container, which keeps credentials off the disk. */
export const RUN_DIR = "/run/shoal-backup";

const created = z.object({ Id: z.string() });
const execState = z.object({ Running: z.boolean(), ExitCode: z.number().nullable() });
const errorBody = z.object({ message: z.string() });

/**
 * Sends a request to the engine, and returns the parsed response. Returns undefined for a status in `allowed`.
 * @throws {ClusterError} with code `docker` and the engine's message for any other error status.
 */
export async function callEngine(
  socketPath: string,
  method: "GET" | "POST" | "DELETE",
  path: string,
  { body, allowed = [] }: { body?: object; allowed?: number[] } = {},
): Promise<unknown> {
  const response = await createEngine(socketPath).request(path, {
    method,
    headers: { "Content-Type": "application/json" },
    timeoutMs: CALL_TIMEOUT_MS,
    ...(body ? { body: JSON.stringify(body) } : {}),
  });
  const text = await response.text();
  if (allowed.includes(response.status)) return undefined;
  if (response.ok) return parseJson(text) ?? {};
  throw engineRejected(response.status, errorBody.safeParse(parseJson(text)).data?.message ?? text);
}

/** Repeats `attempt` in the background until it returns true. It outlasts an outage of the engine. */
export function cleanUpLater(attempt: () => Promise<boolean>): void {
  let failures = 0;
  const isFinal = (error: unknown) =>
    !isEngineUnavailable(error) && ++failures >= CLEANUP_FAILURES_MAX;
  void waitUntil({ ...ENGINE_WAIT, periodMs: 1_000 }, () => attempt().catch(isFinal));
}

export type Command = Attachment & {
  /**
   * Waits for the command to end.
   * @throws {ClusterError} if its output was cut off or its exit code is unknown.
   */
  exitCode(): Promise<number>;
};

/** Starts a command in a running container. */
export async function startCommand(
  socketPath: string,
  containerId: string,
  { args, hasInput = false, ...output }: Output & { args: string[]; hasInput?: boolean },
): Promise<Command> {
  const body = { Cmd: args, AttachStdin: hasInput, AttachStdout: true, AttachStderr: true };
  const path = `/containers/${containerId}/exec`;
  const { Id } = checkShape(await callEngine(socketPath, "POST", path, { body }), created);
  const attachment = await attach(socketPath, `/exec/${Id}/start`, "{}", output);
  const exitCode = async () => {
    const isComplete = await attachment.ended;
    for (let waitedMs = 0; isComplete && waitedMs < EXIT_WAIT_MS; waitedMs += EXIT_POLL_MS) {
      const state = await callEngine(socketPath, "GET", `/exec/${Id}/json`, { allowed: [404] });
      if (state === undefined) break;
      const { Running, ExitCode } = checkShape(state, execState);
      if (!Running && ExitCode !== null) return ExitCode;
      await Bun.sleep(EXIT_POLL_MS);
    }
    throw new ClusterError(
      "docker",
      "the container or the Docker Engine stopped during the command",
    );
  };
  return { ...attachment, exitCode };
}

export type JobContainerSpec = {
  /** What the image provides, for error messages. */
  program: string;
  name: string;
  hostname: string;
  image: string;
  registryAuth: string | undefined;
  hasNetwork: boolean;
  mounts: object[];
  /** Set if the container must not outlive its job (platform/engine/stray-jobs.ts). */
  jobLabel?: string;
  /** A script that runs before the container exits, if this process has died. */
  onOrphaned?: string;
};

/**
 * Starts a container for a job's commands, replacing any container of the same name. Its main process only waits for
 * the end of its input, so the container exits and is removed if this process dies.
 */
export async function startJobContainer(
  socketPath: string,
  spec: JobContainerSpec,
  signal: AbortSignal,
): Promise<{ id: string; remove(): Promise<void> }> {
  await pullIfMissing(socketPath, spec, signal);
  await removeContainer(socketPath, spec.name);
  const { jobLabel, onOrphaned = "" } = spec;
  const body = {
    Image: engineNameOf(spec.image) ?? spec.image,
    Hostname: spec.hostname,
    User: "0:0",
    ...(jobLabel !== undefined && { Labels: { [SANDBOX_LABEL]: jobLabel } }),
    Entrypoint: ["sh", "-c", `read -r _; ${onOrphaned}`],
    Healthcheck: { Test: ["NONE"] },
    OpenStdin: true,
    StdinOnce: true,
    HostConfig: {
      AutoRemove: true,
      NetworkMode: spec.hasNetwork ? "bridge" : "none",
      Mounts: spec.mounts,
      Tmpfs: { [RUN_DIR]: "mode=700" },
      LogConfig: { Type: "none" },
    },
  };
  const path = `/containers/create?name=${spec.name}`;
  const { Id: id } = checkShape(await callEngine(socketPath, "POST", path, { body }), created);
  let input: Attachment | undefined;
  let kill: (() => void) | undefined;
  const remove = async () => {
    kill?.();
    input?.close();
    await removeContainer(socketPath, id);
  };
  try {
    const ignored = { onStdout: () => {}, onStderr: () => {} };
    input = await attach(
      socketPath,
      `/containers/${id}/attach?stream=1&stdin=1&stdout=1`,
      "",
      ignored,
    );
    await callEngine(socketPath, "POST", `/containers/${id}/start`);
    if (jobLabel !== undefined) kill = await killerOf(createEngine(socketPath), id);
    await pinVolumes(createEngine(socketPath), id);
  } catch (error) {
    await remove();
    throw error;
  }
  return { id, remove };
}

/** Removes a container, and waits until it is gone, because the engine may already be removing it. */
async function removeContainer(socketPath: string, ref: string): Promise<void> {
  const path = `/containers/${ref}`;
  await callEngine(socketPath, "DELETE", `${path}?force=1&v=1`, { allowed: [404, 409] });
  const isGone = async () =>
    !(await callEngine(socketPath, "GET", `${path}/json`, { allowed: [404] }));
  if (await waitUntil({ periodMs: EXIT_POLL_MS, timeoutMs: CALL_TIMEOUT_MS }, isGone)) return;
  throw new ClusterError("docker", `the Docker Engine did not remove container ${ref}`);
}

async function hasImage(socketPath: string, image: string): Promise<boolean> {
  const path = `/images/${engineNameOf(image) ?? image}/json`;
  return (await callEngine(socketPath, "GET", path, { allowed: [404] })) !== undefined;
}

/** Loads the image into the engine if the cluster stores it. A job's container pulls only other images. */
export async function provideStoredImage(
  socketPath: string,
  image: string,
  load: (reference: string) => Promise<void>,
  program = "restic",
): Promise<void> {
  if (!isClusterReference(image) || (await hasImage(socketPath, image))) return;
  await load(image).catch((error: unknown) => {
    throw new ClusterError(
      "docker",
      `cannot load the ${program} image ${image}: ${reasonOf(error)}`,
    );
  });
}

async function pullIfMissing(
  socketPath: string,
  { program, image, registryAuth }: JobContainerSpec,
  signal: AbortSignal,
): Promise<void> {
  if (await hasImage(socketPath, image)) return;
  if (isClusterReference(image)) {
    throw new ClusterError(
      "docker",
      `the ${program} image ${image} is not on this host, and only a running cluster can provide it: try again, or use another image`,
    );
  }
  // Without a tag, the engine would pull every tag of the image.
  const fromImage = /[:@][^/]*$/.test(image) ? image : `${image}:latest`;
  const response = await createEngine(socketPath).request(
    `/images/create?${new URLSearchParams({ fromImage }).toString()}`,
    {
      method: "POST",
      headers: registryAuth === undefined ? {} : { "X-Registry-Auth": registryAuth },
      signal: AbortSignal.any([signal, AbortSignal.timeout(PULL_TIMEOUT_MS)]),
    },
  );
  const lastLine = (await response.text()).trim().split("\n").at(-1) ?? "";
  if (await hasImage(socketPath, image)) return;
  const failure = z.object({ message: z.string().optional(), error: z.string().optional() });
  const { message, error } = failure.safeParse(parseJson(lastLine)).data ?? {};
  throw new ClusterError(
    "docker",
    `cannot pull the ${program} image ${image}: ${message ?? error ?? lastLine}. Pull it on the node, store it with "shoal image push", or configure another image`,
  );
}
