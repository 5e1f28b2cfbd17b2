/**
 * The two kinds of reconciliation. `apply` computes the desired state from the endpoint table and updates the kernel
 * and DNS. `check` compares the kernel with the last applied state and repairs any drift. The caller runs one
 * reconciliation at a time (`rounds.ts`).
 */
import type { DnsLink } from "../dns/link.ts";
import type { MeshTable } from "../endpoints/table.ts";
import { announcementsOf, startAnnouncer } from "./announce.ts";
import type { MeshBackend } from "./backends/backend.ts";
import type { HostFeatures } from "./backends/probe.ts";
import type { startBackend } from "./backends/running.ts";
import type { DnsPublisher } from "./dns-publisher.ts";
import type { Encryption } from "./encryption/encryption.ts";
import type { createKernelReconciler } from "./kernel-reconciler.ts";
import { deletedBridgesOf } from "./kernel/links.ts";
import type { Interface } from "./kernel/observe.ts";
import { changedLegs } from "./plan/legs.ts";
import { bridgeName, isBridgeName, MESH_DEVICE } from "./plan/names.ts";
import type { NatTunnelPlan } from "./plan/nat-tunnel-plan.ts";
import type { MeshPlan, PlanOptions } from "./plan/plan.ts";
import { createPlanMemory, planMesh } from "./plan/planner.ts";
import type { MeshOutput } from "./protocol.ts";
import type { ProxyLink } from "./proxy-link.ts";
import type { Report } from "./report.ts";
import type { Routing } from "./routing.ts";
import type { StaleFlows } from "./stale-flows.ts";

const UNDERLAY_MTU_DEFAULT = 1_500;
/**
 * The kinds of kernel object that perform NAT. If such an object had to be repaired, packets have bypassed NAT and left
 * wrong conntrack entries. Those entries must be deleted.
 */
const NAT_OBJECT_KINDS = ["nft-table", "iptables-chains", "ipvs"] as const;

export type ReconcilerDeps = {
  table: MeshTable;
  features: HostFeatures;
  options: {
    notify(output: MeshOutput): void;
    dns?: DnsLink;
    namespacePath?: string;
    balance?: "random" | "increment";
  };
  routing: Routing;
  backend: Awaited<ReturnType<typeof startBackend>>;
  encryption: Encryption;
  kernel: ReturnType<typeof createKernelReconciler>;
  report: Report;
  names: DnsPublisher;
  staleFlows: StaleFlows;
  proxy: Pick<ProxyLink, "prepare" | "settled" | "formerlyRoutedIds">;
  reportEncryption: () => void;
};

export type Reconciler = {
  apply(): Promise<void>;
  check(): Promise<void>;
  /**
   * Records the sequence number (`mark`) of an update from the managers. Returns true if a reconciliation is needed
   * even if the update changed nothing. That is the case for the first complete update.
   */
  received(change: { isComplete: boolean; mark?: number }): boolean;
  /**
   * Sends the `applied` notification for the update with sequence number `mark`, once the DNS thread and the HTTP
   * proxy have applied that update.
   */
  reportApplied(mark: number): void;
  /** Sets the overlay networks that exist in the local Docker Engine. */
  setPresentNetworks(networkIds: string[]): void;
  setSwarmPorts(ports: string[]): void;
  /** Forgets the applied state and closes the DNS listeners. */
  reset(): void;
  stop(): void;
};

