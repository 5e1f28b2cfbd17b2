/**
 * Serves GET /events on a manager by merging cluster events into the engine's event stream. The engine's errors and
 * events are relayed byte for byte. The response ends when the engine's stream ends, which happens at the `until` time
 * or when the engine restarts. Past events (`since`) from both sources are ordered by time.
 *
 * Source: Docker Engine API, SystemEvents; moby daemon/events/filter.go.
 */
import type { ContentfulStatusCode } from "hono/utils/http-status";
import { ClusterError } from "../../../../core/errors.ts";
import { type EngineStream, openEngineStream } from "../../../platform/engine/stream.ts";
import { createFairLimit } from "../../../platform/host/fair-limit.ts";
import type { ClusterEvent } from "../../../manager/cluster-events.ts";
import { isLimited } from "../../../specs/access.ts";
import { currentCaller } from "../../request/caller.ts";
import { isVisibleEvent, visibleEngineEvents } from "../../authz/container-filter.ts";
import { type Filters, parseAnyFilters } from "../../../specs/request/filters.ts";
import { parseTime } from "../../../specs/parse-time.ts";
import { PROXY_ROUTES } from "../../request/proxy-routes.ts";
import { perApp, route } from "../common/route.ts";

const ENGINE_TIMEOUT_MS = 20_000;
/** Maximum concurrent event streams per manager. One user gets at most half of them. */
export const EVENT_STREAMS_MAX = 512;
/** Maximum events queued for a client. A slower client is disconnected, as the engine does. */
const QUEUED_EVENTS_MAX = 10_000;
/**
 * When a client asks for past events (`since`), the cluster's past events are held back for this long. The delay lets
 * the engine's older events be sent first.
 */
const PAST_FLUSH_MS = 100;
/** Longest engine line that is buffered whole. A longer line is forwarded in chunks. */
const LINE_BYTES_MAX = 1024 * 1024;
const LF = 0x0a;
/** The character that begins each record of application/json-seq (RFC 7464), which newer clients ask for. */
const RECORD_SEPARATOR = "\u001E";

const limitOf = perApp(() =>
  createFairLimit(EVENT_STREAMS_MAX, () => "event streams on this manager"),
);

export const EVENT_ROUTES = [
  route({
    ...PROXY_ROUTES.listEvents,
    handler: async (c, context) => {
      const { deps } = context;
      const caller = currentCaller();
      const onEnd = limitOf(context).acquire(caller?.name);
      let engine: EngineStream;
      try {
        const accept = c.req.header("accept");
        engine = await openEngineStream({
          socketPath: deps.engineSocket,
          target: c.req.url.replace(/^https?:\/\/[^/]*/, ""),
          isProxied: true,
          headers: accept === undefined ? {} : { Accept: accept },
          timeoutMs: ENGINE_TIMEOUT_MS,
        });
      } catch (error) {
        onEnd();
        throw error;
      }
      if (caller && isLimited(caller) && engine.status === 200) {
        engine = visibleEngineEvents(deps, caller, engine);
      }
      const { contentType } = engine;
      const headers: Record<string, string> = contentType ? { "Content-Type": contentType } : {};
      const isBeforeUntil = isBefore(c.req.query("until"), deps.nowMs());
      const isStream = engine.status === 200 && deps.localNode().isManager;
      const filters: Filters = (isStream && parseAnyFilters(c.req.query("filters"))) || new Map();
      const body =
        isStream && mayMatch(filters)
          ? mergedBody({
              engine,
              onEnd,
              pastEvents: deps.clusterEvents
                .recent()
                .filter(isSince(c.req.query("since"), deps.nowMs())),
              listen: (handler) => deps.clusterEvents.listen(handler),
              includes: (event) =>
                isBeforeUntil(event) &&
                matches(event, filters) &&
                isVisibleEvent(event, caller?.stacks),
              recordPrefix: contentType?.includes("json-seq") ? RECORD_SEPARATOR : "",
            })
          : mergedBody({
              engine,
              onEnd,
              pastEvents: [],
              listen: () => () => undefined,
              includes: () => false,
              recordPrefix: "",
            });
      // The cast excludes status codes without a body, which the engine never returns for this request.
      return c.body(body, engine.status as ContentfulStatusCode, headers);
    },
  }),
];

