/**
 * Makes sure that a task's image is present before its container is created.
 *
 * - A missing image is pulled, and a failed pull fails the task.
 * - An image that is present and pinned by digest or ID is used without contacting the registry.
 * - A tag that is present is pulled again, and a failed pull falls back to the local image.
 * - An image that the cluster stores is loaded from there if it is missing, whatever the pull policy.
 *
 * `PullPolicy` (label shoal.pull) overrides this: `missing` skips the pull of a present tag, `never` never pulls, and
 * `always` fails the task if the tag cannot be pulled. Before a pull, the layers may be fetched through the image cache
 * that nodes on the same LAN share (site-seeds.ts).
 *
 * Unlike in Swarm, concurrent tasks share one pull. If the image is already present and the registry does not respond,
 * tasks stop waiting 15 s after the pull began.
 *
 * Source: moby daemon/cluster/executor/container/adapter.go pullImage, controller.go Prepare.
 */
import { ClusterError, hasReason } from "../../../core/errors.ts";
import type { ContainerSpec, RanImage } from "../../../core/objects/task.ts";
import { within } from "../../../net/wait.ts";
import { OPTION_LABEL_PREFIX } from "../../specs/options/container-options.ts";
import { imageReference } from "./container-spec.ts";
import { isEngineUnavailable } from "../../platform/engine/errors.ts";
import type { Docker } from "./docker.ts";
import { isClusterReference } from "../../../core/objects/image.ts";

/**
 * Fetches an image through the cache shared by the nodes on this LAN. Resolves when the engine can start its own pull.
 * `onAnswer` is called once the registry has responded.
 * @throws {ClusterError} with the reason `rate-limited` if the engine must not contact the registry now.
 */
export type Seed = (
  request: { reference: string; auth?: string },
  onAnswer: () => void,
) => Promise<{ pulled(): void }>;

export type ImageSpec = Pick<ContainerSpec, "Image" | "PullOptions" | "EngineOptions">;

export type Images = {
  /**
   * Resolves when the image is present.
   * @param onFetch called when the task has to wait for a pull.
   * @throws {ClusterError} with code `docker` if the image cannot be pulled (for example `No such image: x:latest`), or
   * `unavailable` if the engine is down. The error has the reason `rate-limited` if pulls are paused because of the
   * registry's rate limit.
   */
  ensure(spec: ImageSpec, onFetch?: () => void): Promise<void>;
};

export type ImageOptions = {
  /** How long a task waits for the registry's first response if the image is already present locally. */
  silenceMaxMs?: number;
  /** For this long after a failed pull, the local copy of the image is used without contacting the registry. */
  failureMemoryMs?: number;
  nowMs?: () => number;
  /** Fetches the image through the cache that nodes on the same LAN share, before the engine pulls it. */
  seed?: Seed;
  /** Loads an image that the cluster stores into the engine. */
  loadFromCluster?(reference: string): Promise<void>;
};

/** The default registry timeout, about equal to the engine's own connection timeout. */
const REGISTRY_TIMEOUT_MS = 15_000;
/**
 * How long a failed pull is remembered. This is long enough that a burst of tasks tries the registry only once, and
 * short enough that the registry is used again soon after it recovers.
 */
const FAILURE_MEMORY_MS = 2_000;
const FAILURES_MAX = 256;

type Pull = {
  /** Resolves when the pull has finished, with `error` set if it failed. Never rejects. */
  outcome: Promise<{ error?: unknown }>;
  /** `hasAnswered` is set once the registry has responded and only the download remains. */
  progress: { hasAnswered: boolean; startedAtMs: number };
};

