/** Lists a repository's snapshots for the API, by running restic on nodes. */
import { ClusterError } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import { newId } from "../../../../core/ids.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import {
  CHECK_PARTS,
  checkOf,
  failCheck,
} from "../../../../core/orchestrator/repository-checks.ts";
import type { RepositoryAccess, Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { requireAccessOn } from "../../../features/volumes/backups/access.ts";
import type { SnapshotQuery } from "../../../features/volumes/backups/former-names.ts";
import { runJobOn, type SendJob } from "../../../features/volumes/backups/job-client.ts";
import {
  isComplete,
  tagValue,
  tagValues,
} from "../../../features/volumes/backups/snapshot-tags.ts";
import { unreadableText } from "../../../features/volumes/backups/unreadable.ts";
import type { ApiDeps } from "../../../node/lifecycle/node-api.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import type { SnapshotInfo } from "../../../specs/volumes.ts";

/** The deadline includes pulling the restic image. */
const LIST_TIMEOUT_MS = 300_000;
const UNREACHABLE_MS_MAX = 5_000;
const NOTE_ATTEMPTS_MAX = 5;

/**
 * Records that a request has found the repository damaged, unless there is no message. That is the cluster's own
 * observation, so the caller's rights do not apply, and a failure to record it must not hide the request's error.
 */
export async function noteDamage(
  deps: ApiDeps,
  repository: string,
  message: string | undefined,
  partsLeft = CHECK_PARTS,
): Promise<void> {
  if (message === undefined) return;
  const record = async () => {
    const actions = await deps.read((view) => {
      const { failure } = checkOf(view, repository) ?? {};
      if (failure && (failure.partsLeft ?? 0) >= partsLeft) return [];
      return failCheck(view, repository, { atMs: deps.nowMs(), message, partsLeft });
    });
    if (actions.length > 0) await deps.propose(actions);
    return true;
  };
  for (let attempt = 0; attempt < NOTE_ATTEMPTS_MAX; attempt += 1)
    if (await record().catch(() => false)) return;
}

/** Returns the snapshots that match the query and that any of the nodes sees, oldest first. */
export async function readSnapshots(
  deps: ApiDeps,
  nodes: readonly NodeObject[],
  access: RepositoryAccess,
  query: SnapshotQuery & { mayBePartial?: boolean },
): Promise<Snapshot[]> {
  const send: SendJob = async (nodeId, request) => {
    const [response] = (await deps.callLeader("backup-job-on", { ...request, nodeId })).nodes;
    if (!response) return { problem: "the leader sent no response" };
    return response.problem === undefined ? { result: response } : { problem: response.problem };
  };
  const byId = new Map<string, Snapshot>();
  const errors: ClusterError[] = [];
  for (const node of nodes) {
    requireAccessOn(node, access);
    const job = { type: "list", ...query, shouldPrepare: false } as const;
    const request = { id: newId(deps.random), access, job, timeoutMs: LIST_TIMEOUT_MS };
    try {
      const { snapshots = [], warning } = await runJobOn(send, node.id, request, {
        unreachableMsMax: UNREACHABLE_MS_MAX,
      });
      await noteDamage(deps, access.repository, warning);
      for (const snapshot of snapshots) byId.set(snapshot.id, snapshot);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      await noteDamage(deps, access.repository, unreadableText(error));
      const message = `cannot read repository ${access.repository} on ${nodeName(node)}: ${error.message}`;
      errors.push(new ClusterError(error.code, message));
      // Each node may have its own directory, and that is empty until the node's first backup.
      if (
        errors.length === nodes.length ||
        !error.message.startsWith(PEER_ERROR_TEXTS.noRepository)
      )
        throw errors.at(-1);
    }
  }
  return [...byId.values()].sort((a, b) => a.atMs - b.atMs);
}

export function describeSnapshot(snapshot: Snapshot): SnapshotInfo {
  return {
    ID: snapshot.id,
    Time: new Date(snapshot.atMs).toISOString(),
    Kind: tagValue(snapshot, "kind"),
    Slot: tagValue(snapshot, "slot"),
    Node: tagValue(snapshot, "node"),
    Volumes: [...tagValues(snapshot, "volume")],
    ...(isComplete(snapshot) ? {} : { IsIncomplete: true }),
  };
}
