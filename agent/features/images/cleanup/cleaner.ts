/** Removes unused images while the engine's disk is above the high watermark. See DESIGN.md. */
import { statfs } from "node:fs/promises";
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { ImageCleanup } from "../../../../core/objects/image-cleanup.ts";
import { isClusterReference } from "../../../../core/objects/image.ts";
import { sizeText } from "../../../../core/text.ts";
import {
  IMAGE_NAME_LENGTH_MAX,
  IMAGE_NAMES_MAX,
  IMAGES_PER_REQUEST_MAX,
  type LocalImage,
} from "../../../../net/rpc/image-schemas.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { imageDirOf } from "../../../platform/engine/image-dir.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { imageMatcher } from "../../../specs/images/needed-images.ts";

/** The leader's response is used for this long. After that, a deployment may have changed it. */
const RESPONSE_AGE_MS_MAX = 2_000;
/** The pause after a cleanup that missed its target. A full disk must not keep the leader busy. */
const STUCK_PAUSE_MS = 5 * 60_000;
const DELETE_TIMEOUT_MS = 60_000;
/** Several passes fit into the hour for which the cluster keeps an expired image (`expiryDelayMs`). */
const RELEASE_PERIOD_MS = 10 * 60_000;
/** Registries limit the requests for manifests. */
const REGISTRY_PAUSE_MS = 3_600_000;
const REGISTRY_ANSWERS_MAX = 10_000;
const REGISTRY_TIMEOUT_MS = 20_000;

const nameList = z.array(z.string()).nullish();
const imagesSchema = z.array(
  z.object({
    Id: z.string(),
    ParentId: z.string().default(""),
    RepoTags: nameList,
    RepoDigests: nameList,
    Created: z.number(),
    Size: z.number(),
  }),
);
const inspectSchema = z.object({ Id: z.string() });
const containersSchema = z.array(z.object({ ImageID: z.string() }));
const infoSchema = z.object({
  DockerRootDir: z.string(),
  DriverStatus: z.unknown().optional(),
  Containerd: z.object({ Address: z.string().optional() }).nullish(),
});

type Candidate = LocalImage & { sizeBytes: number };

export type CleanerDeps = {
  engine: Pick<Engine, "request" | "getJson">;
  /** Returns the images that nothing needs, and which of them the cluster stores. It throws without a leader. */
  askUnneeded(images: LocalImage[]): Promise<{ ids: string[]; loadableIds?: string[] }>;
  /** Runs `work` while no task of this node can look up or pull an image. It receives the tasks' image references. */
  holdImages<T>(work: (references: string[]) => Promise<T>): Promise<T>;
  /** Returns the used share of the file system that holds `dir`. */
  usedPercent?(dir: string): Promise<number>;
  log: Pick<Logger, "info" | "warn" | "debug">;
};

