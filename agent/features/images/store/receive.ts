/** The manager's side of a push: finds the missing layers, makes the copies and records the image. */
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import type { NodeId, UnixMs } from "../../../../core/ids.ts";
import { blobsOf, type ClusterImage, type ImageBlob } from "../../../../core/objects/image.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { DEPLOYMENTS_LEVEL, hasDataIdentity, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { within } from "../../../../net/wait.ts";
import { type CopyDeps, isPermanent, makeCopies, planCopies } from "./copy.ts";
import { digestOf, type ImageContent, imageIdOf, parseConfig } from "./manifest.ts";
import { referenceOf, repositoryOf, requireTag } from "./names.ts";
import type { PushRequest, PushResponse } from "./protocol.ts";
import { COPIES, holdersOf, trimCopies } from "../../../specs/images/retention.ts";
import type { ImageStore } from "./store.ts";

const IMAGES_MAX = 2_000;
const TAGS_MAX = 100;
/** A request waits this long for the copies. The sender then asks again, which keeps the connection active. */
const WAIT_MS = 2_000;
/** How long a failure waits for the sender's next request. */
const FAILURE_KEPT_MS = 5_000;

export type ReceiverDeps = CopyDeps & { store: ImageStore };

/** The cluster as the pushing user may use it. */
export type PushContext = {
  read<T>(read: (view: ClusterView) => T): Promise<T>;
  /** Proposes the actions, and builds them again after a conflict. */
  propose(build: (view: ClusterView) => StoreAction[]): Promise<void>;
  /** A push may reuse only the layers of images that the user can see. */
  isVisible(image: ClusterImage): boolean;
  nowMs(): UnixMs;
};

type Content = ImageContent & Pick<ClusterImage, "architecture" | "workDigest">;
type Job = { copiedBytes: number; done: Promise<PushResponse> };

/** Returns the owner of a stack's uploads. */
export function ownerOf(stack: string | undefined): string {
  return stack ?? "";
}

export function requireImageStore(view: ClusterView): void {
  requireLevel(view, DEPLOYMENTS_LEVEL, "images without a registry");
}

export function createReceiver(deps: ReceiverDeps, waitMs = WAIT_MS) {
  const jobs = new Map<string, Job>();

  const start = (
    key: string,
    run: (onCopied: (bytes: number) => void) => Promise<PushResponse>,
  ) => {
    const job: Job = {
      copiedBytes: 0,
      done: run((bytes) => {
        job.copiedBytes += bytes;
      }),
    };
    const forget = () => jobs.get(key) === job && jobs.delete(key);
    job.done.then(forget, () => setTimeout(forget, FAILURE_KEPT_MS).unref());
    jobs.set(key, job);
    return job;
  };

  return async (context: PushContext, request: PushRequest): Promise<PushResponse> => {
    const tag = requireTag(request.Name);
    const key = JSON.stringify([request.Stack, request.ID, tag, request.Keep]);
    let job = jobs.get(key);
    if (!job) {
      const found = await findBlobs(deps, context, request);
      if ("State" in found) return found;
      const target = { ...found, tag, isKept: request.Keep };
      job = jobs.get(key) ?? start(key, (onCopied) => storeImage(deps, context, target, onCopied));
    }
    try {
      const response = await within(job.done, waitMs);
      return response ?? { State: "replicating", CopiedBytes: job.copiedBytes };
    } catch (error) {
      if (jobs.get(key) === job) jobs.delete(key);
      throw error;
    }
  };
}

/** Returns the image's content and the digests of its uploads, or the response that lists the missing blobs. */
async function findBlobs(
  deps: ReceiverDeps,
  context: PushContext,
  { ID, Layers, Config, Stack: stack }: PushRequest,
): Promise<{ content: Content; uploads: Set<string> } | PushResponse> {
  const owner = ownerOf(stack);
  const config = Config === undefined ? undefined : Buffer.from(Config, "base64");
  const { images, holders, hasDigests } = await context.read((view) => {
    requireImageStore(view);
    const visible = view.images().filter((image) => context.isVisible(image));
    return {
      images: visible,
      holders: holdersOf(view, visible),
      hasDigests: hasDataIdentity(view),
    };
  });
  const twin = images.find((image) => image.config.digest === ID);
  const parsed = config
    ? parseConfig(config)
    : twin && { ...twin, layers: twin.layers.map(({ digest }) => digest) };
  if ((config && digestOf(config) !== ID) || (parsed && parsed.layers.join() !== Layers.join())) {
    const message = "Cannot store the image: its ID or its layers do not match its configuration";
    throw new ClusterError("invalid-argument", message);
  }
  const digests = new Set([ID, ...Layers]);
  const known = new Map(
    images
      .flatMap(blobsOf)
      .flatMap((blob) => (digests.has(blob.digest) ? [[blob.digest, blob]] : [])),
  );
  const stored = await confirmStored(deps, [...known.values()], holders);
  if (config && !stored.has(ID)) {
    const at = Math.min((await deps.store.uploaded(owner, ID)).offset, config.length);
    await deps.store.upload(owner, {
      digest: ID,
      size: config.length,
      at,
      bytes: config.subarray(at),
    });
  }
  const sizes = new Map<string, number>();
  const uploads = new Set<string>();
  const missing: { Digest: string; Offset: number }[] = [];
  for (const digest of digests) {
    const { offset, isComplete } = await deps.store.uploaded(owner, digest);
    if (isComplete) uploads.add(digest);
    const size = isComplete ? offset : stored.has(digest) ? known.get(digest)?.size : undefined;
    if (size === undefined || (digest === ID && !parsed))
      missing.push({ Digest: digest, Offset: offset });
    else sizes.set(digest, size);
  }
  if (missing.length > 0 || !parsed) return { State: "incomplete", Missing: missing };
  const blobOf = (digest: string) => ({ digest, size: sizes.get(digest) ?? 0 });
  const content = {
    ...(stack === undefined ? {} : { stack }),
    architecture: parsed.architecture,
    config: blobOf(ID),
    layers: Layers.map(blobOf),
    ...(hasDigests && parsed.workDigest !== undefined && { workDigest: parsed.workDigest }),
  };
  return { content, uploads };
}

