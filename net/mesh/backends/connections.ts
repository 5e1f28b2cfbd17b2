/**
 * Turns the kernel's per-service connection counters into totals that never decrease. A kernel counter resets when its
 * table or chain is replaced, or when its service has no tasks. The last value read before a reset is therefore added
 * to later values.
 *
 * Connections made between the last read and a reset are not counted. The totals are kept only in memory, so they start
 * again from the kernel's values when the agent restarts.
 */
import type { ConnectionCount } from "./backend.ts";
import type { FilterPlan } from "../plan/plan.ts";

/** The minimum time for which the counters are cached after they are read from the kernel. */
const CACHE_MS_MIN = 1_000;
/**
 * The counters are cached for this many times as long as they took to read. This limits reading to about 5% of the
 * time.
 */
const READ_COST_FACTOR = 20;
/**
 * A stored total is dropped once its kernel counter has been missing from this many reads. A counter may be missing
 * briefly during an update.
 */
const MISSING_READS_MAX = 60;

export type ConnectionTotals = {
  /** Returns the connection totals since the agent started, for the services that currently exist. */
  read(): Promise<ConnectionCount[]>;
};

/**
 * Creates a reader of connection totals that survive kernel counter resets. `readCounts` returns the kernel's current
 * count for each virtual IP and published port.
 */
export function connectionTotals(
  readCounts: () => Promise<ConnectionCount[]>,
  nowMs: () => number = () => performance.now(),
): ConnectionTotals {
  const counters = new Map<string, { lastValue: number; carried: number; missingReads: number }>();
  let last: { untilMs: number; totals: Promise<ConnectionCount[]> } | undefined;
  const readNow = async () => {
    const counts = await readCounts();
    const present = new Set<string>();
    const totals = counts.map((count) => {
      const key = `${count.serviceId} ${count.family} ${count.face}`;
      present.add(key);
      const entry = counters.get(key) ?? { lastValue: 0, carried: 0, missingReads: 0 };
      // A lower value means that the kernel's counter was reset.
      if (count.connections < entry.lastValue) entry.carried += entry.lastValue;
      entry.lastValue = count.connections;
      entry.missingReads = 0;
      counters.set(key, entry);
      return { ...count, connections: entry.carried + entry.lastValue };
    });
    for (const [key, entry] of counters) {
      if (present.has(key)) continue;
      entry.missingReads += 1;
      if (entry.missingReads >= MISSING_READS_MAX) counters.delete(key);
    }
    return totals;
  };
  return {
    read: () => {
      const startMs = nowMs();
      if (!last || startMs >= last.untilMs) {
        const reading = { untilMs: Number.POSITIVE_INFINITY, totals: readNow() };
        last = reading;
        reading.totals.then(
          () => {
            const endMs = nowMs();
            reading.untilMs = Math.max(
              startMs + CACHE_MS_MIN,
              endMs + (endMs - startMs) * READ_COST_FACTOR,
            );
          },
          () => {
            // Do not cache a failure, so that the next caller retries.
            if (last === reading) last = undefined;
          },
        );
      }
      return last.totals;
    },
  };
}

/** Formats a published port as `<port>/<protocol>`. */
export function portFrontend(port: { publishedPort: number; protocol: string }): string {
  return `${port.publishedPort}/${port.protocol}`;
}

/**
 * Returns a connection count for each virtual IP and published port in `plan`. The count is 0 if the kernel has no
 * counter, as for a service without tasks.
 */
export function countsOf(
  plan: FilterPlan,
  read: {
    byAddress: ReadonlyMap<string, number>;
    /** Counts by `<published port>/<protocol>`. */
    byPort: ReadonlyMap<string, number>;
  },
): ConnectionCount[] {
  const { family } = plan;
  const count = (serviceId: string, frontend: string, connections: number | undefined) => ({
    serviceId,
    family,
    face: frontend,
    connections: connections ?? 0,
  });
  return [
    ...plan.virtualIps.map(({ serviceId, address }) =>
      count(serviceId, address, read.byAddress.get(address)),
    ),
    ...plan.ports.map((port) =>
      count(port.serviceId, portFrontend(port), read.byPort.get(portFrontend(port))),
    ),
  ];
}
