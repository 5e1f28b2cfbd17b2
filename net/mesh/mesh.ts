/**
 * The mesh of one node: keeps the table, and keeps the kernel and the DNS server as the table says.
 *
 * Owns: what a round does, and when one is due. Its parts have the order of rounds (`rounds.ts`), the kernel
 * (`kernel-reconciler.ts`), the host's events (`host-watch.ts`), the file with the last table (`table-file.ts`).
 * Invariants: the kernel is only changed by a round; a round works from the newest table; a table without
 * this node's own entry changes nothing; nothing is removed from the kernel at the end.
 * Not here: what the kernel should hold (`plan.ts`), how it is told (`routing.ts`, the back-end).
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { NodeEncryption } from "../../core/objects/node.ts";
import type { NameService } from "../dns/link.ts";
import { changeTable } from "../endpoints/name-change.ts";
import { createMoves, type Move } from "../endpoints/moves.ts";
import { createServingWords, type ServingWord } from "../endpoints/serving.ts";
import {
  type AssignmentsChange,
  loadTable,
  type MeshTable,
  removeTable,
} from "../endpoints/table.ts";
import { announcementsOf, startAnnouncer } from "./announce.ts";
import {
  type BackendName,
  commandRunner,
  type ConnectionCount,
  type MeshBackend,
} from "./backends/backend.ts";
import { connectionTotals } from "./backends/connections.ts";
import { type HostFeatures, probeHost } from "./backends/probe.ts";
import { startBackend } from "./backends/running.ts";
import { type Encryption, startEncryption } from "./encryption/encryption.ts";
import { kernelFlows } from "./flows.ts";
import { watchHost } from "./host-watch.ts";
import { keepKernel } from "./kernel-reconciler.ts";
import type { Interface } from "./kernel/observe.ts";
import { tellNames } from "./dns-publisher.ts";
import { differenceOf } from "./plan/lists.ts";
import { bridgeName, isBridgeName, MESH_DEVICE } from "./plan/names.ts";
import type { PassagePlan } from "./plan/nat-tunnel-plan.ts";
import { createPlanMemory, type MeshPlan, planMesh } from "./plan/plan.ts";
import type { MeshOutput } from "./protocol.ts";
import { createReport } from "./report.ts";
import { createRounds } from "./rounds.ts";
import { kernelRouting } from "./routing.ts";
import { forgetStaleFlows } from "./stale-flows.ts";
import { keepTableFile } from "./table-file.ts";

const UNDERLAY_MTU_DEFAULT = 1_500;
/** How long nodes that have moved may take to tell the managers, once these are in reach again. */
const MOVES_TOLD_MS = 60_000;
/** Kinds of drift by which packets were not translated. */
const TRANSLATING = ["nft-table", "iptables-chains", "ipvs"] as const;

export type MeshOptions = {
  /** Directory of the last known table. */
  dir: string;
  notify(output: MeshOutput): void;
  /** @default auto: nftables where the kernel has it, else iptables */
  backend?: "auto" | BackendName;
  /** Goes before every command: runs the mesh of another network namespace, in tests. */
  commandPrefix?: string[];
  /** The same namespace, for what is done without a command. */
  namespacePath?: string;
  balance?: "random" | "increment";
  /** The name service, which is told of names and where to serve them. Absent: nobody answers names. */
  dns?: NameService;
  /** Told at the start and at each change: what the managers are to know of this node. */
  onEncryption?(encryption: NodeEncryption): void;
  checkPeriodMs?: number;
};

export type MeshStatus = {
  backend: string;
  repairs: Record<string, number>;
  lastError?: string;
  /** `lastError` lists conflicting entries that were skipped; everything else was applied. */
  hasConflicts?: true;
  /** What is done in another way than it could be, since this kernel lacks something. */
  notes?: string[];
};
export type NamedConnectionCount = ConnectionCount & { serviceName: string };

