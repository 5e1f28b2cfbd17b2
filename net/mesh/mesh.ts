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
import type { Move } from "../endpoints/moves.ts";
import type { ServingWord } from "../endpoints/serving.ts";
import { type AssignmentsChange, loadTable, removeTable } from "../endpoints/table.ts";
import {
  type BackendName,
  commandRunner,
  type ConnectionCount,
  type MeshBackend,
} from "./backends/backend.ts";
import { connectionTotals } from "./backends/connections.ts";
import { probeHost } from "./backends/probe.ts";
import { startBackend } from "./backends/running.ts";
import { type Encryption, startEncryption } from "./encryption/encryption.ts";
import { kernelFlows } from "./flows.ts";
import { watchHost } from "./host-watch.ts";
import { keepKernel } from "./kernel-reconciler.ts";
import { tellNames } from "./dns-publisher.ts";
import { createOfflineUpdates } from "./offline-updates.ts";
import type { MeshOutput } from "./protocol.ts";
import { createReconciler } from "./reconcile.ts";
import { createReport, type Report } from "./report.ts";
import { createRounds } from "./rounds.ts";
import { kernelRouting } from "./routing.ts";
import { forgetStaleFlows } from "./stale-flows.ts";
import { keepTableFile } from "./table-file.ts";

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
  const rounds = createRounds((): Promise<void> => reconciler.apply(), report.fail);
  // The DNS thread begins with the same file, and is told only of what changes from there.
  const file = keepTableFile(options.dir, table, () => dns?.settled(), report.fail);
  const kernel = keepKernel({
    routing,
    backend,
    encryption,
    isEngineBusy: () => watch.isRecheckDue(),
    isAlone: () => offline.isOffline(),
  });
  const encryptionTeller = tellEncryption(encryption, options.onEncryption, rounds.change);
  const names = tellNames(dns);
  const staleFlows = forgetStaleFlows(flows, (message) =>
    notify({ type: "apply-failed", message }),
  );
  const reconciler = createReconciler({
    table,
    features,
    options,
    routing,
    backend,
    encryption,
    kernel,
    report,
    names,
    staleFlows,
    reportEncryption: encryptionTeller.tell,
  });
  let isStopped = false;

  const check = () =>
    rounds.add("check", async () => {
      if (!isStopped) await reconciler.check();
    });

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

  const isBusy = () => rounds.isWaiting() || staleFlows.isBusy();
  /** True when it was any news. */
  const take = (change: AssignmentsChange): boolean => {
    const { isChanged, names: changed } = changeTable(table, change);
    names.change(changed);
    if (isChanged) file.changed();
    return isChanged;
  };
  const offline = createOfflineUpdates(table, take, rounds.change);

  return {
    assignments: (given) => {
      const change = offline.fromManagers(given);
      if (reconciler.received(change)) rounds.change();
      const hasChanged = take(change);
      // Nothing to do and nothing under way: so it is already.
      if (!hasChanged && change.mark !== undefined && kernel.applied() && !isBusy())
        reconciler.reportApplied(change.mark);
      else if (hasChanged || change.mark !== undefined) rounds.change();
    },
    serving: offline.serving,
    moved: offline.moved,
    managersBack: offline.managersBack,
    networksPresent: (networkIds) => {
      reconciler.setPresentNetworks(networkIds);
      rounds.change();
    },
    status: () => meshStatus(backend.current(), report),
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
        await reconciler.apply();
      });
      if (refusal !== undefined) throw refusal;
    },
    wipe: () => {
      rounds.dropChange();
      return rounds.add("wipe", async () => {
        const port = table.settings?.dataPathPort ?? 4_789;
        names.change(changeTable(table, { isComplete: true, put: [], removed: [] }).names);
        reconciler.reset();
        await file.discard();
        await backend.wipe();
        await encryption.wipe();
        await routing.wipe(port);
        await removeTable(options.dir);
      });
    },
    stop: async () => {
      isStopped = true;
      offline.stop();
      rounds.stop();
      watch.stop();
      staleFlows.stop();
      reconciler.stop();
      await rounds.done();
      encryptionTeller.stop();
      await flows.close();
      await file.close();
      dns?.close();
    },
  };
}

function meshStatus(backend: MeshBackend, report: Report): MeshStatus {
  const notes = backend.notes();
  return {
    backend: backend.name,
    ...report.status(),
    ...(notes.length === 0 ? {} : { notes: [...notes] }),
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
