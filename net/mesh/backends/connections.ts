/**
 * Turns the kernel's per-service connection counters into totals that never decrease. A kernel counter resets when its
 * table or chain is replaced, or when its service has no tasks, so the last value read before a reset is added to later
 * values.
 *
 * Connections made between the last read and a reset are not counted. Earlier connections are also lost if an agent
 * restart resets the counters.
 */
import type { ConnectionCount } from "./backend.ts";
import type { FilterPlan } from "../plan/plan.ts";

/** The minimum time for which the counters are cached after they are read from the kernel. */
const FRESH_MS = 1_000;
/**
 * The counters are cached for this many times as long as they took to read. This limits reading to about 5% of the
 * time.
 */
const READ_COST_FACTOR = 20;
/**
 * A stored total is dropped once its kernel counter has been missing from this many reads. A counter may be missing
 * briefly during an update.
 */
const ABSENCES_MAX = 60;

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
  const known = new Map<string, { seen: number; before: number; absences: number }>();
  let last: { untilMs: number; totals: Promise<ConnectionCount[]> } | undefined;
  const readNow = async () => {
    const counts = await readCounts();
    const present = new Set<string>();
    const totals = counts.map((count) => {
      const key = `${count.serviceId} ${count.family} ${count.face}`;
      present.add(key);
      const entry = known.get(key) ?? { seen: 0, before: 0, absences: 0 };
      // A lower value means that the kernel's counter was reset.
      if (count.connections < entry.seen) entry.before += entry.seen;
      entry.seen = count.connections;
      entry.absences = 0;
      known.set(key, entry);
      return { ...count, connections: entry.before + entry.seen };
    });
    for (const [key, entry] of known) {
      if (present.has(key)) continue;
      entry.absences += 1;
      if (entry.absences >= ABSENCES_MAX) known.delete(key);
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
              startMs + FRESH_MS,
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
  const count = (serviceId: string, face: string, connections: number | undefined) => ({
    serviceId,
    family,
    face,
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