export function createImages(docker: Docker, options: ImageOptions = {}): Images {
  const {
    silenceMaxMs = REGISTRY_TIMEOUT_MS,
    failureMemoryMs = FAILURE_MEMORY_MS,
    nowMs = () => Date.now(),
    seed,
  } = options;
  const pulls = new Map<string, Pull>();
  const failedAtMs = new Map<string, number>();

  const pullSeeded = async (
    reference: string,
    registryAuth: string | undefined,
    onAnswer: () => void,
  ) => {
    const request = { reference, ...(registryAuth ? { auth: registryAuth } : {}) };
    const seeded = await seed?.(request, onAnswer);
    try {
      await docker.pullImage(reference, registryAuth, onAnswer);
    } finally {
      seeded?.pulled();
    }
  };
  const start = (key: string, reference: string, registryAuth: string | undefined): Pull => {
    const progress = { hasAnswered: false, startedAtMs: nowMs() };
    const onAnswer = () => {
      progress.hasAnswered = true;
    };
    const outcome = pullSeeded(reference, registryAuth, onAnswer).then(
      () => {
        pulls.delete(key);
        return {};
      },
      (error: unknown) => {
        pulls.delete(key);
        rememberFailure(key);
        return { error };
      },
    );
    const pull = { progress, outcome };
    pulls.set(key, pull);
    return pull;
  };
  const rememberFailure = (key: string) => {
    for (const [other, atMs] of failedAtMs) {
      if (nowMs() - atMs < failureMemoryMs && failedAtMs.size < FAILURES_MAX) break;
      failedAtMs.delete(other);
    }
    // Delete before setting, so that the map stays ordered from oldest to newest.
    failedAtMs.delete(key);
    failedAtMs.set(key, nowMs());
  };

  /** Pulls a tag that is already present, in case it now points to a newer image. Registry failures are ignored. */
  const refresh = async (key: string, reference: string, auth: string | undefined) => {
    const failed = failedAtMs.get(key);
    if (failed !== undefined && nowMs() - failed < failureMemoryMs) return;
    const pull = pulls.get(key) ?? start(key, reference, auth);
    const outcome = await awaitPullOrTimeout(pull, silenceMaxMs, nowMs);
    if (isEngineUnavailable(outcome?.error)) throw outcome?.error;
  };

  return {
    ensure: async ({ Image, PullOptions, EngineOptions }, onFetch) => {
      const reference = imageReference(Image);
      if (isClusterReference(Image)) {
        if (await docker.hasImage(reference)) return;
        onFetch?.();
        return options.loadFromCluster?.(Image);
      }
      const registryAuth = PullOptions?.RegistryAuth;
      // The key includes the credentials, so that a task never shares a pull made with another service's credentials.
      const key = `${reference} ${registryAuth ?? ""}`;
      const policy = EngineOptions?.PullPolicy;
      const mustPull = policy === "always" && !isExact(reference);
      if (!mustPull && (await docker.hasImage(reference))) {
        if (!isExact(reference) && policy === undefined)
          await refresh(key, reference, registryAuth);
        return;
      }
      if (policy === "never") {
        throw new ClusterError(
          "docker",
          `No such image: ${reference} (the image is not on this node, and ${OPTION_LABEL_PREFIX}pull is never)`,
        );
      }
      onFetch?.();
      const { error } = await (pulls.get(key) ?? start(key, reference, registryAuth)).outcome;
      if (error === undefined) return;
      if (isEngineUnavailable(error) || !(error instanceof ClusterError)) throw error;
      if (hasReason(error, "rate-limited")) throw error;
      if (mustPull) {
        throw new ClusterError(
          "docker",
          `Cannot pull ${reference} (required by ${OPTION_LABEL_PREFIX}pull=always): ${error.message}`,
          { details: error.details, cause: error },
        );
      }
      // As in Swarm, ignore the failed pull if the image was loaded manually in the meantime.
      if (await docker.hasImage(reference)) return;
      // Use Swarm's message, and add the pull error that Swarm only logs.
      throw new ClusterError("docker", `No such image: ${reference} (pull: ${error.message})`, {
        details: error.details,
        cause: error,
      });
    },
  };
}

/**
 * Returns a reference to the image that ran before a rollback. A node that has not run it may have its own build of
 * it, which counts if it is as old. `ensure` provides whatever the tag names now.
 * @throws {ClusterError} with code `docker` if the node has only a newer image.
 */
export async function findRanImage(
  docker: Pick<Docker, "findImage">,
  { image, ids, atMs }: RanImage,
  ensure: () => Promise<unknown>,
): Promise<string> {
  const tag = imageReference(image);
  if (ids.includes((await docker.findImage(tag))?.id ?? "")) return tag;
  for (const id of ids) if (await docker.findImage(id)) return id;
  await ensure();
  const found = await docker.findImage(tag);
  if (!found || ids.includes(found.id) || found.taggedAtMs <= atMs) return tag;
  throw new ClusterError(
    "docker",
    `No such image: ${ids[0]} (it ran as ${tag} before the rollback, and that tag has another image now: load it on this node, or update the service with --force to use the tag)`,
  );
}

/** Returns true for an immutable reference: a digest or an image ID. */
function isExact(reference: string): boolean {
  return reference.includes("@") || /^(sha256:)?[0-9a-f]{64}$/.test(reference);
}

/** Waits for the pull's outcome. Returns `undefined` if the registry does not respond within `silenceMaxMs`. */
async function awaitPullOrTimeout(
  pull: Pull,
  silenceMaxMs: number,
  nowMs: () => number,
): Promise<{ error?: unknown } | undefined> {
  const { progress } = pull;
  if (progress.hasAnswered) return pull.outcome;
  const remainingMs = Math.max(0, progress.startedAtMs + silenceMaxMs - nowMs());
  const outcome = await within(pull.outcome, remainingMs);
  return outcome === undefined && progress.hasAnswered ? pull.outcome : outcome;
}
