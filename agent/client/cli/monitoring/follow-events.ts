/**
 * Follows the event log by polling. An entry can be written long after its time, such as a task failure on a node that
 * was offline, so the time of the last entry cannot serve as a position. The manager's cursor does. A manager that does
 * not know the cursor (it restarted, or is older) returns the whole period again, and the entries seen before are
 * dropped here.
 */
import {
  EVENT_CURSOR_HEADER,
  EVENT_SINCE_HEADER,
  EVENTS_PER_RESPONSE_MAX,
  type EventLogEntry,
} from "../../../features/monitoring/event-log/entry.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import { isDuration } from "../../../specs/parse-time.ts";
import type { ApiClient } from "../../api-client.ts";
import { readWithRetry } from "../common/reconnect.ts";

const POLL_MS = 500;
/** Without a cursor, each request makes the manager decrypt its whole log. */
const POLL_WITHOUT_CURSOR_MS = 3_000;

/** Yields the entries that match `query`, and then each new one. It ends only by throwing a ClusterError. */
export async function* followEvents(
  api: ApiClient,
  query: URLSearchParams,
  warn: (text: string) => void,
): AsyncGenerator<EventLogEntry[]> {
  const seen = createRecent<true>(4 * EVENTS_PER_RESPONSE_MAX);
  let since = query.get("since") ?? "";
  const startedMs = performance.now();
  let cursor: string | null = null;
  const path = () => {
    const next = new URLSearchParams(query);
    // An older manager does not resolve a duration. Lengthening it keeps the start, apart from a request's latency.
    const elapsed = isDuration(since) ? `${Math.ceil(performance.now() - startedMs)}ms` : "";
    next.set("since", `${since}${elapsed}`);
    if (cursor !== null) next.set("cursor", cursor);
    return `/shoal/v1/journal?${next.toString()}`;
  };
  const first = await api.request(path());
  let { body, headers } = { body: await first.json(), headers: first.headers };
  for (let isFirst = true; ; isFirst = false) {
    const entries = body as EventLogEntry[];
    const fresh = entries.filter((entry) => {
      const key = Bun.SHA256.hash(JSON.stringify(entry), "base64");
      const isNew = seen.get(key) === undefined;
      seen.set(key, true);
      return isNew;
    });
    if (!isFirst && entries.length >= EVENTS_PER_RESPONSE_MAX && fresh[0] === entries[0])
      warn(
        `Some events may be missing, because only the newest ${EVENTS_PER_RESPONSE_MAX} can be read at once`,
      );
    yield fresh;
    since = headers.get(EVENT_SINCE_HEADER) ?? since;
    cursor = headers.get(EVENT_CURSOR_HEADER);
    await Bun.sleep(cursor === null ? POLL_WITHOUT_CURSOR_MS : POLL_MS);
    ({ body, headers } = await readWithRetry(api, path, {
      failure: (reason) => `Stopped following the events: ${reason}`,
      onLost: (reason) => warn(`Reconnecting: ${reason}`),
    }));
  }
}
