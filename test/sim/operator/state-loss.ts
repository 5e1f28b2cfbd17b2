/** The loss of the managers: the cluster goes on from an earlier state, while the hosts keep their disks. */
import { planFirstReport } from "../../../core/inventory/first-report.ts";
import { NODE_LEFT_MESSAGE } from "../../../core/objects/node.ts";
import { distrustActions, doubtActions } from "../../../core/inventory/outdated-state.ts";
import type { MemoryRows } from "../../../core/store/memory-rows.ts";
import { bodiesOf, decodeSnapshot, encodeSnapshot } from "../../../core/store/sqlite-snapshot.ts";
import { aNode } from "../../fixtures/cluster.ts";
import { stopAgent } from "./hosts.ts";
import type { Leader } from "./leader.ts";
import { type Ledger, REPORT_MS } from "./ledger.ts";
import { chance, fail, type Host, pick, type Sim, type Steps } from "./types.ts";

const STATES_KEPT = 4;
/** As in `shoal restore`. A forced cluster continues its log instead, and so reuses versions. */
export const INDEX_GAP = 1_000_000;
const RECONNECT_MS_MAX = 4_000;

type Saved = { atMs: number; snapshot: Uint8Array };

/** @param isUnannounced true if only the hosts' disks tell the cluster, as after a snapshot of the only manager. */
export function createStateLoss(
  sim: Sim,
  rows: MemoryRows,
  ledger: Ledger,
  leader: Leader,
  isUnannounced = false,
) {
  const saved: Saved[] = [];
  let highestIndex = 0;
  let nodeCount = sim.hosts.length;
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
      ...(isUnannounced
        ? doubtActions(rows, sim.nowMs())
        : distrustActions(rows, "the state is outdated", sim.nowMs())),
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

  const faults: Steps = {
    "restore-state": [2, () => goBack(pick(sim, saved), true)],
    "force-cluster": [2, () => goBack(saved.at(-1), false)],
  };
  const goesBack: Steps[string] = [4, () => goBack(pick(sim, saved), false)];
  /** Like `docker swarm leave --force` and `docker swarm join`, after which the first report precedes the session. */
  const rejoin = (host: Host) => {
    const former = rows.node(host.id) ?? fail("the node has been removed");
    if (!host.isOn || host.isCutOff) fail("the host is away");
    // No state knows a node that has joined since it was saved.
    saved.length = 0;
    const formerId = host.id;
    const message = host.session.isOpen ? NODE_LEFT_MESSAGE : "";
    stopAgent(sim, host, 1_000);
    for (const container of host.containers.values()) container.isRunning = false;
    host.containers.clear();
    host.written.clear();
    host.id = `${host.name.slice(-2)}r${rows.index}`;
    ledger.rejoined(formerId, host);
    const fresh = aNode({ id: host.id, index: ++nodeCount, state: "unknown" });
    const { description = fail("no description"), level = 0 } = former;
    const { dataPathAddr, status: place } = chance(sim, 0.3) ? fresh : former;
    const object = {
      ...fresh,
      status: { ...fresh.status, addr: place.addr },
      description,
      dataPathAddr,
      level,
    };
    sim.propose([
      {
        type: "update",
        table: "node",
        id: formerId,
        set: { status: { ...former.status, state: "down", message } },
      },
      { type: "create", table: "node", object },
    ]);
    const disks = [...host.volumes];
    const volumes = disks.map(([name, { marker }]) => ({ name, ...(marker && { marker }) }));
    const emptyVolumes = disks.flatMap(([name, { content }]) => (content ? [] : name));
    // The engine gets a new ID if it loses its directory.
    const engineId = disks.length === 0 && chance(sim, 0.5) ? host.id : host.name;
    const identity = { hostname: host.name, engineId, emptyVolumes };
    const node = rows.node(host.id) ?? fail("the node was not created");
    const arrival = { type: "join", isConnected: () => false } as const;
    sim.propose(
      planFirstReport(rows, node, { volumes, listedAfter: 0, host: identity }, arrival).actions,
    );
    sim.trace(`  ${host.name} is now ${host.id}`);
  };
  const rejoins: Steps = {
    rejoin: [1, () => rejoin(pick(sim, sim.hosts) ?? fail("no host"))],
    // The former managers of a restored state must join again.
    "restore-and-rejoin": [
      2,
      async () => {
        await goBack(pick(sim, saved), true);
        const hosts = sim.hosts.filter(
          (it) => it.isOn && !it.isCutOff && rows.node(it.id) && chance(sim, 0.7),
        );
        for (const host of hosts) host.agentAtMs = Number.POSITIVE_INFINITY;
        for (const host of hosts) {
          await Bun.sleep(sim.random.next() * RECONNECT_MS_MAX);
          host.agentAtMs = 0;
          if (host.isOn && !host.isCutOff && rows.node(host.id)) rejoin(host);
        }
      },
    ],
  };
  return {
    faults: isUnannounced ? { "manager-goes-back": goesBack } : faults,
    rejoins: isUnannounced ? {} : rejoins,
    committed(): void {
      for (const [host, atMs] of unheard) {
        const { isOpen, sinceMs } = host.session;
        if (isOpen && sim.nowMs() - sinceMs > REPORT_MS) unheard.delete(host);
        else if (rows.node(host.id)?.status.state === "down") ledger.unheard(host, atMs);
      }
      // Saving by commits instead of by time puts many states in the middle of an operation.
      if (!chance(sim, 0.03)) return;
      // Until the hosts have reported, a state knows no more about their disks than the one that it continues.
      const earlier = [...unheard].filter(([{ id }]) => rows.node(id)?.unreportedSinceMs);
      const atMs = Math.min(sim.nowMs(), ...earlier.map(([, sinceMs]) => sinceMs));
      saved.push({ atMs, snapshot: encodeSnapshot(rows.index, bodiesOf(rows)) });
      if (saved.length > STATES_KEPT) saved.shift();
    },
  };
}
