/** Serves one destination, with one request at a time. There is no queue: each attempt is planned from the ledger. */
import { createHash } from "node:crypto";
import { backOffMs } from "../../../../core/back-off.ts";
import type { Destination, Ledger, NotifiedAlert } from "../../../../core/objects/notification.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import { deliver, type DeliveryDeps } from "./deliver.ts";
import { type DeliveryStatus, deliveryStatus } from "./destinations.ts";
import type { Message, MessageAlert } from "./message.ts";
import {
  ALERTS_PER_MESSAGE_MAX,
  type Batch,
  planFiring,
  planResolved,
  type Situation,
  withDetails,
} from "./plan.ts";

export const POLL_MS = 5_000;
/** Alerts that become due within this time after a message are sent together in the next one. */
const MESSAGE_GAP_MS = 10_000;
const REPEAT_MS = 60_000;
const RETRY_MS_MAX = 120_000;
/** Unchanged results, such as those of a frequent heartbeat, are written to the cluster state at most this often. */
const STATUS_SAVE_MS = 55_000;

export type DeliveryRecord = DeliveryStatus & { ledger?: Ledger };

export type SenderDeps = DeliveryDeps & {
  /** Stores the record in the destination's row. Returns false if that failed. */
  save(destinationId: string, record: DeliveryRecord): Promise<boolean>;
  nowMs(): number;
  monotonicMs(): number;
  log: Logger;
};

export type Sender = {
  /** Returns the stored ledger, or this sender's own if it is newer. */
  ledgerOf(destination: Destination): Ledger;
  /** Sends what is due, unless the previous call is still running. `others` are only repeated to Alertmanager. */
  run(destination: Destination, situation: Situation, others?: NotifiedAlert[]): Promise<void>;
};

export function createSender(deps: SenderDeps): Sender {
  let ledger: Ledger | undefined;
  let unsaved: DeliveryRecord | undefined;
  let isBusy = false;
  let failureCount = 0;
  let lastStatus: Batch["status"] | undefined;
  let sealedEndpoint: string | undefined;
  const never = Number.NEGATIVE_INFINITY;
  const last = { failureMs: never, messageMs: never, repeatMs: never, saveMs: never };

  // Half a poll of tolerance keeps a period that is a multiple of the poll interval from taking one poll more.
  const hasPassed = (sinceMs: number, periodMs: number) =>
    deps.monotonicMs() - sinceMs >= periodMs - POLL_MS / 2;
  const ledgerOf = ({ ledger: stored }: Destination) =>
    ledger && ledger.sequence > stored.sequence ? ledger : stored;

  const attempt = async (destination: Destination, message: Message): Promise<boolean> => {
    const error = await deliver(deps, destination, message);
    const { name } = destination;
    if (error !== undefined && failureCount === 0)
      deps.log.warn({ destination: name, reason: error }, "Failed to deliver a notification");
    failureCount = error === undefined ? 0 : failureCount + 1;
    last.failureMs = error === undefined ? never : deps.monotonicMs();
    const status = deliveryStatus(error, deps.nowMs());
    const isChange = status.isFailing !== destination.isFailing;
    if (unsaved || isChange || hasPassed(last.saveMs, STATUS_SAVE_MS))
      unsaved = { ...unsaved, ...status };
    return error === undefined;
  };

  const sendChanges = async (destination: Destination, situation: Situation) => {
    if (!hasPassed(last.messageMs, MESSAGE_GAP_MS)) return;
    const before = ledgerOf(destination);
    const firing = planFiring(situation, destination.settings, before);
    const resolved = planResolved(situation, before);
    // Alternating keeps a storm, or a message that the receiver rejects, from blocking the other kind.
    const batch = lastStatus === "firing" ? (resolved ?? firing) : (firing ?? resolved);
    if (!batch) return;
    lastStatus = batch.status;
    const id = messageId(destination, batch);
    if (!(await attempt(destination, messageOf(situation, id, batch.status, batch.alerts)))) return;
    last.messageMs = deps.monotonicMs();
    ({ ledger } = batch);
    unsaved = { ...unsaved, ...deliveryStatus(undefined, deps.nowMs()), ledger };
  };

  const repeat = async (
    destination: Destination,
    situation: Situation,
    others: NotifiedAlert[],
  ) => {
    const { report, damper } = situation;
    const firing = [...ledgerOf(destination).firing, ...others].filter(
      ({ id }) => !damper.isResolved(id),
    );
    if (firing.length === 0 || !hasPassed(last.repeatMs, REPEAT_MS)) return;
    for (let start = 0; start < firing.length; start += ALERTS_PER_MESSAGE_MAX) {
      const chunk = firing.slice(start, start + ALERTS_PER_MESSAGE_MAX);
      const alerts = withDetails(chunk, report, destination.settings);
      if (!(await attempt(destination, messageOf(situation, "", "firing", alerts)))) return;
    }
    last.repeatMs = deps.monotonicMs();
  };

  const beat = async (destination: Destination, situation: Situation, intervalMs: number) => {
    if (!hasPassed(last.repeatMs, intervalMs)) return;
    const startedMs = deps.monotonicMs();
    if (await attempt(destination, messageOf(situation, "", "test", []))) last.repeatMs = startedMs;
  };

  const save = async ({ id }: Destination) => {
    if (!unsaved || !(await deps.save(id, unsaved))) return;
    unsaved = undefined;
    last.saveMs = deps.monotonicMs();
  };

  return {
    ledgerOf,
    run: async (destination, situation, others = []) => {
      if (isBusy) return;
      isBusy = true;
      try {
        // Corrected credentials are tried at once.
        if (sealedEndpoint !== destination.sealedEndpoint) last.failureMs = never;
        ({ sealedEndpoint } = destination);
        const { type, settings } = destination;
        const intervalMs = (settings.intervalSeconds ?? Number.POSITIVE_INFINITY) * 1_000;
        const retryMs = Math.min(backOffMs(failureCount - 1, POLL_MS, RETRY_MS_MAX), intervalMs);
        if (hasPassed(last.failureMs, retryMs)) {
          if (type === "alertmanager") await repeat(destination, situation, others);
          if (type === "heartbeat") await beat(destination, situation, intervalMs);
          else await sendChanges(destination, situation);
        }
        await save(destination);
      } finally {
        isBusy = false;
      }
    },
  };
}

function messageOf(
  { cluster, nowMs }: Situation,
  id: string,
  status: Message["status"],
  alerts: MessageAlert[],
): Message {
  return { id, status, cluster, atMs: nowMs, alerts };
}

/** Any leader derives the same ID when it sends the same change again, so that a receiver can drop the duplicate. */
function messageId({ id }: Destination, { status, alerts, ledger }: Batch): string {
  const keys = alerts.map((alert) => `${alert.id} ${alert.severity}`).toSorted();
  const content = JSON.stringify([id, ledger.sequence, status, keys]);
  return createHash("sha256").update(content).digest("hex").slice(0, 32);
}
