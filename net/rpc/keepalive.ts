/**
 * Detects dead connections. Each end sends at least one message per tick, and a peer that sends nothing for
 * MISSED_TICKS_MAX ticks is considered gone. Ticks are counted instead of timed, so that a pause of this process does
 * not count against the peer.
 */
const TICK_MS = 1_000;
/** With the default tick, a connection closes after 5 to 6 s without data. */
const MISSED_TICKS_MAX = 5;
/** From this heartbeat period on, no keepalives are sent between heartbeats. */
const QUIET_PERIOD_MS = 10_000;

/**
 * Returns the keepalive interval for a session's connection. With a long heartbeat period, the heartbeats themselves
 * detect a dead peer.
 */
export function sessionKeepaliveMs(heartbeatPeriodMs: number): number {
  return heartbeatPeriodMs < QUIET_PERIOD_MS ? TICK_MS : 2 * heartbeatPeriodMs;
}

export type Keepalive = {
  /** Records that data has arrived from the peer. */
  heard(): void;
  /** Changes the keepalive interval, and restarts the count if it differs. */
  setTick(tickMs: number): void;
  stop(): void;
};

/** Calls `onTick` at each tick to send a keepalive, or `onSilent` once the peer has timed out. */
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
