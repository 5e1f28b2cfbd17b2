/** Notification destinations and silences (agent/features/monitoring/notifications/DESIGN.md). */
import type { UnixMs } from "../ids.ts";
import type { ObjectMeta } from "./object-meta.ts";

type Severity = "critical" | "warning";

/** An alert that a destination was told is firing. It has the fields that its resolved message needs. */
export type NotifiedAlert = {
  id: string;
  kind: string;
  /** The highest severity that was sent. */
  severity: Severity;
  /** Set if the alert was sent as a warning before it became critical. */
  wasWarning?: true;
  subject: { type: string; id: string; name: string; stack?: string };
  title: string;
  startedAtMs: UnixMs;
};

export type Ledger = {
  /** The number of messages that were delivered. Of two ledgers, the one with the higher number is newer. */
  sequence: number;
  firing: NotifiedAlert[];
};

export type Destination = ObjectMeta & {
  name: string;
  type: "webhook" | "slack" | "ntfy" | "alertmanager" | "heartbeat";
  /** The URL, headers and CA as JSON, encrypted with the cluster's data key. */
  sealedEndpoint: string;
  settings: { minSeverity?: Severity; stacks?: string[]; intervalSeconds?: number };
  ledger: Ledger;
  /** Whether the last request failed. Absent before the first one. */
  isFailing?: boolean;
  lastDeliveryAtMs?: UnixMs;
  lastError?: { atMs: UnixMs; message: string };
};

/** Suppresses the notifications of the alerts that match every field that is set. It is never updated. */
export type Silence = ObjectMeta & {
  alertId?: string;
  kind?: string;
  /** A node's name or ID. */
  node?: string;
  /** A service's name, so that the silence outlasts a service that is removed and created again. */
  service?: string;
  /** Also decides which stack-scoped users can see and remove the silence. */
  stack?: string;
  endsAtMs: UnixMs;
  comment?: string;
  author?: string;
};

/** Describes the alerts that a silence matches, such as `kind crash-loop, stack shop`. */
export function describeMatch(
  match: Pick<Silence, "alertId" | "kind" | "node" | "service" | "stack">,
): string {
  const { alertId: alert, kind, node, service, stack } = match;
  return Object.entries({ alert, kind, node, service, stack })
    .flatMap(([field, value]) => (value === undefined ? [] : [`${field} ${value}`]))
    .join(", ");
}
