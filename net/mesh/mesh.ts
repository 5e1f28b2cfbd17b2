/**
 * The mesh is a node's overlay networking data path. It holds the endpoint table (the peers, networks, services and
 * task addresses sent by the managers) and keeps the kernel and the DNS server in sync with it.
 *
 * This file wires the components together and schedules reconciliations (`rounds.ts`, `reconcile.ts`). Only a
 * reconciliation changes the kernel, and it always uses the newest table. The kernel is left unchanged while the table
 * does not list this node. Stopping leaves the kernel state in place, so traffic continues without the agent.
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { NodeEncryption } from "../../core/objects/node.ts";
import type { DnsLink } from "../dns/link.ts";
import { changeTable } from "../endpoints/name-change.ts";
import type { AddressChange } from "../endpoints/moves.ts";
import type { ReadinessReport } from "../endpoints/serving.ts";
import {
  type AssignmentsChange,
  loadTable,
  type MeshTable,
  removeTable,
} from "../endpoints/table.ts";
import { waitUntil } from "../wait.ts";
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
import { createKernelReconciler } from "./kernel-reconciler.ts";
import { createDnsPublisher } from "./dns-publisher.ts";
import { createOfflineUpdates } from "./offline-updates.ts";
import type { MeshRoute } from "./plan/plan.ts";
import type { MeshOutput, MeshStatus, NamedConnectionCount, TunnelCheck } from "./protocol.ts";
import { createProxyLink, type ProxyLink } from "./proxy-link.ts";
import { createReconciler } from "./reconcile.ts";
import { createReport, type Report } from "./report.ts";
import { createRounds } from "./rounds.ts";
import { kernelRouting } from "./routing.ts";
import { createStaleFlowCleaner } from "./stale-flows.ts";
import { createTableSaver } from "./table-file.ts";
import { startTunnelWatch, type TunnelWatchDeps } from "./tunnel-watch.ts";

export type MeshOptions = {
  /** The directory where the endpoint table is saved. */
  dir: string;
  notify(output: MeshOutput): void;
  /**
   * The backend for packet filtering and load balancing. `auto` selects nftables if the kernel supports it, and
   * otherwise iptables.
   * @default auto
   */
  backend?: "auto" | BackendName;
  /**
   * Arguments prepended to every networking command. Tests use them to run the commands in another network namespace.
   */
  commandPrefix?: string[];
  /**
   * The path of the network namespace in which to open netlink and packet sockets. Tests set it together with
   * `commandPrefix`.
   */
  namespacePath?: string;
  balance?: "random" | "increment";
  /** The DNS server, which receives names and listen addresses. If absent, DNS is not served. */
  dns?: DnsLink;
  /** Called at startup and on each change with the encryption state to report to the managers. */
  onEncryption?(encryption: NodeEncryption): void;
  checkPeriodMs?: number;
  /** The directory shared with the HTTP proxy. If absent, no proxy is configured. */
  proxyDir?: string;
  /** Attempts a TCP connection from the host. If absent, the tunnels are not probed. */
  probe?: TunnelWatchDeps["probe"];
};

