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
   * Deletes the conntrack entries of task addresses that no longer exist. Each item of `legs` has the form
   * `address@nodeId@taskId`.
   */
  attachmentsRemoved(legs: readonly string[]): void;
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
  const toForget = new Map<string, "all" | "over">();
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
   * Pending conntrack queries for ports that were unpublished or moved to another service. `wayTo` classifies a flow's
   * destination: `task` is a reachable task, `lost` is an unreachable task, and `others` is anything else.
   */
  const closed: { asked: FlowQuery; wayTo(address: string): "task" | "lost" | "others" }[] = [];
  let knownLegs: MeshPlan["legs"] = [];
  /** The addresses of this node's ready tasks as of the last reconciliation. */
  let ownReady: MeshPlan["ready"] = [];
  /** The published ports as of the last reconciliation. */
  let known: Record<Family, Published> = { ipv4: NOTHING_PUBLISHED, ipv6: NOTHING_PUBLISHED };
  let problem: string | undefined;
  let isForgetting = false;
  let isStopped = false;

  const note = (address: string, which: "all" | "over") => {
    if (toForget.size < PENDING_ADDRESSES_MAX) toForget.set(address, which);
  };
  const forget = async () => {
    const now = new Map(toForget);
    toForget.clear();
    const wanted = [...reopened.splice(0), ...afterRepair];
    afterRepair = [];
    const found = await flows.find(new Set(now.keys()));
    const isDue = (flow: Flow) => flow.isOver || now.get(flowSource(flow)) === "all";
    await flows.delete(found.filter(isDue));
    for (const asked of wanted) await flows.delete(await flows.findByDestination(asked));
    for (const { asked, wayTo } of closed.splice(0)) {
      const left = await flows.findByDestination(asked);
      // Delete a TCP flow only if its task is unreachable. Otherwise the connection closes by itself when the task
      // stops. Always delete UDP flows to tasks, because they never expire while the client keeps sending.
      const isDone = (flow: Flow) => {
        const way = wayTo(flowSource(flow));
        return way === "lost" || (way === "task" && flow.protocol === PROTOCOL_NUMBERS.udp);
      };
      await flows.delete(left.filter(isDone));
    }
  };
  const forgetSoon = async () => {
    if (isForgetting) return;
    isForgetting = true;
    while (toForget.size + reopened.length + afterRepair.length + closed.length > 0 && !isStopped) {
      try {
        await forget();
        problem = undefined;
      } catch (error) {
        // Report the error and continue. The affected clients will time out.
        const message = reasonOf(error);
        if (message !== problem) fail(message);
        problem = message;
      }
    }
    isForgetting = false;
  };

  /**
   * When a local task stops being ready, queues the conntrack entries of its closed connections for deletion. As few
   * entries as possible should remain when the container exits. Docker deletes the remaining ones, and its method can
   * also break other tasks' live connections (see flows.ts).
   */
  const noteReady = ({ ready }: MeshPlan) => {
    const [gone] = differenceOf(ownReady, ready);
    for (const address of gone) if (!toForget.has(address)) note(address, "over");
    ownReady = ready;
  };
  const notePorts = (plan: MeshPlan, interfaces: readonly Interface[]) => {
    const now: typeof known = {
      ipv4: publishedBy(plan.filter, known.ipv4),
      ipv6: plan.filter6 ? publishedBy(plan.filter6, known.ipv6) : NOTHING_PUBLISHED,
    };
    for (const family of ["ipv4", "ipv6"] as const) {
      const [before, after] = [known[family], now[family]];
      if (before === after) continue;
      const come = [...after.servedUdp].filter((port) => !before.servedUdp.has(port));
      const gone = [...before.serviceOf.keys()].filter(
        (port) => after.serviceOf.get(port) !== before.serviceOf.get(port),
      );
      if (come.length + gone.length === 0) continue;
      const addresses = ownAddresses(family, interfaces);
      if (come.length > 0) {
        reopened.push({ family, addresses, ports: new Set(come), isTranslated: false });
      }
      if (gone.length === 0) continue;
      const asked = { family, addresses, ports: new Set(gone), isTranslated: true };
      const ways = reachableAddresses(family, plan);
      // Collect the task addresses, so that only flows to tasks are deleted. A standalone container may publish the
      // same port, and its connections must be left alone.
      const tasks = new Set([...knownLegs, ...plan.legs].map((leg) => leg.split("@")[0]));
      const wayTo = (address: string) => {
        if (!tasks.has(address)) return "others";
        return ways.has(address) ? "task" : "lost";
      };
      closed.push({ asked, wayTo });
    }
    known = now;
    knownLegs = plan.legs;
  };

  return {
    attachmentsRemoved: (legs) => {
      for (const leg of legs) {
        const address = leg.split("@")[0];
        if (address !== undefined) note(address, "all");
      }
      void forgetSoon();
    },
    served: (plan, interfaces) => {
      noteReady(plan);
      notePorts(plan, interfaces);
      void forgetSoon();
    },
    rulesRepaired: ({ filter, filter6 }, interfaces) => {
      // Flows that started while the rules were missing have no NAT and never reach a task.
      afterRepair = (filter6 ? [filter, filter6] : [filter]).flatMap(({ family, virtualIps }) => {
        const { servedUdp: ports } = known[family];
        if (virtualIps.length + ports.size === 0) return [];
        const services = new Set(virtualIps.map(({ address }) => addressDigits(family, address)));
        const addresses = ownAddresses(family, interfaces);
        return [{ family, addresses, ports, services, isTranslated: false }];
      });
      void forgetSoon();
    },
    sweep: async (plan) => {
      const stray = strayFlowSources(plan, await flows.translatedSources());
      for (const address of stray.slice(0, PENDING_ADDRESSES_MAX)) toForget.set(address, "all");
      void forgetSoon();
    },
    isBusy: () => isForgetting,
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
