/** The loss of the managers: the cluster goes on from an earlier state, while the hosts keep their disks. */
import { distrustActions } from "../../../core/operations/outdated-state.ts";
import type { MemoryRows } from "../../../core/store/memory-rows.ts";
import { bodiesOf, decodeSnapshot, encodeSnapshot } from "../../../core/store/sqlite-snapshot.ts";
import type { Leader } from "./leader.ts";
import { type Ledger, REPORT_MS } from "./ledger.ts";
import { chance, fail, type Host, pick, type Sim } from "./types.ts";

const STATES_KEPT = 4;
/** As in `shoal restore`. A forced cluster continues its log instead, and so reuses versions. */
const INDEX_GAP = 1_000_000;
const RECONNECT_MS_MAX = 4_000;

type Saved = { atMs: number; snapshot: Uint8Array };

export function createStateLoss(sim: Sim, rows: MemoryRows, ledger: Ledger, leader: Leader) {
  const saved: Saved[] = [];
  let highestIndex = 0;
  /** The hosts that may not have reported since, with the time of the state. */
  const unheard = new Map<Host, number>();

  const goBack = async (state: Saved | undefined, isRestore: boolean) => {
    const { atMs, snapshot } = state ?? fail("no state has been saved");
    const decoded = decodeSnapshot(snapshot);
    sim.trace(`  to the state of ${((sim.nowMs() - atMs) / 1_000).toFixed(1)} s ago`);
    highestIndex = Math.max(highestIndex, rows.index);
    rows.replaceAll(decoded.rows, isRestore ? highestIndex + INDEX_GAP : decoded.index);
    saved.length = 0;
    ledger.stateLost(atMs);
    for (const host of sim.hosts) {
      unheard.set(host, Math.min(atMs, unheard.get(host) ?? atMs));
      host.session = { isOpen: false, sinceMs: sim.nowMs() };
      host.agentAtMs = Math.max(host.agentAtMs, sim.nowMs() + sim.random.next() * RECONNECT_MS_MAX);
    }
    const election = leader.elect();
    sim.propose([
      ...distrustActions(rows, "the state is outdated", sim.nowMs()),
      ...rows.nodes().map(({ id, status }) => {
        // A restore marks the former managers as down at once.
        const isDown = status.state === "down" || (isRestore && chance(sim, 0.15));
        const state = isDown ? "down" : "unknown";
        return {
          type: "update",
          table: "node",
          id,
          set: { status: { ...status, state } },
        } as const;
      }),
    ]);
    await election;
  };

  const faults: Record<string, [number, () => Promise<void>]> = {
    "restore-state": [2, () => goBack(pick(sim, saved), true)],
    "force-cluster": [2, () => goBack(saved.at(-1), false)],
  };
  return {
    faults,
    committed(): void {
      for (const [host, atMs] of unheard) {
        const { isOpen, sinceMs } = host.session;
        if (isOpen && sim.nowMs() - sinceMs > REPORT_MS) unheard.delete(host);
        else if (rows.node(host.id)?.status.state === "down") ledger.unheard(host, atMs);
      }
      // Saving by commits instead of by time puts many states in the middle of an operation.
      if (!chance(sim, 0.03)) return;
      saved.push({ atMs: sim.nowMs(), snapshot: encodeSnapshot(rows.index, bodiesOf(rows)) });
      if (saved.length > STATES_KEPT) saved.shift();
    },
  };
}
