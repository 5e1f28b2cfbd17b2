/** The leases that a standby's node grants to its sources. See "Grants" in DESIGN.md. */
import { refusal } from "../errors.ts";
import type { NodeId, RaftIndex } from "../ids.ts";

/** The source's clock may be slower than this node's, and its fence takes a moment to stop a task. */
const DRIFT_FACTOR = 1.05;
const STOP_MARGIN_MS = 3_000;

/** Returns how long after a grant its task has certainly stopped. */
export const stoppedAfterMs = (leaseMs: number) => leaseMs * DRIFT_FACTOR + STOP_MARGIN_MS;

/** `leaseMs` is the longest grant that may still be valid, or 0. `refusedAt` is set by a promotion. */
export type GrantEntry = { sourceId: NodeId; leaseMs: number; refusedAt?: RaftIndex };

export type GrantBook = {
  /** Allows grants for an assignment. `index` is that of a state in which no operation was promoting it. */
  open(id: string, sourceId: NodeId, index: RaftIndex): Promise<void>;
  grant(request: { id: string; sourceId: NodeId; leaseMs: number }): Promise<boolean>;
  /** Ends the grants, and returns how long a task may still run on the last one. */
  refuse(id: string, index: RaftIndex): Promise<number>;
  remove(id: string): Promise<void>;
};

type Deps = {
  load(id: string): Promise<GrantEntry | undefined>;
  /** Stores or deletes an entry durably. */
  save(id: string, entry: GrantEntry | undefined): Promise<void>;
  inTurn<T>(id: string, action: () => Promise<T>): Promise<T>;
  /** The time since the agent has started, on a monotonic clock. Its predecessor may have granted until then. */
  runningMs(): number;
};

/** Returns the book of one agent process. */
export function createGrantBook({ load, save, inTurn, runningMs }: Deps): GrantBook {
  const grantedAtMs = new Map<string, number>();
  const remainingMs = (id: string, { leaseMs }: GrantEntry) =>
    leaseMs && Math.max(0, (grantedAtMs.get(id) ?? 0) + stoppedAfterMs(leaseMs) - runningMs());
  return {
    open: (id, sourceId, index) =>
      inTurn(id, async () => {
        const entry = await load(id);
        if (entry?.refusedAt !== undefined && index <= entry.refusedAt)
          throw refusal("its standby copy is being promoted");
        const leaseMs = entry && remainingMs(id, entry) > 0 ? entry.leaseMs : 0;
        const isKnown = entry?.sourceId === sourceId && entry.leaseMs === leaseMs;
        if (!isKnown || entry.refusedAt !== undefined) await save(id, { sourceId, leaseMs });
      }),
    grant: ({ id, sourceId, leaseMs }) =>
      inTurn(id, async () => {
        const entry = await load(id);
        if (entry?.sourceId !== sourceId || entry.refusedAt !== undefined) return false;
        if (leaseMs > entry.leaseMs) await save(id, { sourceId, leaseMs });
        grantedAtMs.set(id, runningMs());
        return true;
      }),
    refuse: (id, index) =>
      inTurn(id, async () => {
        const entry = await load(id);
        if (!entry) return 0;
        if ((entry.refusedAt ?? -1) < index) await save(id, { ...entry, refusedAt: index });
        return remainingMs(id, entry);
      }),
    remove: (id) =>
      inTurn(id, async () => {
        await save(id, undefined);
        grantedAtMs.delete(id);
      }),
  };
}