export type Mesh = {
  /**
   * Applies a network update from the managers. `mark` is an optional sequence number: once the kernel and DNS reflect
   * the update, an `applied` notification with that number is sent.
   */
  assignments(change: {
    isComplete: boolean;
    put: AssignmentItem[];
    removed: string[];
    mark?: number;
  }): void;
  /**
   * Records the ready tasks that a node reports while no manager is reachable. An undefined `nodeId` means this node.
   */
  serving(
    nodeId: string | undefined,
    taskIds: ReadinessReport["taskIds"],
    awaitingIds?: readonly string[],
    addresses?: ReadinessReport["addresses"],
  ): void;
  /** Records a new address that a node reports for itself. */
  moved(move: AddressChange): void;
  /** Signals that the connection to the managers has closed. */
  managersLost(): void;
  networksPresent(networkIds: string[]): void;
  /** Sets the ports that a Docker Swarm on this host publishes, such as `80/tcp`. This node does not serve them. */
  swarmPorts(ports: string[]): void;
  status(): MeshStatus;
  /**
   * Returns the number of connections that this node has load-balanced per service since the agent started. The
   * kernel's counters are read at most once a second.
   * @throws {ClusterError} with code `unavailable` if the counters cannot be read.
   */
  connections(): Promise<NamedConnectionCount[]>;
  /** Probes the tunnels that this node needs to these peers. */
  checkTunnels(peerIds: readonly string[]): Promise<TunnelCheck>;
  proxy: Pick<ProxyLink, "setRemoved" | "setCertificates" | "status" | "metrics">;
  /** Resolves when no change is pending and no reconciliation is running. */
  settled(): Promise<void>;
  /** Immediately compares the kernel with the desired state and repairs any differences. */
  check(): Promise<void>;
  /**
   * Switches to another backend. Its rules are installed before the old backend's rules are removed.
   * @throws {ClusterError} with code `unavailable` if the kernel does not support the backend. Nothing is changed in
   * that case.
   */
  switchBackend(name: "auto" | BackendName): Promise<void>;
  wipe(): Promise<void>;
  stop(): Promise<void>;
};

/**
 * Starts overlay networking on this node. Uses the endpoint table saved on disk, if there is one.
 * @throws {ClusterError} with code `unavailable` if the host lacks a required command or kernel feature.
 */
export async function startMesh(options: MeshOptions): Promise<Mesh> {
  const { dns, notify, onEncryption, commandPrefix = [], namespacePath } = options;
  const run = commandRunner(commandPrefix);
  const features = await probeHost(run);
  const backend = await startBackend(options.backend ?? "auto", run, features, namespacePath);
  const totals = connectionTotals(() => backend.current().readConnections());
  const routing = kernelRouting(run);
  const flows = kernelFlows(namespacePath);
  const table = await loadTable(options.dir);
  const encryption = await startEncryption(run, table, () => backend.current().name);
  const report = createReport(notify);
  const rounds = createRounds((): Promise<void> => reconciler.apply(), report.roundFailed);
  // Wait for the DNS thread before each save of the endpoint table. That thread loads the saved file at startup, and
  // then receives only changes relative to it. The file must therefore not be overwritten until the thread has read it.
  const file = createTableSaver(options.dir, table, () => dns?.settled(), report.fail);
  const kernel = createKernelReconciler({
    routing,
    backend,
    encryption,
    isEngineBusy: () => watch.isRecheckDue(),
    isOffline: () => offline.isOffline(),
  });
  const encryptionReporter = createEncryptionReporter(encryption, onEncryption, rounds.change);
  const names = createDnsPublisher(dns);
  const staleFlows = createStaleFlowCleaner(flows, (message) =>
    notify({ type: "apply-failed", message }),
  );
  const proxy = createProxyLink(table, options.proxyDir, notify);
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
    proxy,
    reportEncryption: encryptionReporter.tell,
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
        if (kernel.applied()) await routing.repairPorts();
      }),
    check: () => void check(),
  });
  encryptionReporter.tell();
  if (table.settings) rounds.change();

  const isBusy = () => rounds.isWaiting() || staleFlows.isBusy();
  /**
   * Applies a change to the endpoint table, passes it on to DNS and schedules a save to disk. Returns true if the table
   * changed.
   */
  const updateTable = (change: AssignmentsChange): boolean => {
    const { isChanged, names: changed } = changeTable(table, change);
    names.change(changed);
    if (isChanged) file.changed();
    return isChanged;
  };
  const offline = createOfflineUpdates(table, updateTable, rounds.change, proxy.reach);
  const routes = routesReader(kernel, () => offline.isOffline() || report.status().isStalled);
  const tunnels = await startTunnelWatch({ ...options, table, routes, run });

  return {
    assignments: (update) => {
      proxy.setRemoved(false);
      const change = offline.fromManagers(update);
      if (reconciler.received(change)) rounds.change();
      const hasChanged = updateTable(change);
      if (hasChanged) tunnels.changed(change);
      // If nothing changed and no work is pending, the kernel is already up to date. In that case, report the update as
      // applied at once. `mark` is its sequence number.
      if (!hasChanged && change.mark !== undefined && kernel.applied() && !isBusy())
        reconciler.reportApplied(change.mark);
      else if (hasChanged || change.mark !== undefined) rounds.change();
    },
    checkTunnels: tunnels.checkNow,
    serving: offline.serving,
    moved: offline.moved,
    managersLost: offline.managersLost,
    networksPresent: (networkIds) => {
      reconciler.setPresentNetworks(networkIds);
      rounds.change();
    },
    swarmPorts: (ports) => {
      reconciler.setSwarmPorts(ports);
      rounds.change();
    },
    status: () => meshStatus(backend.current(), report),
    connections: async () => withServiceNames(await totals.read(), table),
    proxy,
    settled: () => waitUntil({ periodMs: 5, timeoutMs: Infinity }, rounds.done, () => !isBusy()),
    check: async () => {
      await rounds.done();
      await check();
    },
    switchBackend: async (name) => {
      let switchError: unknown;
      await rounds.done();
      await rounds.add("switch", async () => {
        try {
          if (!(await backend.switchTo(name))) return;
          await encryption.probe();
        } catch (error) {
          switchError = error;
          return;
        }
        kernel.forget();
        await reconciler.apply();
      });
      if (switchError !== undefined) throw switchError;
    },
    wipe: () => {
      rounds.dropChange();
      return rounds.add("wipe", async () => {
        const port = table.settings?.dataPathPort ?? 4_789;
        names.change(changeTable(table, { isComplete: true, put: [], removed: [] }).names);
        reconciler.reset();
        await file.discard();
        await tunnels.wipe();
        await proxy.wipe();
        await backend.wipe();
        await encryption.wipe();
        await routing.wipe(port);
        await removeTable(options.dir);
      });
    },
    stop: async () => {
      isStopped = true;
      offline.stop();
      tunnels.stop();
      rounds.stop();
      watch.stop();
      staleFlows.stop();
      reconciler.stop();
      await rounds.done();
      await proxy.stop();
      encryptionReporter.stop();
      await flows.close();
      await file.close();
      dns?.close();
    },
  };
}