export type Mesh = {
  /** With a mark: `applied` is notified once the kernel and DNS are as the table says after it. */
  assignments(change: {
    isComplete: boolean;
    put: AssignmentItem[];
    removed: string[];
    mark?: number;
  }): void;
  /** What serves on that node, by its own word, while no manager is in reach. @param nodeId @default this node */
  serving(
    nodeId: string | undefined,
    taskIds: ServingWord["taskIds"],
    awaitingIds?: readonly string[],
  ): void;
  /** Where a node is, by its own word. */
  moved(move: Move): void;
  /** The managers' word alone counts again. */
  managersBack(): void;
  networksPresent(networkIds: string[]): void;
  status(): MeshStatus;
  /**
   * Connections that this node has balanced since the start, read from the kernel at most once a second.
   * @throws {ClusterError} unavailable when the kernel cannot be read.
   */
  connections(): Promise<NamedConnectionCount[]>;
  /** Resolves when no change waits and no round runs. */
  settled(): Promise<void>;
  /** Compares the kernel with the plan now. */
  check(): Promise<void>;
  /**
   * Another back-end takes over: its rules stand before the old one's go.
   * @throws {ClusterError} unavailable, and nothing changed, when the kernel cannot carry it.
   */
  switchBackend(name: "auto" | BackendName): Promise<void>;
  wipe(): Promise<void>;
  stop(): Promise<void>;
};

/**
 * Starts with the table on disk, if there is one.
 * @throws {ClusterError} unavailable when the host lacks what the mesh needs.
 */
