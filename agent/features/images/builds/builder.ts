/** Runs the builds of this node within its limits, and streams their output (DESIGN.md). */
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { createFairLimit } from "../../../platform/host/fair-limit.ts";
import type { BaseImagePolicy } from "./base-images.ts";
import { keepStages, sweepCache } from "./cache.ts";
import { adminOnly, parseDockerfile } from "./dockerfile.ts";
import { buildWithEngine } from "./engine-build.ts";
import type { BuildEvent, BuildResult } from "./protocol.ts";
import { readBuildRequest } from "./request.ts";

const BUILDS_MAX = 4;
const BUILD_TIMEOUT_MS = 3_600_000;
/** Only a write reveals that a TLS client has gone. It also keeps the connection open while a step is silent. */
const KEEPALIVE_MS = 2_000;
const SWEEP_INTERVAL_MS = 3_600_000;
/** The build waits for a client that is this many events behind. */
const EVENTS_BUFFERED_MAX = 64;

export type BuildJob = BaseImagePolicy & {
  stack: string;
  user: string | undefined;
  body: ReadableStream<Uint8Array> | null;
  /** Fires if the client disconnects. */
  signal: AbortSignal;
  /** Stores the built image in the cluster. */
  store(image: { id: string; name: string; signal: AbortSignal }): Promise<BuildResult>;
};

export type Builder = {
  /**
   * Resolves with the response body once the request has been read. Later failures are events in that body.
   * @throws {ClusterError} if the request is invalid or not allowed, or too many builds are running.
   */
  start(job: BuildJob): Promise<ReadableStream<string>>;
};

export type BuilderDeps = {
  engine: Engine;
  nowMs(): number;
  reportBug(where: string, error: unknown): void;
  timeoutMs?: number;
};

export function createBuilder(deps: BuilderDeps): Builder {
  const { engine, timeoutMs = BUILD_TIMEOUT_MS } = deps;
  const limit = createFairLimit(BUILDS_MAX, () => "builds on this node");
  let running = 0;
  let sweeping = Promise.resolve();
  let sweepTimer: Timer | undefined;
  /** A build's finished stages have no tag yet, so a sweep and a build never overlap. */
  const sweep = () => {
    if (running > 0) return;
    sweeping = sweeping.then(async () => {
      const isNeededAgain = await sweepCache(engine, deps.nowMs()).catch((error: unknown) => {
        if (!(error instanceof ClusterError)) deps.reportBug("build cache", error);
        return true;
      });
      clearTimeout(sweepTimer);
      if (isNeededAgain) sweepTimer = setTimeout(sweep, SWEEP_INTERVAL_MS).unref();
    });
  };

  const run = async (
    job: BuildJob,
    hooks: { signal: AbortSignal; onReceived(): void; log(text: string): Promise<void> },
  ) => {
    const request = await readBuildRequest(job.body, hooks.signal);
    const { options } = request;
    if (options.Network === "host" && !job.isAdmin)
      throw adminOnly("The host's network", 'Remove "build.network"');
    const { Os, Arch, Version } = await engine.version();
    const platform = `${String(Os)}/${String(Arch)}`;
    if (options.Platform !== undefined && options.Platform !== platform) {
      throw new ClusterError(
        "failed-precondition",
        `The image must be for ${options.Platform}, but this manager is ${platform}. Connect to a manager of that platform, or build on a machine with Docker`,
      );
    }
    const dockerfile = parseDockerfile(options.Dockerfile, {
      args: options.Args,
      target: options.Target,
      platform,
      isAdmin: job.isAdmin,
      engineVersion: Version,
    });
    await sweeping;
    const stageIds = await buildWithEngine(engine, {
      ...job,
      ...request,
      ...hooks,
      dockerfile,
      platform,
    });
    await keepStages(engine, { stack: job.stack, image: options.Image }, stageIds);
    const id = stageIds.at(-1) ?? "";
    return { ...(await job.store({ id, name: options.Image, signal: hooks.signal })), ID: id };
  };

  return {
    start: (job) => {
      const release = limit.acquire(job.user);
      running += 1;
      const abort = new AbortController();
      const cancel = () => abort.abort(new ClusterError("unavailable", "The client disconnected"));
      job.signal.addEventListener("abort", cancel);
      const timer = setTimeout(
        () =>
          abort.abort(
            new ClusterError(
              "deadline",
              `The build exceeded the limit of ${timeoutMs / 60_000} minutes. Build on a machine with Docker`,
            ),
          ),
        timeoutMs,
      );
      const events = createEventStream(abort.signal, cancel);
      const response = Promise.withResolvers<ReadableStream<string>>();
      let isReceived = false;
      const onReceived = () => {
        isReceived = true;
        response.resolve(events.open());
      };
      const finish = async () => {
        try {
          events.end({
            Result: await run(job, {
              signal: abort.signal,
              onReceived,
              log: (Output) => events.send({ Output }),
            }),
          });
        } catch (cause) {
          const error: unknown = abort.signal.aborted ? abort.signal.reason : cause;
          if (isReceived && !(error instanceof ClusterError)) deps.reportBug("build", error);
          response.reject(error);
          events.end({ Error: reasonOf(error) });
        } finally {
          clearTimeout(timer);
          cancel();
          release();
          running -= 1;
          sweep();
        }
      };
      void finish();
      return response.promise;
    },
  };
}

/** A response body of JSON lines. `send` waits while the client is behind, until the signal fires. */
function createEventStream(signal: AbortSignal, onCancel: () => void) {
  let controller: ReadableStreamDefaultController<string> | undefined;
  let keepalive: Timer | undefined;
  let wake: (() => void) | undefined;
  const hasRoom = () => (controller?.desiredSize ?? 1) > 0;
  const write = (event: BuildEvent) => controller?.enqueue(`${JSON.stringify(event)}\n`);
  signal.addEventListener("abort", () => wake?.());
  return {
    open: () =>
      new ReadableStream<string>(
        {
          start: (opened) => {
            controller = opened;
            // The server sends the headers only with the first bytes of the body.
            write({});
            keepalive = setInterval(() => hasRoom() && write({}), KEEPALIVE_MS);
          },
          pull: () => wake?.(),
          cancel: () => {
            controller = undefined;
            onCancel();
          },
        },
        { highWaterMark: EVENTS_BUFFERED_MAX },
      ),
    send: async (event: BuildEvent) => {
      signal.throwIfAborted();
      write(event);
      if (!hasRoom()) await new Promise<void>((resolve) => (wake = resolve));
    },
    end: (event: BuildEvent) => {
      clearInterval(keepalive);
      write(event);
      controller?.close();
    },
  };
}
