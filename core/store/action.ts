/**
 * The types that are replicated. Each Raft entry holds one encoded `Proposal`. The proposer generates new IDs and
 * timestamps and includes them in the proposal, so that `apply` (apply.ts) gives the same result on every replica.
 */
import type { ErrorCode } from "../errors.ts";
import type { NodeId, RaftIndex, TaskId, UnixMs } from "../ids.ts";
import type { Attachment } from "../objects/attachment.ts";
import type { Certificate } from "../objects/certificate.ts";
import type { Cluster } from "../objects/cluster.ts";
import type { Network } from "../objects/network.ts";
import type { NodeObject } from "../objects/node.ts";
import type { Config, Secret } from "../objects/secret.ts";
import type { Service } from "../objects/service.ts";
import type { Stack } from "../objects/stack.ts";
import type { Task, TaskStatus } from "../objects/task.ts";
import type { Operation } from "../objects/operation.ts";
import type { Volume } from "../objects/volume.ts";
import type { ClusterImage } from "../objects/image.ts";
import type { Destination, Silence } from "../objects/notification.ts";

export type Tables = {
  cluster: Cluster;
  node: NodeObject;
  network: Network;
  service: Service;
  task: Task;
  secret: Secret;
  config: Config;
  attachment: Attachment;
  stack: Stack;
  volume: Volume;
  operation: Operation;
  image: ClusterImage;
  certificate: Certificate;
  destination: Destination;
  silence: Silence;
};
export type TableName = keyof Tables;

type Meta = "version" | "createdAtMs" | "updatedAtMs";
/**
 * An object as it appears in a Raft proposal. It lacks the fields that `apply` fills in: the version, the timestamps
 * and, for a service, `specVersion`.
 */
export type Draft<T extends TableName> = T extends "service"
  ? Omit<Tables["service"], Meta | "specVersion">
  : Omit<Tables[T], Meta>;

/**
 * For a service, from feature level 4: the action is rejected with version-conflict if another proposal has given a
 * spec after `version` to a service that is in `stack`, or has one of `sources` (objects/mount-sources.ts).
 */
export type WritersCondition = {
  ifWriters?: { version: RaftIndex; sources: string[]; stack?: string };
};

export type CreateAction = {
  [T in TableName]: WritersCondition & { type: "create"; table: T; object: Draft<T> };
}[TableName];
export type UpdateAction = {
  [T in TableName]: WritersCondition & {
    type: "update";
    table: T;
    id: string;
    /** If set, the update is rejected with version-conflict unless the object has this version. */
    ifVersion?: RaftIndex;
    /**
     * The top-level fields to replace, without deep merging. Setting a service's `spec` also updates its specVersion.
     */
    set: Partial<Omit<Tables[T], Meta | "id">>;
    /** Top-level optional fields to remove. */
    unset?: string[];
    /**
     * If true, setting `spec` does not change the service's `specVersion`. This is used when the spec's sensitive
     * fields have only been encrypted with a new key.
     */
    isSameSpec?: true;
    /** A round's updates with the same value are applied all or not at all (cut-plan.ts). `apply` ignores it. */
    joint?: string;
  };
}[TableName];
export type RemoveAction = { type: "remove"; table: TableName; id: string; ifVersion?: RaftIndex };

/**
 * A task status reported by the task's node. It is dropped if the task no longer exists or is on another node. It is
 * also dropped if it would move the task back to an earlier state. If two reports have the same state, the newer one
 * wins.
 */
export type TaskStatusAction = {
  type: "task-status";
  id: TaskId;
  nodeId: NodeId;
  status: TaskStatus;
};

export type StoreAction = CreateAction | UpdateAction | RemoveAction | TaskStatusAction;

export type Proposal = {
  /** A unique ID, by which the proposer finds the outcome. */
  id: string;
  atMs: UnixMs;
  /**
   * With `all`, one rejected action rejects the whole proposal. With `each`, rejected actions are skipped. The leader's
   * control loops use `each`, except for joint updates.
   */
  mode: "all" | "each";
  actions: StoreAction[];
  /**
   * If true, every manager computes a digest of its state after applying this entry, so that the states can be compared
   * (agent/manager/state-check.ts).
   */
  isCheck?: true;
  /** The user who requested the change, for the event log. It is absent for the managers' own changes. */
  by?: string;
};

export type Outcome =
  | {
      type: "applied";
      index: RaftIndex;
      /** The number of actions that were rejected and skipped. This happens only if the proposal's mode is `each`. */
      droppedCount: number;
    }
  | {
      type: "refused";
      index: RaftIndex;
      code: ErrorCode;
      message: string;
      details?: Record<string, unknown>;
    };

/** A committed log entry. Its data is an encoded proposal, or empty. */
export type Entry = { index: RaftIndex; term: number; data: Uint8Array };

/** Describes one applied change to an object. `object` is its new state, or its last state if it was removed. */
export type Change = {
  [T in TableName]: {
    index: RaftIndex;
    kind: "create" | "update" | "remove";
    table: T;
    id: string;
    object: Tables[T];
    /** The user who requested the change, copied from the proposal. */
    by?: string;
  };
}[TableName];
