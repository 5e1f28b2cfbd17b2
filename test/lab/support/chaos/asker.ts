/**
 * Traffic generator for chaos runs: sends requests continuously and records every result. It runs in the external
 * client's namespace, and in a container on every host. A request that times out is recorded as failed and is not
 * retried.
 *
 * Arguments: the streams file (`{ [place or "containers"]: Stream[] }`, polled and replaced atomically), the records
 * directory, and this instance's place (default $PLACE). Exits on SIGTERM.
 */
import { appendFileSync, readFileSync } from "node:fs";
import { Resolver } from "node:dns/promises";
import { join } from "node:path";
import { connect, type Connection } from "../traffic/load.ts";
import { formatRecord, type RequestRecord, type Stream } from "./record.ts";

/** Request timeout. It allows for one lost packet, which the kernel retransmits after 1 s. */
const TIMEOUT_MS = 3_000;
/** Like a typical UDP client, send each datagram up to three times. */
const UDP_TRIES = 3;
const UDP_TIMEOUT_MS = 400;
const PAUSE_MS = 180;
const STREAMS_PERIOD_MS = 200;
const WRITE_PERIOD_MS = 250;
/** DNS results are cached for LOOKUP_MS, or for up to LOOKUP_LAST_MS while new lookups fail. */
const LOOKUP_MS = 1_000;
const LOOKUP_LAST_MS = 15_000;
/** Keep-alive connections are reopened after this many requests, so that every stream also tests new connections. */
const REQUESTS_PER_CONNECTION = 25;

const [streamsPath = "", recordsDir = "", place = process.env["PLACE"] ?? ""] =
  process.argv.slice(2);
const recordsPath = join(recordsDir, `${place}-${Date.now()}-${process.pid}.tsv`);
let pending: string[] = [];
const write = () => {
  if (pending.length === 0) return;
  appendFileSync(recordsPath, `${pending.join("\n")}\n`);
  pending = [];
};
const note = (record: Omit<RequestRecord, "place">) => {
  pending.push(formatRecord({ place, ...record }));
};

const resolver = new Resolver({ timeout: 2_000, tries: 2 });
const known = new Map<string, { address: string; atMs: number }>();
async function lookUp(stream: Stream): Promise<string> {
  if (/^[\d.]+$/.test(stream.host)) return stream.host;
  const last = known.get(stream.host);
  const startMs = Date.now();
  if (last && startMs - last.atMs < LOOKUP_MS) return last.address;
  try {
    const found = await resolver.resolve4(stream.host);
    const address = found[Math.floor(Math.random() * found.length)];
    if (address === undefined) throw new Error("no address");
    known.set(stream.host, { address, atMs: Date.now() });
    return address;
  } catch (error) {
    const text = `DNS lookup of ${stream.host} failed: ${error instanceof Error ? error.message : String(error)}`;
    const base = { streamId: stream.id, startMs, endMs: Date.now(), openMs: startMs };
    note({ ...base, kind: "lookup", text });
    // The cached address is still valid, because a VIP changes only when its service is recreated.
    if (last && Date.now() - last.atMs < LOOKUP_LAST_MS) return last.address;
    throw new NoAddress(text);
  }
}
class NoAddress extends Error {}

/** Sends the stream's requests until `isWanted` returns false. */
async function runStream(stream: Stream, isWanted: () => boolean): Promise<void> {
  while (isWanted()) {
    let startMs = Date.now();
    const openMs = startMs;
    const base = () => ({ streamId: stream.id, startMs, endMs: Date.now(), openMs });
    let connection: Connection | undefined;
    let host = "";
    try {
      host = await lookUp(stream);
      startMs = Date.now();
      connection = await open(stream, host);
      for (let count = 0; count < REQUESTS_PER_CONNECTION && isWanted(); count++) {
        if (count > 0) startMs = Date.now();
        const { text, isLast } = await connection.ask(stream.isKept);
        note({ ...base(), kind: "ok", text });
        if (isLast || !stream.isKept) break;
        await Bun.sleep(PAUSE_MS);
      }
    } catch (error) {
      const text = error instanceof Error ? error.message : String(error);
      // A DNS failure was already recorded by `lookUp`.
      if (!(error instanceof NoAddress))
        note({ ...base(), kind: "fail", text: `${text} (${host})` });
    }
    connection?.close();
    await Bun.sleep(PAUSE_MS);
  }
}

const open = (stream: Stream, host: string) =>
  stream.protocol === "tcp"
    ? connect({ host, port: stream.port }, TIMEOUT_MS)
    : openUdp(host, stream.port);

/**
 * The UDP equivalent of `connect`. Each request has a random ID, so a late response is not matched to a newer request.
 */
async function openUdp(host: string, port: number): Promise<Connection> {
  let waiting: { prefix: string; resolve(text: string): void } | undefined;
  const socket = await Bun.udpSocket({
    socket: {
      data: (_, bytes) => {
        const text = bytes.toString("latin1");
        if (waiting && text.startsWith(waiting.prefix)) {
          waiting.resolve(text.slice(waiting.prefix.length));
        }
      },
      // Ignore ECONNREFUSED caused by an earlier datagram, and keep sending.
      error: () => undefined,
    },
  });
  return {
    port: socket.port,
    ask: async () => {
      const prefix = `${crypto.randomUUID().slice(0, 8)} `;
      const { promise, resolve } = Promise.withResolvers<string>();
      waiting = { prefix, resolve };
      for (let turn = 0; turn < UDP_TRIES; turn++) {
        try {
          socket.send(prefix.trim(), port, host);
        } catch {
          // The kernel may report an earlier datagram's ECONNREFUSED on this send.
        }
        const late = Bun.sleep(UDP_TIMEOUT_MS).then(() => undefined);
        const text = await Promise.race([promise, late]);
        if (text !== undefined) return { text, isLast: false };
      }
      throw new Error(`no answer to ${UDP_TRIES} datagrams`);
    },
    close: () => socket.close(),
  };
}

const running = new Map<string, string>();
function follow(): void {
  let wanted: Stream[];
  try {
    // The cast is safe: `writeStreams` in services.ts writes this file.
    const all = JSON.parse(readFileSync(streamsPath, "utf8")) as Record<string, Stream[]>;
    wanted = all[place] ?? all["containers"] ?? [];
  } catch {
    return; // The file does not exist yet.
  }
  const byId = new Map(wanted.map((stream) => [stream.id, stream]));
  for (const id of running.keys()) if (!byId.has(id)) running.delete(id);
  for (const [id, stream] of byId) {
    const text = JSON.stringify(stream);
    if (running.get(id) === text) continue;
    running.set(id, text);
    void runStream(stream, () => running.get(id) === text);
  }
}

// Bun also raises the ICMP error for a datagram as an uncaught exception, even if the socket has an error handler.
process.on("uncaughtException", (error) => {
  if (!/ECONNREFUSED|EHOSTUNREACH|ENETUNREACH/.test(String(error))) throw error;
});
follow();
setInterval(follow, STREAMS_PERIOD_MS);
setInterval(write, WRITE_PERIOD_MS);
process.on("SIGTERM", () => {
  write();
  process.exit(0);
});
