/** A notification before it is formatted for a receiver. Every text in it is one line of bounded length. */
import type { NotifiedAlert } from "../../../../core/objects/notification.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { type Alert, type AlertSubject, remedyOf, type RootAlert } from "../health/alert.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";

const NAME_LENGTH_MAX = 255;
const TITLE_LENGTH_MAX = 200;
const DETAIL_LENGTH_MAX = 600;

export type Summary = Pick<NotifiedAlert, "id" | "kind" | "severity" | "subject" | "title">;

/** The optional fields are absent once the alert is no longer in the health report. */
export type MessageAlert = NotifiedAlert & {
  reason?: string;
  remedy?: string;
  /** The first of `consequenceCount` consequences. */
  consequences?: Summary[];
  consequenceCount?: number;
};

export type ClusterName = { id: string; name: string };

export type Message = {
  id: string;
  status: "firing" | "resolved" | "test";
  cluster: ClusterName;
  atMs: number;
  alerts: MessageAlert[];
};

export function clusterNameOf(view: ClusterView): ClusterName {
  const cluster = view.cluster();
  return { id: cluster?.id ?? "", name: shorten(cluster?.spec.Name ?? "", NAME_LENGTH_MAX) };
}

/** Returns one line of at most `lengthMax` UTF-16 units, without control characters. */
export function shorten(text: string, lengthMax: number): string {
  const kept = text.length > lengthMax ? `${text.slice(0, lengthMax - 1)}…` : text;
  return plainLine(kept)
    .replaceAll(/[\u2028\u2029\u202a-\u202e\u2066-\u2069]/g, " ")
    .toWellFormed();
}

export function summarize({ id, kind, severity, subject, title }: Alert): Summary {
  return {
    id,
    kind,
    severity,
    subject: shortSubject(subject),
    title: shorten(title, TITLE_LENGTH_MAX),
  };
}

function shortSubject({ type, id, name, stack }: AlertSubject): Summary["subject"] {
  const inStack = stack === undefined ? {} : { stack: shorten(stack, NAME_LENGTH_MAX) };
  return { type, id, name: shorten(name, NAME_LENGTH_MAX), ...inStack };
}

export function detailsOf(alert: Alert | RootAlert): Pick<MessageAlert, "reason" | "remedy"> {
  const remedy = remedyOf(alert);
  return {
    reason: shorten(alert.reason, DETAIL_LENGTH_MAX),
    ...(remedy === undefined ? {} : { remedy: shorten(remedy, DETAIL_LENGTH_MAX) }),
  };
}

export function testMessage(id: string, cluster: ClusterName, atMs: number): Message {
  const alert: MessageAlert = {
    id: "test",
    kind: "test",
    severity: "warning",
    subject: { type: "cluster", ...cluster },
    title: "Test notification from shoal",
    reason: "An administrator is testing this destination. Nothing is wrong.",
    startedAtMs: atMs,
  };
  return { id, status: "test", cluster, atMs, alerts: [alert] };
}
