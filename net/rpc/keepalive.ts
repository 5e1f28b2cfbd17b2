/**
 * Detects dead connections. Each end sends at least one message per keepalive interval (tick), and a peer that sends
 * nothing for MISSED_TICKS_MAX ticks is considered gone. Missed ticks are counted instead of measuring elapsed time, so
 * that a pause of this process does not make the peer time out.
 */
const TICK_MS = 1_000;
/**
 * The number of keepalive intervals without data after which a connection is closed. With the default interval, that
 * takes 5 to 6 s.
 */
const MISSED_TICKS_MAX = 5;
/** If the node heartbeat period is at least this long, no keepalives are sent between heartbeats. */
const QUIET_PERIOD_MS = 10_000;

/**
 * Returns the keepalive interval for a node's connection to the leader. With a long heartbeat period, the interval is
 * made longer than the period, so heartbeats are the only idle traffic.
 */
export function sessionKeepaliveMs(heartbeatPeriodMs: number): number {
  return heartbeatPeriodMs < QUIET_PERIOD_MS ? TICK_MS : 2 * heartbeatPeriodMs;
}

export type Keepalive = {
  /** Records that data has arrived from the peer. */
  heard(): void;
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
  onSilent(ticks: number): void;
}): Keepalive {
  let tickMs = options.tickMs ?? TICK_MS;
  let silentTicks = 0;
  let isStopped = false;
  const tick = () => {
    if (silentTicks >= MISSED_TICKS_MAX) {
      options.onSilent(silentTicks);
      return;
    }
    silentTicks++;
    options.onTick();
  };
  let timer = setInterval(tick, tickMs);
  return {
    heard: () => {
      silentTicks = 0;
    },
    setTick: (ms) => {
      if (ms === tickMs || isStopped) return;
      tickMs = ms;
      silentTicks = 0;
      clearInterval(timer);
      timer = setInterval(tick, ms);
    },
    stop: () => {
      isStopped = true;
      clearInterval(timer);
    },
  };
}
