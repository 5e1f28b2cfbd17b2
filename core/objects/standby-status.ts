/** What the leader reports about a standby copy. Types only, because the web console loads this file. */
import type { NodeId, ServiceId } from "../ids.ts";

export type StandbyStatus = {
  sourceId: NodeId;
  volumes: string[];
  /** The slots that ask for the standby. */
  slots: { serviceId: ServiceId; serviceName: string; slot: number }[];
  /** The standby's node. */
  nodeId?: NodeId;
  /** The age of the complete copy, if there is one and this leader has heard of it. */
  ageMs?: number;
  /**
   * - `current`: a failover would lose about one interval of writes.
   * - `preparing`: work on the first copy is in progress, or a new leader has yet to ask for it.
   * - `late`: the copy is older than it should be.
   * - `missing`: there is no copy, or it could not be promoted.
   * - `needed`: the source is down or has lost its data, and the copy has not been promoted yet.
   */
  state: "current" | "preparing" | "late" | "missing" | "needed";
  /** What is wrong and what to do, or what is being waited for. It starts in lower case. */
  reason?: string;
  /** How long this leader has known the set with its present assignment. */
  knownMs: number;
  /** True while a pass or an operation is running. Both fail if they stall. */
  isWorking?: true;
  /** The last pass of this leader. */
  pass?: { durationMs: number; sentBytes: number };
};