/** Renders an event as one line of JSON in the engine's format. */
export function renderEvent(event: ClusterEvent): string {
  const { type, action, id, attributes, atMs, nanoseconds } = event;
  const sorted = Object.fromEntries(
    Object.entries(attributes).sort(([a], [b]) => (a < b ? -1 : 1)),
  );
  const actor = JSON.stringify({ ID: id, Attributes: sorted });
  // Build the number as text, because nanoseconds since 1970 exceed JavaScript's safe integers.
  const timeNano = `${atMs}${String(nanoseconds).padStart(6, "0")}`;
  return `{"Type":"${type}","Action":"${action}","Actor":${actor},"scope":"swarm","time":${Math.floor(atMs / 1_000)},"timeNano":${timeNano}}\n`;
}

/** Filter keys that only engine events can match. */
const ENGINE_KINDS = ["container", "image", "volume", "plugin", "daemon"];

function mayMatch(filters: Filters): boolean {
  return !ENGINE_KINDS.some((kind) => filters.has(kind));
}

/**
 * Returns true if a cluster event matches Docker's event filters. Unlike in Swarm, a `container` filter never matches a
 * service of that name.
 */
export function matches(event: ClusterEvent, filters: Filters): boolean {
  if (!mayMatch(filters)) return false;
  const has = (key: string, value: string) => filters.get(key)?.includes(value) ?? true;
  const isOfKind = (kind: ClusterEvent["type"]) => {
    const values = filters.get(kind);
    if (!values) return true;
    const name = event.attributes["name"] ?? "";
    return (
      event.type === kind &&
      values.some((text) => event.id.startsWith(text) || name.startsWith(text))
    );
  };
  const hasLabels = (filters.get("label") ?? []).every((filter) => {
    const [key = "", ...rest] = filter.split("=");
    const value = event.attributes[key];
    return value !== undefined && (rest.length === 0 || value === rest.join("="));
  });
  return (
    has("event", event.action) &&
    has("type", event.type) &&
    has("scope", "swarm") &&
    hasLabels &&
    (["node", "service", "network", "secret", "config", "stack"] as const).every(isOfKind)
  );
}

type EventPredicate = (event: ClusterEvent) => boolean;

/** Returns a predicate that selects the past events to replay. If `since` is absent, no events are selected. */
function isSince(since: string | undefined, nowMs: number): EventPredicate {
  const sinceMs = since ? parseTime(since, nowMs) : undefined;
  return (event) => sinceMs !== undefined && event.atMs >= Math.floor(sinceMs);
}

function isBefore(until: string | undefined, nowMs: number): EventPredicate {
  const untilMs = until ? parseTime(until, nowMs) : undefined;
  return (event) => untilMs === undefined || event.atMs <= untilMs;
}

export type MergeOptions = {
  engine: EngineStream;
  /** Called once when the stream ends for any reason. */
  onEnd(): void;
  pastEvents: readonly ClusterEvent[];
  listen(handler: (event: ClusterEvent) => void): () => void;
  includes(event: ClusterEvent): boolean;
  /** Prefix written before each cluster event. */
  recordPrefix: string;
};