/** Remembers the last routes, because no plan counts as applied during an update. */
function routesReader(
  kernel: ReturnType<typeof createKernelReconciler>,
  isOutdated: () => boolean | undefined,
): TunnelWatchDeps["routes"] {
  let routes: MeshRoute[] | undefined;
  return () => {
    routes = kernel.applied()?.routes ?? routes;
    return isOutdated() ? undefined : routes;
  };
}

function withServiceNames(
  counts: readonly ConnectionCount[],
  { services }: MeshTable,
): NamedConnectionCount[] {
  return counts.map((count) => ({
    ...count,
    serviceName: services.get(`service/${count.serviceId}`)?.name ?? count.serviceId,
  }));
}

function meshStatus(backend: MeshBackend, report: Report): MeshStatus {
  const notes = backend.notes();
  return {
    backend: backend.name,
    ...report.status(),
    ...(notes.length === 0 ? {} : { notes: [...notes] }),
  };
}

/**
 * Reports changes of the node's encryption state through `onChange`, and schedules another reconciliation if IPsec work
 * was postponed.
 */
function createEncryptionReporter(
  encryption: Encryption,
  onChange: MeshOptions["onEncryption"],
  scheduleReconcile: () => void,
) {
  let lastReported = "";
  let timer: Timer | undefined;
  return {
    tell: () => {
      const state = encryption.reportedState();
      const text = JSON.stringify(state);
      if (text !== lastReported) onChange?.(state);
      lastReported = text;
      // Schedule a retry for postponed IPsec changes. They may be waiting for a backoff to end, or for peers to receive
      // this node's new keys.
      const waitMs = encryption.nextReconcileInMs();
      clearTimeout(timer);
      if (waitMs !== undefined) timer = setTimeout(scheduleReconcile, waitMs);
    },
    stop: () => clearTimeout(timer),
  };
}
