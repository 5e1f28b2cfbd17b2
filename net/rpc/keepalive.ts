/**
 * The proof of life of a connection: each end says something in every tick, and one that has said nothing for
 * SILENT_TICKS_MAX ticks is gone (cut cable, stopped machine). Ticks are counted, not read from a clock: when we
 * ourselves stood still, the peer is not blamed.
 */
const TICK_MS = 1_000;
/** A connection is closed after 5 to 6 s of silence. */
const SILENT_TICKS_MAX = 5;
/** Where heartbeats are as far apart as this, nothing is said between them. */
const QUIET_PERIOD_MS = 10_000;

/**
 * The tick of a connection that carries a session. Where heartbeats are far apart it is they that tell when one of the
 * two is gone.
 */
export function tickOfSession(heartbeatPeriodMs: number): number {
  return heartbeatPeriodMs < QUIET_PERIOD_MS ? TICK_MS : 2 * heartbeatPeriodMs;
}

export type SilenceWatch = {
  /** Something has come from the peer. */
  heard(): void;
  /** Counts anew, if this is another tick. */
  setTick(tickMs: number): void;
  stop(): void;
};

/** `onTick` is called at each tick, to say something; `onSilent` instead of it once the peer counts as gone. */
export function watchSilence(options: {
  tickMs?: number | undefined;
  onTick(): void;
  onSilent(ticks: number): void;
}): SilenceWatch {
  let tickMs = options.tickMs ?? TICK_MS;
  let silentTicks = 0;
  let isStopped = false;
  const tick = () => {
    if (silentTicks >= SILENT_TICKS_MAX) {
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