/** Returns the function that checks the disk once and removes images if needed. Its calls must not overlap. */
export function createCleaner(
  deps: CleanerDeps,
): (settings: ImageCleanup, signal: AbortSignal) => Promise<void> {
  const { engine, log, usedPercent = diskUsedPercent } = deps;
  /** When each image was first seen without a container. It is tracked only during a cleanup or release. */
  let unusedSinceMs = new Map<string, number>();
  let state: "idle" | "cleaning" | "stuck" = "idle";
  let paused: { settings: ImageCleanup; untilMs: number } | undefined;
  let releasedAtMs = -Infinity;
  const notInRegistry = createRecent<number>(REGISTRY_ANSWERS_MAX);

  /** Returns the images that may be old enough to remove, oldest first, and whether others are still too young. */
  const findCandidates = async (minAgeMs: number) => {
    const images = checkShape(await engine.getJson("/images/json?all=1"), imagesSchema);
    const inUse = await containerImages(engine);
    const unused = images.filter(({ Id }) => !inUse.has(Id));
    const nowMs = performance.now();
    unusedSinceMs = new Map(unused.map(({ Id }) => [Id, unusedSinceMs.get(Id) ?? nowMs]));
    const parents = new Set(images.map(({ ParentId }) => ParentId));
    const leaves = unused.filter(({ Id }) => !parents.has(Id));
    const old = leaves.filter(({ Id }) => nowMs - (unusedSinceMs.get(Id) ?? nowMs) >= minAgeMs);
    const candidates = old
      .toSorted((a, b) => a.Created - b.Created)
      .map(({ Id, RepoTags, RepoDigests, Size }) => ({
        id: Id,
        names: [...(RepoTags ?? []), ...(RepoDigests ?? [])].filter(
          (name) => !name.startsWith("<none>"),
        ),
        sizeBytes: Size,
      }));
    return { candidates: candidates.filter(fitsRequest), hasYoung: old.length < leaves.length };
  };

  /** A digest alone proves nothing: the containerd store gives one to local builds, and registries delete images. */
  const canPull = async ({ id, names }: Candidate) => {
    if (performance.now() < (notInRegistry.get(id) ?? 0)) return false;
    for (const name of names.filter((it) => it.includes("@") && !isClusterReference(it)))
      if (await registryHas(engine, name)) return true;
    notInRegistry.set(id, performance.now() + REGISTRY_PAUSE_MS);
    return false;
  };

  /** Removes candidates in order until `isDone`, and returns their number. */
  const removeUntil = async (
    settings: ImageCleanup,
    candidates: Candidate[],
    isDone: () => Promise<boolean>,
  ) => {
    let removedCount = 0;
    let last = { ids: [] as string[], loadableIds: [] as string[], untilMs: 0, untilIndex: 0 };
    const ask = async (index: number) => {
      if (index < last.untilIndex && performance.now() <= last.untilMs) return last;
      const batch = candidates.slice(index, index + IMAGES_PER_REQUEST_MAX);
      const { ids, loadableIds = [] } = await deps.askUnneeded(
        batch.map(({ id, names }) => ({ id, names })),
      );
      const untilMs = performance.now() + RESPONSE_AGE_MS_MAX;
      return (last = { ids, loadableIds, untilMs, untilIndex: index + batch.length });
    };
    for (const [index, image] of candidates.entries()) {
      const { ids, loadableIds } = await ask(index);
      if (!ids.includes(image.id)) continue;
      if (await isDone()) break;
      if (settings.isRecoverableOnly && !loadableIds.includes(image.id)) {
        // The leader's response may expire while the registry is asked.
        if (!(await canPull(image)) || !(await ask(index)).ids.includes(image.id)) continue;
      }
      if (await removeImage(deps, image)) removedCount += 1;
    }
    return removedCount;
  };

  /** Removes unneeded cluster images even if there is space, because later they could not be loaded again. */
  const release = async (settings: ImageCleanup, signal: AbortSignal) => {
    if (performance.now() - releasedAtMs < RELEASE_PERIOD_MS) return;
    const { candidates } = await findCandidates(Math.min(settings.minAgeMs, RELEASE_PERIOD_MS));
    const loaded = candidates.filter(
      ({ names }) => names.some(isClusterReference) && names.every(isClusterReference),
    );
    await removeUntil(settings, loaded, async () => signal.aborted);
    releasedAtMs = performance.now();
  };

  return async (settings, signal) => {
    const { highPercent, lowPercent, minAgeMs, isRecoverableOnly } = settings;
    // The engine may have been restarted with other storage.
    const info = checkShape(await engine.getJson("/info"), infoSchema);
    const dir = imageDirOf(info) ?? info.DockerRootDir;
    if (isRecoverableOnly) await release(settings, signal);
    if (state !== "cleaning" && (await usedPercent(dir)) < highPercent) {
      state = "idle";
      if (!isRecoverableOnly) unusedSinceMs.clear();
      return;
    }
    // Other settings get a report of their own.
    const wasStuck = state === "stuck" && Bun.deepEquals(paused?.settings, settings);
    if (wasStuck && paused?.settings === settings && performance.now() < paused.untilMs) return;
    if (!wasStuck) state = "cleaning";
    const isDone = async () => signal.aborted || (await usedPercent(dir)) < lowPercent;
    // Removing an image can turn its parent into a candidate.
    while (!(await isDone())) {
      const { candidates, hasYoung } = await findCandidates(minAgeMs);
      if ((await removeUntil(settings, candidates, isDone)) > 0) continue;
      if (hasYoung && !wasStuck) return;
      state = "stuck";
      paused = { settings, untilMs: performance.now() + STUCK_PAUSE_MS };
      const used = Math.round(await usedPercent(dir));
      if (wasStuck || used < highPercent || signal.aborted) return;
      log.warn(
        { dir, usedPercent: used, highPercent },
        `The Docker Engine's disk is above the high watermark, but all remaining images are needed${isRecoverableOnly ? " or could not be pulled again" : ""}: free space in another way`,
      );
      return;
    }
    state = "idle";
  };
}

async function registryHas(engine: CleanerDeps["engine"], name: string): Promise<boolean> {
  try {
    const response = await engine.request(`/distribution/${name}/json`, {
      timeoutMs: REGISTRY_TIMEOUT_MS,
    });
    await response.text();
    return response.ok;
  } catch (error) {
    if (error instanceof ClusterError) return false;
    throw error;
  }
}

function fitsRequest(image: LocalImage): boolean {
  const isShort = (name: string) => name.length <= IMAGE_NAME_LENGTH_MAX;
  return image.names.length <= IMAGE_NAMES_MAX && image.names.every(isShort);
}

async function containerImages(engine: CleanerDeps["engine"]): Promise<Set<string>> {
  const containers = checkShape(await engine.getJson("/containers/json?all=1"), containersSchema);
  return new Set(containers.map(({ ImageID }) => ImageID));
}

/** Returns true if the image was removed. */
function removeImage({ engine, holdImages, log }: CleanerDeps, image: Candidate): Promise<boolean> {
  const { id, sizeBytes } = image;
  return holdImages(async (references) => {
    // The engine removes a tag of an image that is in use, as long as the image has another one.
    if (imageMatcher(references)(image) || (await containerImages(engine)).has(id)) return false;
    // Without force, the engine removes an image that has several names only through its last name.
    for (const name of [...image.names, id]) {
      const found = await engine.request(`/images/${name}/json`);
      if (found.status === 404) continue;
      // A build or pull may have moved the tag to another image.
      if (!found.ok || checkShape(await found.json(), inspectSchema).Id !== id) return false;
      const request = { method: "DELETE", timeoutMs: DELETE_TIMEOUT_MS } as const;
      const response = await engine.request(`/images/${name}?noprune=1`, request);
      if (response.ok || response.status === 404) continue;
      log.debug({ image: name, err: await response.text() }, "The engine kept an unused image");
      return false;
    }
    log.info({ id, names: image.names, size: sizeText(sizeBytes) }, "Removed an unused image");
    return true;
  });
}

/** Computes the same figure as `df`, which does not count the blocks that are reserved for root. */
async function diskUsedPercent(dir: string): Promise<number> {
  const { blocks, bfree, bavail } = await statfs(dir);
  const used = blocks - bfree;
  return used === 0 ? 0 : (100 * used) / (used + bavail);
}
