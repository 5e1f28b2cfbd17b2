/** Sends a session's heartbeats, which let the leader and the node each detect the other's failure. */
import { ClusterError } from "../../../core/errors.ts";
import {
  HEARTBEAT_MISSED_MAX,
  HEARTBEAT_PERIOD_MS_MAX,
  HEARTBEAT_PERIOD_MS_MIN,
} from "../../../core/objects/cluster.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { sessionKeepaliveMs } from "../../../net/rpc/keepalive.ts";

/**
 * The node ends its session after this many unanswered heartbeats. The leader marks a node down after twice as many
 * missed heartbeats, so the node has time to find a new leader first.
 */
const HEARTBEAT_UNANSWERED_MAX = HEARTBEAT_MISSED_MAX / 2;
/** Upper limit of the response timeout, so that a long heartbeat period does not delay detecting a broken link. */
const HEARTBEAT_TIMEOUT_MS_MAX = 10_000;
/**
 * The response timeout for the extra heartbeat that `probe` sends. It is shorter than the normal timeout, because a
 * task status report is waiting to be delivered.
 */
const PROBE_TIMEOUT_MS = 5_000;

export type Heartbeats = {
  /** Sends a heartbeat every period, without waiting for earlier responses. `isScaled`: see `NodeSettings`. */
  every(periodMs: number, isScaled?: boolean): void;
  /**
   * Checks that the leader is reachable by sending an extra heartbeat now. Does nothing if regular heartbeats are
   * frequent anyway, or if the period was lengthened to relieve the leader.
   */
  probe(): void;
  stop(): void;
};

/**
 * Creates a session's heartbeat sender. If `isQuiet` is true, the connection's keepalive messages are slowed down to
 * match the heartbeat period.
 */
export function createHeartbeats(options: {
  connection: RpcConnection;
  sessionId: string;
  isQuiet: boolean;
  onAnswer(response: RpcMethods["heartbeat"]["result"]): void;
  onFailure(error: ClusterError): void;
}): Heartbeats {
  const { connection, sessionId } = options;
  let timer: Timer | undefined;
  let periodMs = 0;
  /** The interval of `timer`. It lags behind a longer `periodMs` until the next heartbeat. */
  let timerMs = 0;
  let isLargeCluster = false;
  let isProbing = false;
  let isStopped = false;

  const send = async (timeoutMsMax: number) => {
    try {
      const timeoutMs = Math.min(periodMs * HEARTBEAT_UNANSWERED_MAX, timeoutMsMax);
      options.onAnswer(await connection.request("heartbeat", { sessionId }, { timeoutMs }));
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      options.onFailure(error);
    }
  };

  const restartTimer = () => {
    clearInterval(timer);
    timerMs = periodMs;
    timer = setInterval(() => {
      if (timerMs !== periodMs) restartTimer();
      send(HEARTBEAT_TIMEOUT_MS_MAX).catch(crash);
    }, periodMs);
  };

  return {
    every: (requestedMs, isScaled) => {
      const next = Math.min(
        Math.max(requestedMs, HEARTBEAT_PERIOD_MS_MIN),
        HEARTBEAT_PERIOD_MS_MAX,
      );
      if (isStopped) return;
      isLargeCluster = isScaled === true;
      if (options.isQuiet) connection.setTick(sessionKeepaliveMs(next, isScaled));
      if (next === periodMs) return;
      periodMs = next;
      // All nodes learn of a new period at once. Keep the time of the next heartbeat if the period has only grown with
      // the cluster, so that their heartbeats stay spread out.
      if (timer === undefined || !isScaled || next < timerMs) restartTimer();
    },
    probe: () => {
      if (isStopped || isProbing || isLargeCluster || periodMs <= PROBE_TIMEOUT_MS) return;
      isProbing = true;
      send(PROBE_TIMEOUT_MS)
        .finally(() => {
          isProbing = false;
        })
        .catch(crash);
    },
    stop: () => {
      isStopped = true;
      clearInterval(timer);
    },
  };
}
