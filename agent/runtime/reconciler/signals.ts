/** Remembers the signals that the engine has sent to containers. */
import type { ObservedContainer } from "./observed.ts";

/** `docker stop --timeout` can wait for longer than the container's own grace period. */
const STOP_MS_MIN = 120_000;

export function createSignals() {
  const latest = new Map<string, { startedAtMs: number | undefined; atMs: number }>();
  const inThisRun = (container: ObservedContainer | undefined) => {
    const signal = latest.get(container?.id ?? "");
    return signal?.startedAtMs === container?.startedAtMs ? signal : undefined;
  };
  return {
    note(container: ObservedContainer | undefined): void {
      if (container)
        latest.set(container.id, { startedAtMs: container.startedAtMs, atMs: Date.now() });
    },
    forget: (id: string) => latest.delete(id),
    has: (container: ObservedContainer | undefined) => inThisRun(container) !== undefined,
    /** A signal long before the exit may only have made the program reload. */
    hasEnded(container: ObservedContainer): boolean {
      const { state, finishedAtMs = 0, stopGraceSeconds } = container;
      const { atMs = Number.NEGATIVE_INFINITY } = inThisRun(container) ?? {};
      return (
        state === "exited" && finishedAtMs - atMs <= Math.max(stopGraceSeconds * 1_000, STOP_MS_MIN)
      );
    },
  };
}
