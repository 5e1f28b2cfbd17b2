/**
 * Chooses the heartbeat period. The default period grows with the cluster, as Nomad's does, so that the leader receives
 * at most 1,500 heartbeats a second. Any other configured period applies at every size.
 */
import {
  HEARTBEAT_PERIOD_MS_DEFAULT,
  HEARTBEAT_PERIOD_MS_MAX,
  HEARTBEAT_PERIOD_MS_MIN,
} from "../objects/cluster.ts";
import { heartbeatPeriodOf } from "../objects/node-absence.ts";
import type { NodeObject } from "../objects/node.ts";
import type { ClusterView } from "../store/view.ts";
import { msOf } from "../objects/object-meta.ts";

const SCALED_NODES_MIN = 1_500;
/** The period grows in large steps, because each change is sent to every node. */
const STEP_NODES = 1_000;
const STEP_MS = 2_000;

type View = Pick<ClusterView, "cluster" | "nodes">;

function configuredPeriodMs(view: View): number {
  const periodMs = msOf(view.cluster()?.spec.Dispatcher.HeartbeatPeriod);
  if (periodMs <= 0) return HEARTBEAT_PERIOD_MS_DEFAULT;
  return Math.max(periodMs, HEARTBEAT_PERIOD_MS_MIN);
}

/** Reports whether the period is longer than the configured one because of the cluster's size. */
export function isHeartbeatScaled(view: View): boolean {
  return (
    configuredPeriodMs(view) === HEARTBEAT_PERIOD_MS_DEFAULT &&
    view.nodes().length >= SCALED_NODES_MIN
  );
}

/** Returns the cluster's heartbeat period or, if `node` is given, the period adjusted for that node's labels. */
export function heartbeatPeriodMs(view: View, node?: NodeObject): number {
  const periodMs = isHeartbeatScaled(view)
    ? Math.min(STEP_MS * Math.floor(view.nodes().length / STEP_NODES), HEARTBEAT_PERIOD_MS_MAX)
    : configuredPeriodMs(view);
  return node ? heartbeatPeriodOf(node, periodMs) : periodMs;
}
