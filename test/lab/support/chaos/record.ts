/** The log format of asker.ts: one line per request, in order of completion. */

/** A sequence of requests, each sent after the previous one has completed. */
export type Stream = {
  id: string;
  /** The service that must respond. A response names its service before the "/". */
  service: string;
  protocol: "tcp" | "udp";
  /** An IP address, or a DNS name that is resolved for each connection. */
  host: string;
  port: number;
  /** Whether requests reuse one connection (or UDP socket) instead of opening one each. */
  isKept: boolean;
  /** The host through which requests enter the mesh. Absent for requests from a container, which use its own host. */
  via?: string;
};

export type RequestRecord = {
  /** The sender: "client" for the external client, or the name of the host that runs the sending container. */
  place: string;
  streamId: string;
  /** Wall-clock time in milliseconds. */
  startMs: number;
  endMs: number;
  /** When the request's connection was opened. */
  openMs: number;
  kind: "ok" | "fail" | "lookup";
  /** The response body or the error message. */
  text: string;
};

export function formatRecord(record: RequestRecord): string {
  const { place, streamId, startMs, endMs, openMs, kind, text } = record;
  return `${place}\t${streamId}\t${startMs}\t${endMs}\t${openMs}\t${kind}\t${text.replaceAll(/\s+/g, " ")}`;
}

/** Returns undefined for a truncated line. */
export function parseRecord(line: string): RequestRecord | undefined {
  const [place, streamId, startMs, endMs, openMs, kind, text] = line.split("\t");
  if (place === undefined || streamId === undefined || text === undefined) return undefined;
  if (kind !== "ok" && kind !== "fail" && kind !== "lookup") return undefined;
  return {
    place,
    streamId,
    startMs: Number(startMs),
    endMs: Number(endMs),
    openMs: Number(openMs),
    kind,
    text,
  };
}