/** Creates the overlay networking reconciler. It does nothing until the caller invokes `apply` or `check`. */
export function createReconciler(deps: ReconcilerDeps): Reconciler {
  const { table, routing, backend, encryption, kernel, report, names, staleFlows } = deps;
  const { dns, notify, namespacePath, balance = "random" } = deps.options;
  const announcer = startAnnouncer(namespacePath);
  const planHost = createPlanner(table, deps.features, balance);
  let reportedIds: string[] = [];
  let swarmPorts: string[] = [];

  /**
   * The sequence numbers of the newest update received from the managers, and of the newest update reported as applied.
   */
  const marks = { received: 0, reported: 0 };
  const reportApplied = (mark: number) => {
    if (mark <= marks.reported) return;
    marks.reported = mark;
    void Promise.all([dns?.settled(), deps.proxy.settled()]).then(() =>
      notify({ type: "applied", mark }),
    );
  };
  let knownAddresses: MeshPlan["legs"] = [];
  const handleAddressChanges = (plan: MeshPlan, interfaces: Interface[]) => {
    const { removed, added } = changedLegs(knownAddresses, plan.legs);
    // Announce addresses that now belong to tasks on other nodes. Local containers may still have the previous owner's
    // MAC address in their neighbour caches.
    announcer.announce(announcementsOf(plan, added, table.settings?.nodeId, interfaces));
    staleFlows.attachmentsRemoved(removed);
    knownAddresses = plan.legs;
  };
  /**
   * The state of the one-time cleanup of stale conntrack entries. The cleanup is due once the managers have sent their
   * first complete update.
   */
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

  const computePlan = (interfaces: Interface[]) =>
    planHost(interfaces, reportedIds, backend.current(), {
      canEncrypt: encryption.canEncrypt(),
      swarmPorts,
      formerlyRoutedIds: deps.proxy.formerlyRoutedIds(),
    });
  /** What the last check could not repair about bridges and veths. */
  let linkProblem: string | undefined;
  const readInterfaces = async () => {
    const interfaces = await routing.interfaces();
    report.setDeletedBridges(deletedBridgesOf(interfaces));
    return interfaces;
  };
  const applyRound = async () => {
    let interfaces = await readInterfaces();
    const plan = computePlan(interfaces);
    const mark = marks.received;
    const isSweepDue = sweep === "due";
    const balanced = names.waiting();
    const updateProxy = plan && deps.proxy.prepare();
    try {
      if (!plan) return;
      notifyNatTunnel(plan);
      interfaces = await kernel.apply(plan, interfaces);
      staleFlows.served(plan, interfaces);
      report.roundCompleted(linkProblem ?? backend.current().problem(), plan.conflicts);
      if (isSweepDue) await sweepFlows(plan);
    } finally {
      if (plan) handleAddressChanges(plan, interfaces);
      names.balanced(balanced);
      updateProxy?.();
      deps.reportEncryption();
      updateDns(interfaces);
    }
    reportApplied(mark);
  };

  let sentNatTunnelPlan: NatTunnelPlan | undefined;
  const notifyNatTunnel = ({ passage }: MeshPlan) => {
    if (Bun.deepEquals(passage, sentNatTunnelPlan)) return;
    sentNatTunnelPlan = passage;
    notify({ type: "passage", ...(passage ? { plan: passage } : {}) });
  };

  let wasSelfMissing = false;
  const checkRound = async () => {
    await encryption.probeAgain();
    const interfaces = await readInterfaces();
    const plan = computePlan(interfaces);
    if (!plan) {
      // This node is not in the list of peers. That is normal while the first update is still arriving in several
      // messages, so report an error only if the node was also missing at the previous check.
      if (wasSelfMissing) {
        report.fail(
          new Error(
            "Cannot configure overlay networks: the managers' list of peers does not include this node",
          ),
        );
      }
      wasSelfMissing = table.settings !== undefined;
      return;
    }
    wasSelfMissing = false;
    // Links come first, so that this round also restores what the kernel dropped with them.
    const links = await routing.repairLinks(plan, interfaces);
    linkProblem = links.problem;
    report.repaired({ link: links.count });
    // The desired state differs from the last applied state, because an update is outstanding or the host's bridges or
    // MTU changed. Apply it as a normal update instead of counting the differences as repairs.
    if (!Bun.deepEquals(plan, kernel.applied())) {
      await applyRound();
      return;
    }
    const counts = await kernel.repair(plan, interfaces);
    deps.reportEncryption();
    if (NAT_OBJECT_KINDS.some((kind) => (counts[kind] ?? 0) > 0))
      staleFlows.rulesRepaired(plan, interfaces);
    report.repaired(counts);
    report.roundCompleted(linkProblem ?? backend.current().problem(), plan.conflicts);
  };

  return {
    apply: applyRound,
    check: checkRound,
    received: (change) => {
      marks.received = change.mark ?? marks.received;
      if (!change.isComplete || sweep !== "waits") return false;
      sweep = "due";
      return true;
    },
    reportApplied,
    setPresentNetworks: (networkIds) => {
      reportedIds = networkIds;
    },
    setSwarmPorts: (ports) => {
      swarmPorts = ports;
    },
    reset: () => {
      reportedIds = [];
      knownAddresses = [];
      linkProblem = undefined;
      kernel.forget();
      updateDns([]);
    },
    stop: () => announcer.stop(),
  };
}

/**
 * Returns a function that computes the desired networking state from the endpoint table and the host's current
 * interfaces, networks and kernel features.
 */
function createPlanner(table: MeshTable, features: HostFeatures, balance: "random" | "increment") {
  const memory = createPlanMemory();
  return (
    interfaces: readonly Interface[],
    reportedIds: readonly string[],
    backend: MeshBackend,
    host: Required<Pick<PlanOptions, "canEncrypt" | "swarmPorts" | "formerlyRoutedIds">>,
  ): MeshPlan | undefined => {
    const names = new Set(interfaces.map((device) => device.name));
    const present = new Set(reportedIds);
    // Also treat a network as present if its bridge exists. After an agent restart, the bridges are visible before the
    // task reconciler has reported the local networks.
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
      ...host,
      underlayMtu: underlay?.mtu ?? UNDERLAY_MTU_DEFAULT,
      balance,
      hasBrNetfilter: features.hasBrNetfilter,
      hasLocalVirtualIps: backend.hasLocalVirtualIps,
      needsUnready: backend.name === "ipvs",
      sysctls: backend.sysctls,
      hasIpv6: features.hasIpv6 ?? true,
      // Include only shoal's bridges. Container interfaces change with every task, and any change to these options
      // forces a full recomputation of the desired state.
      devices: new Set([...names].filter(isBridgeName)),
      advertisedDevices: interfaces
        .filter(({ addresses6 }) => addresses6?.some(({ isAdvertised }) => isAdvertised))
        .map(({ name }) => name),
    };
    return planMesh(table, present, planOptions, memory);
  };
}
