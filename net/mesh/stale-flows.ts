/**
 * Deletes stale conntrack entries (flows), such as entries that lead to removed tasks. Otherwise clients keep sending
 * to the old task until they time out. Each reconciliation reports its changes here, and one scan of the conntrack
 * table handles all pending changes.
 */
import { reasonOf } from "../../core/errors.ts";
import {
  type FlowQuery,
  type Flow,
  type Flows,
  flowSource,
  portKey,
  strayFlowSources,
} from "./flows.ts";
import type { Interface } from "./kernel/observe.ts";
import { addressDigits } from "./plan/family.ts";
import { differenceOf } from "./plan/lists.ts";
import { PROTOCOL_NUMBERS } from "./plan/names.ts";
import type { Family, FilterPlan, MeshPlan } from "./plan/plan.ts";

/**
 * The maximum number of addresses queued for conntrack cleanup. Beyond this limit, conntrack entries are left to
 * expire.
 */
const PENDING_ADDRESSES_MAX = 4_096;

export type StaleFlows = {
  /**
   * Deletes the conntrack entries of task addresses that no longer exist. Each item has the form
   * `<address>@<node ID>@<owner>`.
   */
  attachmentsRemoved(entries: readonly string[]): void;
  /**
   * Deletes the stale conntrack entries of tasks that are no longer ready and of published ports that have changed.
   * Call this after each reconciliation.
   */
  served(plan: MeshPlan, interfaces: readonly Interface[]): void;
  /** Call after repairing NAT rules, to delete the UDP flows that started while the rules were missing. */
  rulesRepaired(plan: MeshPlan, interfaces: readonly Interface[]): void;
  /**
   * Deletes conntrack entries that point to an overlay address that no longer belongs to a task. Such entries remain if
   * an earlier agent process exited before deleting them.
   */
  sweep(plan: MeshPlan): Promise<void>;
  isBusy(): boolean;
  stop(): void;
};

