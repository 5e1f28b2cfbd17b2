/**
 * Evaluates the cluster's health and passes it to one sender per destination. The leader does this with the replicated
 * ledgers. While there is no leader, one of the remaining managers reports the loss of quorum from memory.
 */
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import type { Destination } from "../../../../core/objects/notification.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { type Alert, ALERT_KINDS, type HealthReport } from "../health/alert.ts";
import type { HealthMonitor } from "../health/monitor.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import type { Controller, Pass } from "../../../manager/controller.ts";
import { createDamper } from "./damper.ts";
import { clusterNameOf } from "./message.ts";
import { createSender, type DeliveryRecord, POLL_MS, type Sender } from "./sender.ts";
import { applySilences } from "./silences.ts";

const HEALTHY: HealthReport = { alerts: [], unknown: [] };

export type NotifierDeps = {
  nodeId: string;
  manager: Pick<
    Manager,
    "status" | "read" | "readLocal" | "propose" | "leaderLost" | "withdrawalReason"
  >;
  vault: Pick<Vault, "open">;
  health(): Promise<Pick<HealthMonitor, "report" | "resume">>;
  nowMs(): number;
  monotonicMs(): number;
  requestTimeoutMs?: number;
  log: Logger;
};

export function startNotifier(
  runsOn: Controller["runsOn"],
  deps: NotifierDeps,
  signal: AbortSignal,
): Pass {
  const notifier = createNotifier(runsOn, deps, signal);
  // The deliveries are not awaited, so that a slow receiver delays no other.
  return () => notifier.poll().then(() => POLL_MS);
}

export type Notifier = {
  /** Starts the deliveries that are due, and returns them without waiting for them. It never rejects. */
  poll(): Promise<Promise<void>[]>;
};

export function createNotifier(
  runsOn: Controller["runsOn"],
  deps: NotifierDeps,
  signal: AbortSignal,
): Notifier {
  const { manager, log } = deps;
  const group = createSenderGroup(deps, (id, record) => save(deps, id, record));
  let isResumed = false;
  let lastProblem: string | undefined;
  const logProblem = (error: unknown) => {
    const reason = reasonOf(error);
    if (reason !== lastProblem) log.warn({ reason }, "Failed to process notifications");
    lastProblem = reason;
  };

  const lead = async (start: (delivery: Promise<void>) => void) => {
    // A linearizable read proves that there is a quorum, and includes the previous leader's last ledgers.
    const state = await manager.read(readState);
    if (signal.aborted) return;
    start(removeExpiredSilences(deps, state));
    // Heartbeats come first, so that they do not depend on the health report.
    const { heartbeats = [], others = [] } = Object.groupBy(state.destinations, ({ type }) =>
      type === "heartbeat" ? "heartbeats" : "others",
    );
    group.retain(state.destinations);
    for (const heartbeat of heartbeats) start(group.run(heartbeat, state, HEALTHY));
    if (others.length === 0) return;
    const monitor = await deps.health();
    // The ledgers hold values that came from the health model, although core cannot name their types.
    if (!isResumed)
      monitor.resume(group.firing(others) as Pick<Alert, "id" | "kind" | "severity" | "subject">[]);
    isResumed = true;
    // Without a report, nothing fires or resolves, but Alertmanager still gets its repetitions.
    const { alerts, unknown } = await monitor.report().catch((error: unknown): HealthReport => {
      logProblem(error);
      return { alerts: [], unknown: [{ kinds: [...ALERT_KINDS], reason: reasonOf(error) }] };
    });
    // Such a report comes from stale state. The outage reporter sends this alert.
    if (signal.aborted || alerts.some(({ kind }) => kind === "quorum-lost")) return;
    const report = applySilences({ alerts, unknown }, state.silences, deps.nowMs());
    group.observe(report, others);
    for (const destination of others) start(group.run(destination, state, report));
  };
  const step = runsOn === "leader" ? lead : createOutageReporter(deps);

  return {
    poll: async () => {
      const deliveries: Promise<void>[] = [];
      const start = (delivery: Promise<void>) => void deliveries.push(delivery.catch(logProblem));
      await step(start).catch(logProblem);
      return deliveries;
    },
  };
}

function readState(view: ClusterView) {
  return {
    destinations: isRehearsal(view.cluster()) ? [] : view.destinations(),
    silences: view.silences(),
    cluster: clusterNameOf(view),
  };
}
type State = ReturnType<typeof readState>;

