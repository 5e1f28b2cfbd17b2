/**
 * Who worked in which task's container, or took something out of it, for the cluster's journal. Who only asks how it is
 * (inspect, top, stats) is not told.
 */
import { existsSync, readFileSync } from "node:fs";
import type net from "node:net";
import { TLSSocket } from "node:tls";
import { certificateOf } from "../../../net/rpc/tls.ts";
import { createRecent } from "../../host/recent.ts";
import { peerUidOf } from "../../host/socket-peer.ts";
import { type JournalEntry, READS } from "../../event-log/entry.ts";
import { callerOfCertificate } from "../request/user-certificate.ts";
import type { ContainerCall } from "./container-calls.ts";
import type { FoundContainer } from "./find-container.ts";

/** How long the same visit is no news again: a monitor's would fill the journal. */
const PERIOD_MS = 600_000;
const VISITS_MAX = 10_000;
const USERS_MAX = 100;
const PASSWD = "/etc/passwd";

/** What is to be written of a call; undefined for most. */
export type Visits = (
  visit: { method: string; call: ContainerCall; client: net.Socket },
  found: FoundContainer,
) => JournalEntry | undefined;

export function createVisits(nowMs: () => number): Visits {
  const told = createRecent<number>(VISITS_MAX);
  return ({ method, call, client }, { serviceId, name }) => {
    const text = deedOf(method, call);
    if (text === undefined) return undefined;
    const by = nameOfClient(client);
    const atMs = nowMs();
    const key = `${name} ${text} ${by}`;
    const isKnown = atMs - (told.get(key) ?? Number.NEGATIVE_INFINITY) < PERIOD_MS;
    // Reads that follow each other are one visit, for as long as they do: a log is polled.
    if (!isKnown || text === READS.log || text === READS.files) told.set(key, atMs);
    if (isKnown) return undefined;
    return { atMs, type: "task", id: serviceId, name, text, by };
  };
}

function deedOf(method: string, { kind, rest }: ContainerCall): string | undefined {
  if (kind === "forward") return `port ${rest.slice(1)} reached`;
  if (rest === "/exec") return "program run in its container";
  if (rest.startsWith("/attach")) return "container attached to";
  if (rest === "/logs") return READS.log;
  if (rest !== "/archive" || method === "HEAD") return undefined;
  return method === "PUT" ? "files copied into its container" : READS.files;
}

/** The name in a certificate; on this host the user of the process. */
export function nameOfClient(client: net.Socket): string {
  if (client instanceof TLSSocket) {
    const certificate = certificateOf(client);
    return (certificate && callerOfCertificate(certificate)?.name) ?? "unknown";
  }
  const uid = peerUidOf(client);
  if (uid === undefined) return "unknown";
  const known = names.get(String(uid)) ?? nameOfUser(uid);
  names.set(String(uid), known);
  return known;
}

/** Of this host's users, by number: each request has one. */
const names = createRecent<string>(USERS_MAX);

/** Users of a directory service are not in the file. */
function nameOfUser(uid: number): string {
  if (uid === 0) return "root";
  const lines = existsSync(PASSWD) ? readFileSync(PASSWD, "utf8").split("\n") : [];
  const line = lines.find((one) => one.split(":")[2] === String(uid));
  return line?.split(":")[0] || `user ${uid}`;
}
