/** Turns a message into the HTTP request that each type of receiver expects. */
import { unreachable } from "../../../../core/assert.ts";
import type { Destination } from "../../../../core/objects/notification.ts";
import { plural } from "../../../../core/text.ts";
import { type Message, type MessageAlert, shorten } from "./message.ts";

/** Alertmanager resolves an alert by itself if it is not sent again within this time. */
const ALERTMANAGER_EXPIRY_MS = 5 * 60_000;
/** Longer than Alertmanager's default `group_wait`, so that the test alert is passed on. */
const TEST_EXPIRY_MS = 60_000;
const LISTED_MAX = 10;
/** ntfy turns a message above 4,096 bytes into an attachment, and limits the JSON around it to twice that. */
const TEXT_BYTES_MAX = 3_000;
const HEADLINE_LENGTH_MAX = 250;
const ZERO_WIDTH_SPACE = "\u200b";

/** A request without a body is a GET. */
export type Formatted = { url: string; body?: unknown };

export function formatMessage(type: Destination["type"], url: string, message: Message): Formatted {
  switch (type) {
    case "webhook":
      return { url, body: webhookBody(message) };
    case "slack":
      return { url, body: slackBody(message) };
    case "ntfy":
      return ntfyRequest(new URL(url), message);
    case "alertmanager":
      return alertmanagerRequest(new URL(url), message);
    case "heartbeat":
      return { url };
    default:
      return unreachable(type);
  }
}

const timeOf = (ms: number) => new Date(ms).toISOString();

/** This payload is documented in the manual. Fields may be added; any other change needs a new version. */
function webhookBody(message: Message) {
  const { id, status, cluster, atMs, alerts } = message;
  return {
    version: 1,
    id,
    status,
    summary: headline(message),
    cluster,
    sentAt: timeOf(atMs),
    alerts: alerts.map((alert) => {
      const { startedAtMs, wasWarning: _, ...fields } = alert;
      return { ...fields, startedAt: timeOf(startedAtMs) };
    }),
  };
}
export type WebhookPayload = ReturnType<typeof webhookBody>;

const isCritical = ({ alerts }: Message) => alerts.some(({ severity }) => severity === "critical");

function headline(message: Message): string {
  const { status, alerts, cluster } = message;
  const severity = isCritical(message) ? "critical" : "warning";
  const tag = (status === "firing" ? severity : status).toUpperCase();
  const subject = alerts.length === 1 ? alerts[0]?.title : `${alerts.length} alerts`;
  // Docker names every cluster "default".
  const name = cluster.name === "default" || cluster.name === "" ? "" : `${cluster.name}: `;
  return shorten(`[${tag}] ${name}${subject}`, HEADLINE_LENGTH_MAX);
}

function listLines(titles: string[], count: number): string[] {
  const lines = titles.slice(0, LISTED_MAX).map((title) => `• ${title}`);
  return count > lines.length ? [...lines, `and ${count - lines.length} more`] : lines;
}

function consequenceLines({ consequences = [], consequenceCount = 0 }: MessageAlert): string[] {
  const titles = consequences.map(({ title }) => title);
  return consequenceCount === 0 ? [] : ["Consequences:", ...listLines(titles, consequenceCount)];
}

/** Returns the text below the headline: the details of a single alert, or the titles of several. */
function bodyText({ status, alerts }: Message): string {
  const [only, second] = alerts;
  if (!only || second) {
    const titles = alerts.map(({ title, consequenceCount: count = 0 }) =>
      count === 0 ? title : `${title} (${plural(count, "consequence")})`,
    );
    return listLines(titles, alerts.length).join("\n");
  }
  if (status === "resolved")
    return `The problem began at ${timeOf(only.startedAtMs).slice(0, 19).replace("T", " ")} UTC.`;
  return [only.reason ?? [], only.remedy ?? [], consequenceLines(only)].flat().join("\n");
}

function slackBody(message: Message) {
  const text = `${headline(message)}\n${bodyText(message)}`
    .replaceAll("&", "&amp;")
    .replaceAll("<", "&lt;")
    .replaceAll(">", "&gt;")
    // Mattermost and Discord accept this payload but ignore its switches, so break up mentions and Markdown links.
    .replaceAll(/@|\](?=[(:])/g, `$&${ZERO_WIDTH_SPACE}`);
  return { text, mrkdwn: false, link_names: false, unfurl_links: false, unfurl_media: false };
}

/** Publishes as JSON to the server's root, so that no text of a user is sent in a header. */
function ntfyRequest(url: URL, message: Message): Formatted {
  const topicAt = url.pathname.lastIndexOf("/") + 1;
  const topic = url.pathname.slice(topicAt);
  url.pathname = url.pathname.slice(0, topicAt);
  const [priority, tag] =
    message.status !== "firing"
      ? [3, "white_check_mark"]
      : isCritical(message)
        ? [5, "rotating_light"]
        : [4, "warning"];
  const body = {
    topic,
    // ntfy decodes RFC 2047 encoded words in a title.
    title: headline(message).replaceAll("=?", `=${ZERO_WIDTH_SPACE}?`),
    message: cutToBytes(bodyText(message), TEXT_BYTES_MAX),
    priority,
    tags: [tag],
  };
  return { url: url.href, body };
}

function cutToBytes(text: string, bytesMax: number): string {
  const { read } = new TextEncoder().encodeInto(text, new Uint8Array(bytesMax));
  return read < text.length ? `${text.slice(0, read)}…` : text;
}

/**
 * Alertmanager identifies an alert by its labels, so they come only from fields that the ledger keeps. An alert that
 * became critical also keeps firing as a warning: ending the warning would produce a false resolved message.
 */
function alertmanagerRequest(url: URL, { status, cluster, atMs, alerts }: Message): Formatted {
  url.pathname = `${url.pathname.replace(/(?:\/api\/v2\/alerts)?\/?$/, "")}/api/v2/alerts`;
  const lifetimeMs = { firing: ALERTMANAGER_EXPIRY_MS, test: TEST_EXPIRY_MS, resolved: 0 }[status];
  const body = alerts.flatMap((alert) => {
    const { id, kind, subject, title, reason, remedy } = alert;
    const severities = alert.wasWarning ? ["warning", alert.severity] : [alert.severity];
    return severities.map((severity) => ({
      labels: withoutEmpty({
        alertname: kind,
        severity,
        alert_id: id,
        cluster_id: cluster.id,
        ...(subject.type === "cluster" ? {} : { [subject.type]: subject.name }),
        stack: subject.stack,
      }),
      annotations: withoutEmpty({
        summary: title,
        description: reason,
        remedy,
        consequences: consequenceLines(alert).slice(1).join("\n"),
      }),
      // The leader that recorded the start may have had a clock that is ahead of this one.
      startsAt: timeOf(Math.min(alert.startedAtMs, atMs)),
      endsAt: timeOf(atMs + lifetimeMs),
    }));
  });
  return { url: url.href, body };
}

function withoutEmpty(fields: Record<string, string | undefined>) {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value));
}
