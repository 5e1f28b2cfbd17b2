/**
 * Keeps the stages of each image's latest build in the engine, where they are the cache of its next build, and removes
 * what is older. The engine's tags are the only state. BuildKit's records have no owner,
 * so they are left to the engine.
 */
import { z } from "zod";
import type { Engine } from "../../../platform/engine/client.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { TEMPORARY_REPOSITORY } from "../store/engine-push.ts";
import { removeImage, tagImage } from "./engine-images.ts";

/** The first step of every stage sets this label. It separates the stacks' caches, and marks the images as shoal's. */
export const BUILD_LABEL = "shoal.build.stack";
const CACHE_REPOSITORY = "build-cache.shoal.internal/stage";
const HOUR_MS = 3_600_000;
const UNUSED_MS_MAX = 7 * 24 * HOUR_MS;
/** The steps of a failed build are kept this long, so that the next attempt can use them. */
const UNTAGGED_MS_MAX = HOUR_MS;
const STAGES_MAX = 100;
/** No build takes this long, so an older temporary name was left by a process that died. */
const TEMPORARY_MS_MAX = 2 * HOUR_MS;

const names = z.array(z.string()).nullish();
const listSchema = z.array(
  z.object({ Id: z.string(), Created: z.number(), RepoTags: names, RepoDigests: names }),
);
const tagTimeSchema = z.object({
  Metadata: z.object({ LastTagTime: z.string().optional() }).optional(),
});

/** What a cache belongs to: an image name in a stack. */
type CacheKey = { stack: string; image: string };

function tagPrefix({ stack, image }: CacheKey): string {
  return `${Bun.SHA256.hash(`${stack} ${image}`, "hex").slice(0, 16)}-`;
}

/** Returns the name that an image has in the engine if it is a stage of the latest build of `key`. */
export function stageName(key: CacheKey, id: string): string {
  return `${CACHE_REPOSITORY}:${tagPrefix(key)}${id.replace("sha256:", "")}`;
}

/** Makes the stages the cache of `key`, in place of its earlier stages. */
export async function keepStages(
  engine: Engine,
  key: CacheKey,
  stageIds: readonly string[],
): Promise<void> {
  const prefix = tagPrefix(key);
  // A tag contains the image's ID, so that another stack cannot guess it and run the image.
  const tags = stageIds.map((id) => ({ id, tag: prefix + id.replace("sha256:", "") }));
  for (const { id, tag } of tags) await tagImage(engine, id, `${CACHE_REPOSITORY}:${tag}`);
  for (const name of (await listBuilt(engine)).flatMap(({ RepoTags }) => RepoTags ?? [])) {
    const isCurrent = tags.some(({ tag }) => name.endsWith(tag));
    if (name.startsWith(`${CACHE_REPOSITORY}:${prefix}`) && !isCurrent)
      await removeImage(engine, name);
  }
}

/** Removes unused stages and the remains of failed builds. Returns whether anything is left for a later sweep. */
export async function sweepCache(engine: Engine, nowMs: number): Promise<boolean> {
  const stages: { name: string; usedMs: number }[] = [];
  const hadTemporaryNames = await removeTemporaryNames(engine, nowMs);
  const images = await listBuilt(engine);
  for (const { Id, Created, RepoTags, RepoDigests } of images) {
    const tags = (RepoTags ?? []).filter((name) => !name.startsWith("<none>"));
    // A task's image also has the label, but it was pulled and so has a digest.
    const isPulled = (RepoDigests ?? []).some((name) => !name.startsWith("<none>"));
    if (tags.length === 0 && !isPulled && nowMs - Created * 1_000 > UNTAGGED_MS_MAX)
      await removeImage(engine, Id);
    for (const name of tags.filter((tag) => tag.startsWith(`${CACHE_REPOSITORY}:`))) {
      const { Metadata } = checkShape(await engine.getJson(`/images/${Id}/json`), tagTimeSchema);
      stages.push({
        name,
        usedMs: Math.max(Created * 1_000, Date.parse(Metadata?.LastTagTime ?? "") || 0),
      });
    }
  }
  for (const [rank, { name, usedMs }] of stages.toSorted((a, b) => b.usedMs - a.usedMs).entries()) {
    if (rank >= STAGES_MAX || nowMs - usedMs > UNUSED_MS_MAX) await removeImage(engine, name);
  }
  return hadTemporaryNames || images.length > 0;
}

/** Returns whether it found any. */
async function removeTemporaryNames(engine: Engine, nowMs: number): Promise<boolean> {
  const images = await list(engine, { reference: [`127.0.0.1:*/${TEMPORARY_REPOSITORY}`] });
  for (const name of images.flatMap(({ RepoTags }) => RepoTags ?? [])) {
    const [, madeAtMs] = name.split(`/${TEMPORARY_REPOSITORY}:`);
    if (nowMs - Number.parseInt(madeAtMs ?? "", 10) > TEMPORARY_MS_MAX)
      await removeImage(engine, name);
  }
  return images.length > 0;
}

function listBuilt(engine: Engine) {
  return list(engine, { label: [BUILD_LABEL] });
}

async function list(engine: Engine, filters: Record<string, string[]>) {
  const query = encodeURIComponent(JSON.stringify(filters));
  return checkShape(await engine.getJson(`/images/json?filters=${query}`), listSchema);
}