type SenderGroup = ReturnType<typeof createSenderGroup>;

/** Holds the senders and the damper that they share. */
function createSenderGroup(
  deps: NotifierDeps,
  saveRecord: (id: string, record: DeliveryRecord) => Promise<boolean>,
) {
  const damper = createDamper();
  const senders = new Map<string, Sender>();
  const senderOf = ({ id }: Destination) => {
    const sender = senders.get(id) ?? createSender({ ...deps, save: saveRecord });
    senders.set(id, sender);
    return sender;
  };
  const firing = (destinations: readonly Destination[]) =>
    destinations.flatMap((destination) => senderOf(destination).ledgerOf(destination).firing);
  return {
    firing,
    retain: (destinations: readonly Destination[]) => {
      for (const id of senders.keys())
        if (!destinations.some((destination) => destination.id === id)) senders.delete(id);
    },
    observe: (report: HealthReport, destinations: readonly Destination[]) =>
      damper.observe(report, firing(destinations), deps.monotonicMs()),
    run: (
      destination: Destination,
      { cluster }: State,
      report: HealthReport,
      others?: Destination["ledger"]["firing"],
    ) =>
      senderOf(destination).run(
        destination,
        { report, damper, cluster, nowMs: deps.nowMs() },
        others,
      ),
  };
}

/** Returns a function that sends the `quorum-lost` alert and its resolved message, with ledgers that are not stored. */
function createOutageReporter(deps: NotifierDeps) {
  const { manager } = deps;
  let current: { group: SenderGroup; sequence: number; deliveryCount: number } | undefined;
  // Of the managers that still reach each other, only the one with the lowest ID reports.
  const isReporter = () =>
    manager.leaderLost() !== undefined &&
    manager.withdrawalReason() === undefined &&
    !manager
      .status()
      .members.some(({ nodeId, isReachable }) => isReachable && nodeId < deps.nodeId);

  return async (start: (delivery: Promise<void>) => void) => {
    const isReporting = isReporter();
    if (!isReporting && !current) return;
    // Starting the sequence at the time gives each outage its own message IDs.
    current ??= {
      group: createSenderGroup(deps, async () => true),
      sequence: deps.nowMs(),
      deliveryCount: 0,
    };
    const outage = current;
    const { group, sequence } = outage;
    const state = manager.readLocal(readState);
    const stored = state.destinations.filter(({ type }) => type !== "heartbeat");
    const inMemory = (destination: Destination) => ({
      ...destination,
      ledger: { sequence, firing: [] },
    });
    const destinations = stored.map(inMemory);
    if (!isReporting && outage.deliveryCount === 0 && group.firing(destinations).length === 0) {
      current = undefined;
      return;
    }
    const { alerts } =
      manager.leaderLost() && stored.length > 0 ? await (await deps.health()).report() : HEALTHY;
    const lost = { alerts: alerts.filter(({ kind }) => kind === "quorum-lost"), unknown: [] };
    const report = applySilences(lost, state.silences, deps.nowMs());
    group.observe(report, destinations);
    for (const destination of stored) {
      // Without the repetition, Alertmanager would report the alerts from before the outage as resolved.
      const others = isReporting ? destination.ledger.firing : [];
      outage.deliveryCount += 1;
      const delivery = group.run(inMemory(destination), state, report, others);
      start(delivery.finally(() => void (outage.deliveryCount -= 1)));
    }
  };
}

/** Also works after this manager has lost the leadership, so that a delivery in flight is still recorded. */
async function save(
  { manager }: NotifierDeps,
  id: string,
  record: DeliveryRecord,
): Promise<boolean> {
  try {
    const stored = await manager.read((view) => view.destination(id));
    if (!stored) return true;
    const { ledger, ...status } = record;
    const set = ledger && ledger.sequence > stored.ledger.sequence ? record : status;
    await manager.propose([
      { type: "update", table: "destination", id, ifVersion: stored.version, set },
    ]);
    return true;
  } catch (error) {
    if (error instanceof ClusterError) return false;
    throw error;
  }
}

async function removeExpiredSilences(deps: NotifierDeps, { silences }: State): Promise<void> {
  const actions = silences
    .filter(({ endsAtMs }) => endsAtMs <= deps.nowMs())
    .map(({ id }): StoreAction => ({ type: "remove", table: "silence", id }));
  if (actions.length > 0) await deps.manager.propose(actions, "each");
}