/** Returns the engine's event stream with cluster events inserted between its lines. */
export function mergedBody(options: MergeOptions): ReadableStream<Uint8Array> {
  const { engine, recordPrefix: mark } = options;
  /** Cluster events that are not yet written, oldest first. */
  let queued: ClusterEvent[] = options.pastEvents.filter((event) => options.includes(event));
  /** True while the engine may still send past events that are older than the queued cluster events. */
  let isOrdering = queued.length > 0;
  /** The engine's incomplete last line. */
  let partialLine: Uint8Array = new Uint8Array(0);
  /**
   * True while an oversized line of the engine's stream is partly written. No cluster event may be inserted until that
   * line ends.
   */
  let isMidLine = false;
  let reading: Promise<void> | undefined;
  let chunks: Uint8Array[] = [];
  let hasEngineEnded = false;
  let isClosed = false;
  let wake: (() => void) | undefined;

  const end = () => {
    if (isClosed) return;
    isClosed = true;
    stopListening();
    clearTimeout(orderTimer);
    engine.close();
    options.onEnd();
    wake?.();
  };
  const stopListening = options.listen((event) => {
    if (!options.includes(event)) return;
    queued.push(event);
    if (queued.length > QUEUED_EVENTS_MAX) end();
    wake?.();
  });
  const orderTimer = setTimeout(() => {
    isOrdering = false;
    wake?.();
  }, PAST_FLUSH_MS);

  const read = async () => {
    try {
      const bytes = await engine.read();
      if (bytes) chunks.push(bytes);
      else hasEngineEnded = true;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      hasEngineEnded = true;
    }
    reading = undefined;
    wake?.();
  };
  const takeEvents = (isDue: (event: ClusterEvent) => boolean): string => {
    let count = 0;
    for (let event = queued[0]; event && isDue(event); event = queued[count]) count += 1;
    return queued
      .splice(0, count)
      .map((event) => `${mark}${renderEvent(event)}`)
      .join("");
  };
  /** Returns the bytes that are ready to be written. */
  const takeOutput = (): Uint8Array[] => {
    const out: Uint8Array[] = [];
    for (const chunk of chunks.splice(0)) {
      const bytes = partialLine.length === 0 ? chunk : Buffer.concat([partialLine, chunk]);
      const lastLineEnd = bytes.lastIndexOf(LF) + 1;
      const lines = bytes.subarray(0, lastLineEnd);
      partialLine = bytes.subarray(lastLineEnd);
      if (isOrdering) out.push(...mergeByTime(lines));
      else if (lines.length > 0) out.push(lines);
      if (lines.length > 0) isMidLine = false;
      if (partialLine.length > LINE_BYTES_MAX) {
        out.push(partialLine);
        partialLine = new Uint8Array(0);
        isMidLine = true;
      }
    }
    if (hasEngineEnded && partialLine.length > 0) out.push(partialLine);
    if (hasEngineEnded) partialLine = new Uint8Array(0);
    if ((isOrdering || isMidLine) && !hasEngineEnded) return out;
    const text = takeEvents(() => true);
    if (text !== "") out.push(Buffer.from(text));
    return out;
  };
  /** Merges complete lines of engine events with the queued cluster events, in order of time. */
  const mergeByTime = (lines: Uint8Array): Uint8Array[] => {
    const out: Uint8Array[] = [];
    for (let from = 0; from < lines.length;) {
      const to = lines.indexOf(LF, from) + 1;
      const line = lines.subarray(from, to);
      const timeMs = Number(/"timeNano":(\d+)\d{6}\b/.exec(Buffer.from(line).toString())?.[1] ?? 0);
      const text = takeEvents((event) => event.atMs < timeMs);
      if (text !== "") out.push(Buffer.from(text));
      out.push(line);
      from = to;
    }
    return out;
  };

  return new ReadableStream<Uint8Array>(
    {
      pull: async (controller) => {
        for (;;) {
          if (!hasEngineEnded) reading ??= read();
          const out = takeOutput();
          if (out.length > 0) {
            controller.enqueue(Buffer.concat(out));
            return;
          }
          if (hasEngineEnded || isClosed) {
            end();
            controller.close();
            return;
          }
          await new Promise<void>((resolve) => {
            wake = resolve;
          });
        }
      },
      cancel: end,
    },
    { highWaterMark: 0 },
  );
}
