/**
 * Detects dead connections. Each end sends at least one message per keepalive interval (tick). A peer that sends
 * nothing for MISSED_TICKS_MAX ticks is considered gone. The timeout counts ticks instead of elapsed time, so that a
 * pause of this process is not blamed on the peer.
 */
import { HEARTBEAT_PERIOD_MS_MAX } from "../../core/objects/cluster.ts";

const TICK_MS = 1_000;
/**
 * The number of keepalive intervals without data after which a connection is closed. With the default interval, that
 * takes 5 to 6 s.
 */
const MISSED_TICKS_MAX = 5;
/** If the node heartbeat period is at least this long, no keepalives are sent between heartbeats. */
const QUIET_PERIOD_MS = 10_000;

/**
 * Returns the keepalive interval for a node's connection to the leader. If the heartbeat period is long, or was
 * lengthened because of the cluster's size (`isScaled`), the interval is twice that period. An idle connection then
 * carries only heartbeats and no keepalives.
 */
export function sessionKeepaliveMs(heartbeatPeriodMs: number, isScaled = false): number {
  // Nodes never wait longer between heartbeats, and a timer of more than 24 days would fire at once.
  const periodMs = Math.min(heartbeatPeriodMs, HEARTBEAT_PERIOD_MS_MAX);
  return periodMs < QUIET_PERIOD_MS && !isScaled ? TICK_MS : 2 * periodMs;
}

export type Keepalive = {
  /** Records that data has arrived from the peer. */
  recordActivity(): void;
  /**
   * Changes the keepalive interval. If the new interval differs from the current one, the count of missed keepalives is
   * reset.
   */
  setTick(tickMs: number): void;
  stop(): void;
};

/**
 * Starts the keepalive timer. It calls `onTick` once per interval so that the caller can send a keepalive, and
 * `onSilent` when the peer has timed out.
 */
export function startKeepalive(options: {
  tickMs?: number | undefined;
  onTick(): void;
  onSilent(silentMs: number): void;
}): Keepalive {
  let tickMs = options.tickMs ?? TICK_MS;
  let missedTicks = 0;
  let isStopped = false;
  const tick = () => {
    if (missedTicks >= MISSED_TICKS_MAX) {
      options.onSilent(missedTicks * tickMs);
      return;
    }
    missedTicks++;
    options.onTick();
  };
  let timer = setInterval(tick, tickMs);
  return {
    recordActivity: () => {
      missedTicks = 0;
    },
    setTick: (ms) => {
      if (ms === tickMs || isStopped) return;
      tickMs = ms;
      missedTicks = 0;
      clearInterval(timer);
      timer = setInterval(tick, ms);
    },
    stop: () => {
      isStopped = true;
      clearInterval(timer);
    },
  };
}
