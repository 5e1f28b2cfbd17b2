/** Copies the blobs of an image to nodes. It runs on a manager, which relays the data between two other nodes. */
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import type { ImageBlob } from "../../../../core/objects/image.ts";
import { nameOf } from "../../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { COPIES, holdersOf, rankNodes } from "../../../specs/images/retention.ts";
import { type BlobHolder, LEASE_MS } from "./store.ts";

/** Bounds the work if the nodes fail one after another, for example because all disks are full. */
const TARGETS_MAX = 6;

export type CopyDeps = {
  selfId: NodeId;
  holderOf(nodeId: NodeId): BlobHolder;
};

export type CopyPlan = {
  blobs: ImageBlob[];
  /** The nodes to read each blob from, by digest. */
  sources: Map<string, NodeId[]>;
  /** The nodes to try, best first. */
  targets: { id: NodeId; hostname: string }[];
};

/** `local` has the digests of the blobs that this manager stores even though no image says so. */
export function planCopies(
  view: ClusterView,
  selfId: NodeId,
  blobs: ImageBlob[],
  local: ReadonlySet<string>,
): CopyPlan {
  const holders = holdersOf(view, view.images());
  const sources = new Map(
    blobs.map(({ digest }) => {
      const ids = [
        ...new Set([...(local.has(digest) ? [selfId] : []), ...(holders.get(digest) ?? [])]),
      ];
      return [digest, ids.toSorted((a, b) => Number(b === selfId) - Number(a === selfId))];
    }),
  );
  const storedBytes = (id: NodeId) =>
    blobs.reduce(
      (sum, { digest, size }) => sum + (sources.get(digest)?.includes(id) ? size : 0),
      0,
    );
  const targets = rankNodes(view, storedBytes)
    .slice(0, TARGETS_MAX)
    .flatMap((id) => view.node(id) ?? [])
    .map((node) => ({ id: node.id, hostname: nameOf(node) }));
  return { blobs, sources, targets };
}

/**
 * Copies the blobs until COPIES nodes have them all. Returns those nodes, and the reason for each node that failed. The
 * blobs are leased on return, and the caller must record the copies before the lease ends.
 */
export async function makeCopies(
  deps: CopyDeps,
  plan: CopyPlan,
  onCopied: (bytes: number) => void = () => {},
): Promise<{ copies: NodeId[]; failures: ClusterError[] }> {
  const copies: NodeId[] = [];
  const failures: ClusterError[] = [];
  const leased = new Set([deps.selfId]);
  const renewal = setInterval(() => {
    // A node that cannot be reached fails the copy or the final check.
    for (const id of leased)
      deps
        .holderOf(id)
        .lacking(plan.blobs)
        .catch(() => undefined);
  }, LEASE_MS / 4);
  try {
    for (const { id, hostname } of plan.targets) {
      if (copies.length >= COPIES) break;
      leased.add(id);
      try {
        await copyTo(deps, plan, id, onCopied);
        copies.push(id);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        failures.push(new ClusterError(error.code, `node ${hostname}: ${error.message}`));
      }
    }
  } finally {
    clearInterval(renewal);
  }
  return { copies, failures };
}

/** Reports whether all nodes have refused the copy, as with full disks, so that a retry would fail too. */
export function isPermanent(failures: readonly ClusterError[]): boolean {
  return failures.length > 0 && failures.every(({ code }) => code === "failed-precondition");
}

async function copyTo(
  deps: CopyDeps,
  { blobs, sources }: CopyPlan,
  targetId: NodeId,
  onCopied: (bytes: number) => void,
): Promise<void> {
  const target = deps.holderOf(targetId);
  const lacking = new Set(await target.lacking(blobs));
  for (const blob of blobs.filter(({ digest }) => lacking.has(digest))) {
    let failure: ClusterError | undefined = new ClusterError(
      "unavailable",
      `no available node stores ${blob.digest}`,
    );
    for (const sourceId of sources.get(blob.digest) ?? []) {
      if (sourceId === targetId || !failure) continue;
      failure = await copyBlob(deps.holderOf(sourceId), target, blob, onCopied);
    }
    if (failure) throw failure;
  }
}

/** Returns the error if the source has failed, so that another one can be tried. Throws if the target has failed. */
async function copyBlob(
  source: BlobHolder,
  target: BlobHolder,
  { digest, size }: ImageBlob,
  onCopied: (bytes: number) => void,
): Promise<ClusterError | undefined> {
  let restartCount = 0;
  for (let at = 0; ;) {
    let bytes: Uint8Array;
    try {
      bytes = at < size ? await source.read(digest, at) : new Uint8Array();
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      return new ClusterError("unavailable", `cannot read a copy: ${error.message}`);
    }
    const { offset, isComplete } = await target.write({ digest, size, at, bytes });
    onCopied(bytes.length);
    if (isComplete) return undefined;
    // The first failed verification may be due to a corrupt partial file on the target.
    if (offset <= at && ++restartCount > 1) {
      return new ClusterError("unavailable", `a copy of ${digest} is corrupt`);
    }
    at = offset;
  }
}
