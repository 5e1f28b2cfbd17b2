/**
 * Creates audit events for the event log when a user enters a task's container or reads its files or logs. Status
 * requests (inspect, top, stats) are not recorded.
 */
import { existsSync, readFileSync } from "node:fs";
import type net from "node:net";
import { TLSSocket } from "node:tls";
import { certificateOf } from "../../../net/rpc/tls.ts";
import { createRecent } from "../../platform/host/recent.ts";
import { peerUidOf } from "../../platform/host/socket-peer.ts";
import {
  type EventLogEntry,
  READ_ACCESS_TEXTS,
} from "../../features/monitoring/event-log/entry.ts";
import { callerOfCertificate } from "../request/user-credential.ts";
import type { ContainerCall } from "./container-calls.ts";
import type { FoundContainer } from "./find-container.ts";

/** Identical events within this period are recorded once, so that a monitoring tool cannot flood the event log. */
const PERIOD_MS = 600_000;
const RECENT_EVENTS_MAX = 10_000;
const USERS_MAX = 100;
const PASSWD = "/etc/passwd";

/** Returns the audit event for a container request, or undefined if none should be recorded. */
export type ContainerAudit = (
  request: { method: string; call: ContainerCall; client: net.Socket },
  found: FoundContainer,
) => EventLogEntry | undefined;

export function createContainerAudit(nowMs: () => number): ContainerAudit {
  const lastRecordedAtMs = createRecent<number>(RECENT_EVENTS_MAX);
  return ({ method, call, client }, { serviceId, name }) => {
    const text = auditTextOf(method, call);
    if (text === undefined) return undefined;
    const by = nameOfClient(client);
    const atMs = nowMs();
    const key = `${name} ${text} ${by}`;
    const isDuplicate = atMs - (lastRecordedAtMs.get(key) ?? Number.NEGATIVE_INFINITY) < PERIOD_MS;
    // For log and file reads, restart the deduplication period on every request, so that continuous polling produces
    // only one audit event.
    if (!isDuplicate || text === READ_ACCESS_TEXTS.log || text === READ_ACCESS_TEXTS.files)
      lastRecordedAtMs.set(key, atMs);
    if (isDuplicate) return undefined;
    return { atMs, type: "task", id: serviceId, name, text, by };
  };
}

function auditTextOf(method: string, { kind, rest }: ContainerCall): string | undefined {
  if (kind === "forward") return `connection forwarded to port ${rest.slice(1)}`;
  if (rest === "/exec") return "exec session started";
  if (rest.startsWith("/attach")) return "attach session started";
  if (rest === "/logs") return READ_ACCESS_TEXTS.log;
  if (rest !== "/archive" || method === "HEAD") return undefined;
  return method === "PUT" ? "files copied into the task's container" : READ_ACCESS_TEXTS.files;
}

/**
 * Returns the client's name. Over TLS, this is the name in its certificate. On the Unix socket, it is the user that
 * runs the client process.
 */
export function nameOfClient(client: net.Socket): string {
  if (client instanceof TLSSocket) {
    const certificate = certificateOf(client);
    return (certificate && callerOfCertificate(certificate)?.name) ?? "unknown";
  }
  const uid = peerUidOf(client);
  if (uid === undefined) return "unknown";
  const userName = names.get(String(uid)) ?? nameOfUser(uid);
  names.set(String(uid), userName);
  return userName;
}

/** Caches user names by UID, because a name is looked up for every request. */
const names = createRecent<string>(USERS_MAX);

/** Looks up a user name in /etc/passwd. Falls back to the UID for users of a directory service such as LDAP. */
function nameOfUser(uid: number): string {
  if (uid === 0) return "root";
  const lines = existsSync(PASSWD) ? readFileSync(PASSWD, "utf8").split("\n") : [];
  const line = lines.find((entry) => entry.split(":")[2] === String(uid));
  return line?.split(":")[0] || `user ${uid}`;
}