/** Returns the digests of the blobs that a node really has. A record may be outdated, as after a restore. */
export async function confirmStored(
  { selfId, holderOf }: CopyDeps,
  blobs: ImageBlob[],
  holders: ReadonlyMap<string, ReadonlySet<NodeId>>,
): Promise<Set<string>> {
  const stored = new Set<string>();
  const nodeIds = blobs.flatMap(({ digest }) => [...(holders.get(digest) ?? [])]);
  for (const nodeId of new Set([selfId, ...nodeIds])) {
    const asked = blobs.filter(
      ({ digest }) => !stored.has(digest) && holders.get(digest)?.has(nodeId),
    );
    if (asked.length === 0) continue;
    try {
      const lacking = new Set(await holderOf(nodeId).lacking(asked));
      for (const { digest } of asked) if (!lacking.has(digest)) stored.add(digest);
    } catch (error) {
      // The sender uploads the blobs of a node that does not respond.
      if (!(error instanceof ClusterError)) throw error;
    }
  }
  return stored;
}

type Target = { content: Content; uploads: Set<string>; tag: string; isKept: boolean };

async function storeImage(
  deps: ReceiverDeps,
  context: PushContext,
  target: Target,
  onCopied: (bytes: number) => void,
): Promise<PushResponse> {
  const { content, uploads, tag } = target;
  const owner = ownerOf(content.stack);
  const { plan, nodeCount } = await context.read((view) => {
    // Check the limits before the copies are made.
    recordActions(view, target, [], 0);
    const planned = planCopies(view, deps.selfId, blobsOf(content), uploads);
    return { plan: planned, nodeCount: view.nodes().length };
  });
  // A concurrent push of the same stack may have stored and discarded an upload. The next request then finds the blob.
  for (const digest of uploads) {
    await deps.store.adopt(owner, digest).catch((error: unknown) => {
      throw new ClusterError("unavailable", reasonOf(error));
    });
  }
  const { copies, failures } = await makeCopies(deps, plan, onCopied);
  const wanted = Math.max(1, Math.min(COPIES, plan.targets.length));
  if (copies.length < wanted) {
    const reasons = failures.map(({ message }) => message).join("; ") || "no node is ready";
    throw new ClusterError(
      isPermanent(failures) ? "failed-precondition" : "unavailable",
      `Cannot store ${tag} on ${wanted === 1 ? "a node" : `${wanted} nodes`}: ${reasons}`,
    );
  }
  await context.propose((view) => recordActions(view, target, copies, context.nowMs()));
  for (const digest of uploads) await deps.store.discard(owner, digest);
  const image = { ...content, id: imageIdOf(content), tags: [tag], repository: repositoryOf(tag) };
  const isShort = copies.length < Math.min(COPIES, nodeCount);
  const warning = `Only one node stores ${tag}, because the other nodes are down or run an older shoal. A second copy is made when one of them is available`;
  return {
    State: "stored",
    Reference: referenceOf(image),
    Copies: copies.length,
    Warnings: isShort ? [warning] : [],
  };
}

/** Creates or updates the image's record, and takes the tag from the image that had it. */
function recordActions(
  view: ClusterView,
  { content, tag, isKept }: Target,
  copies: NodeId[],
  usedAtMs: UnixMs,
): StoreAction[] {
  // A retirement does not see copies that are not recorded yet. The sender repeats the request.
  if (copies.some((nodeId) => !view.node(nodeId))) {
    throw new ClusterError(
      "unavailable",
      `Cannot store ${tag}: a node was removed during the push`,
    );
  }
  const id = imageIdOf(content);
  const images = view.images();
  const actions = images
    .filter((other) => other.id !== id && other.stack === content.stack && other.tags.includes(tag))
    .map((other) => untagAction(other, tag));
  const before = view.image(id);
  const tags = [...new Set([...(before?.tags ?? []), tag])];
  if (tags.length > TAGS_MAX || (!before && images.length >= IMAGES_MAX)) {
    const limit = before
      ? `an image can have ${TAGS_MAX} names`
      : `the cluster can store ${IMAGES_MAX} images`;
    const message = `Cannot store ${tag}: ${limit}. Remove some with "shoal image rm"`;
    throw new ClusterError("failed-precondition", message);
  }
  if (!before) {
    const object = {
      ...content,
      id,
      tags,
      repository: repositoryOf(tag),
      isKept,
      copies,
      usedAtMs,
    };
    return [...actions, { type: "create", table: "image", object }];
  }
  const set = {
    tags,
    isKept: isKept || (before.isKept && before.tags.length > 0),
    copies: trimCopies(view, [...copies, ...before.copies]),
    usedAtMs,
  };
  return [...actions, { type: "update", table: "image", id, ifVersion: before.version, set }];
}

export function untagAction({ id, version, tags }: ClusterImage, tag: string): StoreAction {
  const set = { tags: tags.filter((other) => other !== tag) };
  return { type: "update", table: "image", id, ifVersion: version, set };
}