export async function startMesh(options: MeshOptions): Promise<Mesh> {
  const { dns, notify, commandPrefix = [], namespacePath } = options;
  const run = commandRunner(commandPrefix);
  const features = await probeHost(run);
  const backend = await startBackend(options.backend ?? "auto", run, features, namespacePath);
  const totals = connectionTotals(() => backend.current().readConnections());
  const routing = kernelRouting(run);
  const flows = kernelFlows(namespacePath);
  const table = await loadTable(options.dir);
  const encryption = await startEncryption(run, table, () => backend.current().name);

  const report = createReport(notify);
  const rounds = createRounds(() => applyRound(), report.fail);
  // The DNS thread begins with the same file, and is told only of what changes from there.
  const file = keepTableFile(options.dir, table, () => dns?.settled(), report.fail);
  const kernel = keepKernel({
    routing,
    backend,
    encryption,
    isEngineBusy: () => watch.isRecheckDue(),
    isAlone: () => isAlone,
  });
  const encryptionTeller = tellEncryption(encryption, options.onEncryption, rounds.change);
  const names = tellNames(dns);
  const announcer = startAnnouncer(namespacePath);
  const staleFlows = forgetStaleFlows(flows, (message) =>
    notify({ type: "apply-failed", message }),
  );
  const planHost = createPlanner(table, features, options.balance ?? "random");
  let reportedIds: string[] = [];
  let isStopped = false;
  let isAlone = false;

  // --- what a round tells others

  /** The newest mark in the table, and the newest that was told to be applied. */
  const marks = { taken: 0, told: 0 };
  const tellApplied = (mark: number) => {
    if (mark <= marks.told) return;
    marks.told = mark;
    const tell = () => notify({ type: "applied", mark });
    if (dns) void dns.settled().then(tell);
    else tell();
  };
  let knownLegs: MeshPlan["legs"] = [];
  const noteLegs = (plan: MeshPlan, interfaces: Interface[]) => {
    const [gone, come] = differenceOf(knownLegs, plan.legs);
    // Containers here may have known them as neighbours.
    announcer.announce(announcementsOf(plan, come, table.settings?.nodeId, interfaces));
    staleFlows.legsGone(gone);
    knownLegs = plan.legs;
  };
  /** Flows are swept once, by the first set of the managers. */
  let sweep: "waits" | "due" | "done" = "waits";
  const sweepFlows = async (plan: MeshPlan) => {
    sweep = "done";
    try {
      await staleFlows.sweep(plan);
    } catch (error) {
      report.fail(error);
    }
  };
  const updateDns = (interfaces: Interface[]) => {
    if (!dns) return;
    const names = new Set(interfaces.map((device) => device.name));
    dns.listen(
      [...table.networks.values()].flatMap((network) =>
        network.gateway !== undefined && names.has(bridgeName(network.id)) ? [network.gateway] : [],
      ),
    );
  };

  // --- rounds

  const makePlan = (interfaces: Interface[]) =>
    planHost(interfaces, reportedIds, backend.current(), encryption.canEncrypt());
  const applyRound = async () => {
    let interfaces = await routing.interfaces();
    const plan = makePlan(interfaces);
    const mark = marks.taken;
    const isSweepDue = sweep === "due";
    const balanced = names.waiting();
    try {
      if (!plan) return;
      tellPassage(plan);
      interfaces = await kernel.apply(plan, interfaces);
      staleFlows.served(plan, interfaces);
      report.wentThrough(backend.current().problem(), plan.conflicts);
      if (isSweepDue) await sweepFlows(plan);
    } finally {
      if (plan) noteLegs(plan, interfaces);
      names.balanced(balanced);
      encryptionTeller.tell();
      updateDns(interfaces);
    }
    tellApplied(mark);
  };

  let toldPassage: PassagePlan | undefined;
  const tellPassage = ({ passage }: MeshPlan) => {
    if (Bun.deepEquals(passage, toldPassage)) return;
    toldPassage = passage;
    notify({ type: "passage", ...(passage ? { plan: passage } : {}) });
  };

  let isOwnMissing = false;
  const checkRound = async () => {
    if (isStopped) return;
    await encryption.probeAgain();
    const interfaces = await routing.interfaces();
    const plan = makePlan(interfaces);
    if (!plan) {
      // The first set comes in parts: it is missing when the next check finds it so, too.
      if (isOwnMissing) {
        report.fail(new Error("The assignments do not hold this node's own entry"));
      }
      isOwnMissing = table.settings !== undefined;
      return;
    }
    isOwnMissing = false;
    // Not applied yet, or the host itself has changed (bridges, MTU): that is no drift.
    if (!Bun.deepEquals(plan, kernel.applied())) {
      await applyRound();
      return;
    }
    const counts = await kernel.mend(plan, interfaces);
    encryptionTeller.tell();
    if (TRANSLATING.some((kind) => (counts[kind] ?? 0) > 0)) staleFlows.mended(plan, interfaces);
    report.repaired(counts);
    report.wentThrough(backend.current().problem(), plan.conflicts);
  };
  const check = () => rounds.add("check", checkRound);

  const watch = watchHost({
    commandPrefix,
    checkPeriodMs: options.checkPeriodMs,
    onDevice: rounds.change,
    onPorts: () =>
      void rounds.add("ports", async () => {
        if (kernel.applied()) await routing.mendPorts();
      }),
    check: () => void check(),
  });
  encryptionTeller.tell();
  if (table.settings) rounds.change();

  // --- what comes from outside

  const isBusy = () => rounds.isWaiting() || staleFlows.isBusy();
  const words = createServingWords();
  const moves = createMoves();
  let movesTimer: Timer | undefined;
  /** No manager is in reach: neighbours must be heard (kernel/firewall.ts). */
  const setAlone = (next: boolean) => {
    clearTimeout(movesTimer);
    if (isAlone === next) return;
    isAlone = next;
    rounds.change();
  };
  /** True when it was any news. */
  const take = (change: AssignmentsChange): boolean => {
    const { isChanged, names: changed } = changeTable(table, change);
    names.change(changed);
    if (isChanged) file.changed();
    return isChanged;
  };
  const takeWords = (put: AssignmentItem[]) => {
    if (put.length > 0 && take({ isComplete: false, put, removed: [] })) rounds.change();
  };

  return {
    assignments: (given) => {
      const change = moves.correct(given);
      marks.taken = change.mark ?? marks.taken;
      if (change.isComplete && sweep === "waits") {
        sweep = "due";
        rounds.change();
      }
      words.managersTold(change);
      const hasChanged = take(change);
      // Nothing to do and nothing under way: so it is already.
      if (!hasChanged && change.mark !== undefined && kernel.applied() && !isBusy())
        tellApplied(change.mark);
      else if (hasChanged || change.mark !== undefined) rounds.change();
    },
    serving: (nodeId, taskIds, awaitingIds = []) => {
      // Its own word is given while no manager is in reach.
      if (nodeId === undefined) setAlone(true);
      const whose = nodeId ?? table.settings?.nodeId;
      if (whose !== undefined)
        takeWords(words.take(table, { nodeId: whose, taskIds, awaitingIds }));
    },
    moved: (move) => takeWords(moves.take(table, move)),
    managersBack: () => {
      setAlone(false);
      takeWords(words.end());
      movesTimer = setTimeout(
        () => takeWords(moves.end(table, table.settings?.nodeId)),
        MOVES_TOLD_MS,
      );
    },
    networksPresent: (networkIds) => {
      reportedIds = networkIds;
      rounds.change();
    },
    status: () => {
      const current = backend.current();
      const notes = current.notes();
      return {
        backend: current.name,
        ...report.status(),
        ...(notes.length === 0 ? {} : { notes: [...notes] }),
      };
    },
    connections: async () =>
      (await totals.read()).map((count) => ({
        ...count,
        serviceName: table.services.get(`service/${count.serviceId}`)?.name ?? count.serviceId,
      })),
    settled: async () => {
      await rounds.done();
      while (isBusy()) {
        await Bun.sleep(5);
        await rounds.done();
      }
    },
    check: async () => {
      await rounds.done();
      await check();
    },
    switchBackend: async (name) => {
      let refusal: unknown;
      await rounds.done();
      await rounds.add("switch", async () => {
        try {
          if (!(await backend.switchTo(name))) return;
          await encryption.probe();
        } catch (error) {
          refusal = error;
          return;
        }
        kernel.forget();
        await applyRound();
      });
      if (refusal !== undefined) throw refusal;
    },
    wipe: () => {
      rounds.dropChange();
      return rounds.add("wipe", async () => {
        const port = table.settings?.dataPathPort ?? 4_789;
        names.change(changeTable(table, { isComplete: true, put: [], removed: [] }).names);
        reportedIds = [];
        knownLegs = [];
        kernel.forget();
        updateDns([]);
        await file.discard();
        await backend.wipe();
        await encryption.wipe();
        await routing.wipe(port);
        await removeTable(options.dir);
      });
    },
    stop: async () => {
      isStopped = true;
      clearTimeout(movesTimer);
      rounds.stop();
      watch.stop();
      staleFlows.stop();
      announcer.stop();
      await rounds.done();
      encryptionTeller.stop();
      await flows.close();
      await file.close();
      dns?.close();
    },
  };
}