/** Creates the cleaner of stale conntrack entries. `fail` is called once for each new error. */
export function createStaleFlowCleaner(flows: Flows, fail: (message: string) => void): StaleFlows {
  const pendingAddresses = new Map<string, "all" | "over">();
  /**
   * Pending conntrack queries for UDP flows that started before their published port had any tasks. These flows must be
   * deleted: NAT is decided on a flow's first packet, so a client that keeps sending from the same port would never
   * reach a task.
   */
  const reopened: FlowQuery[] = [];
  /**
   * Pending conntrack queries that find stale UDP flows to delete. These flows started while the NAT rules were
   * missing. The list is replaced each time the rules are repaired.
   */
  let afterRepair: FlowQuery[] = [];
  /**
   * Pending conntrack queries for ports that were unpublished or moved to another service. `classify` says where a flow
   * leads: `task` is a reachable task, `lost` is an unreachable task, and `others` is anything else.
   */
  const closed: { query: FlowQuery; classify(address: string): "task" | "lost" | "others" }[] = [];
  let knownAddresses: MeshPlan["legs"] = [];
  /** The addresses of this node's ready tasks as of the last reconciliation. */
  let ownReady: MeshPlan["ready"] = [];
  /** The published ports as of the last reconciliation. */
  let published: Record<Family, Published> = { ipv4: NOTHING_PUBLISHED, ipv6: NOTHING_PUBLISHED };
  let problem: string | undefined;
  let isDeleting = false;
  let isStopped = false;

  const queueAddress = (address: string, scope: "all" | "over") => {
    if (pendingAddresses.size < PENDING_ADDRESSES_MAX) pendingAddresses.set(address, scope);
  };
  const deletePending = async () => {
    const batch = new Map(pendingAddresses);
    pendingAddresses.clear();
    const queries = [...reopened.splice(0), ...afterRepair];
    afterRepair = [];
    const found = await flows.find(new Set(batch.keys()));
    const isDue = (flow: Flow) => flow.isClosed || batch.get(flowSource(flow)) === "all";
    await flows.delete(found.filter(isDue));
    for (const query of queries) await flows.delete(await flows.findByDestination(query));
    for (const { query, classify } of closed.splice(0)) {
      const remaining = await flows.findByDestination(query);
      // Delete a TCP flow only if its task is unreachable. Otherwise the connection closes by itself when the task
      // stops. Always delete UDP flows to tasks, because they never expire while the client keeps sending.
      const isStale = (flow: Flow) => {
        const kind = classify(flowSource(flow));
        return kind === "lost" || (kind === "task" && flow.protocol === PROTOCOL_NUMBERS.udp);
      };
      await flows.delete(remaining.filter(isStale));
    }
  };
  const runDeletions = async () => {
    if (isDeleting) return;
    isDeleting = true;
    while (
      pendingAddresses.size + reopened.length + afterRepair.length + closed.length > 0 &&
      !isStopped
    ) {
      try {
        await deletePending();
        problem = undefined;
      } catch (error) {
        // Report the error and continue. The affected clients will time out.
        const message = reasonOf(error);
        if (message !== problem) fail(message);
        problem = message;
      }
    }
    isDeleting = false;
  };

  /**
   * When a local task stops being ready, queues the conntrack entries of its closed connections for deletion. Docker
   * deletes any entries that remain when the container exits, in a way that can break other tasks' live connections
   * (see flows.ts). Deleting them early reduces that risk.
   */
  const trackReadyTasks = ({ ready }: MeshPlan) => {
    const [removed] = differenceOf(ownReady, ready);
    for (const address of removed)
      if (!pendingAddresses.has(address)) queueAddress(address, "over");
    ownReady = ready;
  };
  const trackPorts = (plan: MeshPlan, interfaces: readonly Interface[]) => {
    const current: typeof published = {
      ipv4: publishedBy(plan.filter, published.ipv4),
      ipv6: plan.filter6 ? publishedBy(plan.filter6, published.ipv6) : NOTHING_PUBLISHED,
    };
    for (const family of ["ipv4", "ipv6"] as const) {
      const [before, after] = [published[family], current[family]];
      if (before === after) continue;
      const opened = [...after.servedUdp].filter((port) => !before.servedUdp.has(port));
      const removed = [...before.serviceOf.keys()].filter(
        (port) => after.serviceOf.get(port) !== before.serviceOf.get(port),
      );
      if (opened.length + removed.length === 0) continue;
      const addresses = ownAddresses(family, interfaces);
      if (opened.length > 0) {
        reopened.push({ family, addresses, ports: new Set(opened), isTranslated: false });
      }
      if (removed.length === 0) continue;
      const query = { family, addresses, ports: new Set(removed), isTranslated: true };
      const reachable = reachableAddresses(family, plan);
      // Collect the task addresses, so that only flows to tasks are deleted. A standalone container may publish the
      // same port, and its connections must be left alone.
      const tasks = new Set([...knownAddresses, ...plan.legs].map((entry) => entry.split("@")[0]));
      const classify = (address: string) => {
        if (!tasks.has(address)) return "others";
        return reachable.has(address) ? "task" : "lost";
      };
      closed.push({ query, classify });
    }
    published = current;
    knownAddresses = plan.legs;
  };

  return {
    attachmentsRemoved: (entries) => {
      for (const entry of entries) {
        const address = entry.split("@")[0];
        if (address !== undefined) queueAddress(address, "all");
      }
      void runDeletions();
    },
    served: (plan, interfaces) => {
      trackReadyTasks(plan);
      trackPorts(plan, interfaces);
      void runDeletions();
    },
    rulesRepaired: ({ filter, filter6 }, interfaces) => {
      // Flows that started while the rules were missing have no NAT and never reach a task.
      afterRepair = (filter6 ? [filter, filter6] : [filter]).flatMap(({ family, virtualIps }) => {
        const { servedUdp: ports } = published[family];
        if (virtualIps.length + ports.size === 0) return [];
        const services = new Set(virtualIps.map(({ address }) => addressDigits(family, address)));
        const addresses = ownAddresses(family, interfaces);
        return [{ family, addresses, ports, services, isTranslated: false }];
      });
      void runDeletions();
    },
    sweep: async (plan) => {
      const stray = strayFlowSources(plan, await flows.translatedSources());
      for (const address of stray.slice(0, PENDING_ADDRESSES_MAX))
        pendingAddresses.set(address, "all");
      void runDeletions();
    },
    isBusy: () => isDeleting,
    stop: () => {
      isStopped = true;
    },
  };
}

type Published = {
  /**
   * The published ports from which the other fields were computed. The array is replaced only when the ports change, so
   * `===` detects a change.
   */
  ports: FilterPlan["ports"];
  serviceOf: ReadonlyMap<string, string>;
  servedUdp: ReadonlySet<string>;
};
const NOTHING_PUBLISHED: Published = { ports: [], serviceOf: new Map(), servedUdp: new Set() };

function publishedBy({ ports }: FilterPlan, last: Published): Published {
  if (last.ports === ports) return last;
  const keyOf = ({ protocol, publishedPort }: (typeof ports)[number]) =>
    portKey(protocol, publishedPort);
  const served = ports.filter(({ protocol, targets }) => protocol === "udp" && targets.length > 0);
  return {
    ports,
    serviceOf: new Map(ports.map((port) => [keyOf(port), port.serviceId])),
    servedUdp: new Set(served.map(keyOf)),
  };
}

function ownAddresses(family: Family, interfaces: readonly Interface[]): Set<string> {
  const own = interfaces.flatMap(({ addresses, addresses6 = [] }) =>
    family === "ipv4" ? addresses : addresses6,
  );
  return new Set(own.map(({ address }) => addressDigits(family, address)));
}

/** Returns the task addresses that this node can reach, locally or by a route. */
function reachableAddresses(family: Family, plan: MeshPlan): Set<string> {
  const routes = family === "ipv4" ? plan.routes : (plan.ipv6?.routes ?? []);
  const local = family === "ipv4" ? plan.filter.localAddresses : plan.filter6?.localAddresses;
  return new Set([
    ...routes.map(({ destination }) => destination.split("/")[0] ?? ""),
    ...(local ?? []),
  ]);
}