/** Plans for the host as it is now: its devices, the networks that it has, what its kernel can. */
function createPlanner(table: MeshTable, features: HostFeatures, balance: "random" | "increment") {
  const memory = createPlanMemory();
  return (
    interfaces: readonly Interface[],
    reportedIds: readonly string[],
    backend: MeshBackend,
    canEncrypt: boolean,
  ): MeshPlan | undefined => {
    const names = new Set(interfaces.map((device) => device.name));
    const present = new Set(reportedIds);
    // The kernel knows as well, and after a start it knows first.
    for (const network of table.networks.values()) {
      if (names.has(bridgeName(network.id))) present.add(network.id);
    }
    const nodeId = table.settings?.nodeId;
    const self = [...table.peers.values()].find((peer) => peer.nodeId === nodeId);
    const underlay = interfaces.find(
      (device) =>
        device.name !== MESH_DEVICE &&
        device.addresses.some(({ address }) => address === self?.dataPathAddr),
    );
    const planOptions = {
      canEncrypt,
      underlayMtu: underlay?.mtu ?? UNDERLAY_MTU_DEFAULT,
      balance,
      hasBrNetfilter: features.hasBrNetfilter,
      hasLocalVirtualIps: backend.hasLocalVirtualIps,
      sysctls: backend.sysctls,
      hasIpv6: features.hasIpv6 ?? true,
      // Not those of containers, which come and go with every task: another option plans everything.
      devices: new Set([...names].filter(isBridgeName)),
      advertisedDevices: interfaces
        .filter(({ addresses6 }) => addresses6?.some(({ isAdvertised }) => isAdvertised))
        .map(({ name }) => name),
    };
    return planMesh(table, present, planOptions, memory);
  };
}

/** Tells at each change what the managers are to know, and has a round begin when encryption needs one. */
function tellEncryption(
  encryption: Encryption,
  onChange: MeshOptions["onEncryption"],
  startRound: () => void,
) {
  let told = "";
  let timer: Timer | undefined;
  return {
    tell: () => {
      const now = encryption.told();
      const text = JSON.stringify(now);
      if (text !== told) onChange?.(now);
      told = text;
      // Something waits for its time, or for other nodes to have heard.
      const waitMs = encryption.againInMs();
      clearTimeout(timer);
      if (waitMs !== undefined) timer = setTimeout(startRound, waitMs);
    },
    stop: () => clearTimeout(timer),
  };
}
