/**
 * Evaluates the recorded requests against the injected faults. Performs no I/O.
 *
 * Each fault has a window, from its start to its recovery deadline, and a scope: the entry hosts and the services that
 * it affects. A failed request is excused if it overlaps a window and is in its scope. A wrong response is never
 * excused. Overlapping faults have a wider scope, because a host whose agent is down misses changes to services.
 */
import type { RequestRecord, Stream } from "./record.ts";

export type Window = {
  fault: string;
  fromMs: number;
  /** Infinity while the fault lasts. */
  toMs: number;
  /** Excuses requests that enter the mesh at these hosts, including requests from their containers. */
  hosts: string[];
  /** Excuses requests to these services from any sender. */
  services: string[];
  /** Excuses DNS lookups by containers on these hosts. */
  lookupHosts: string[];
  /** Marks an operator action. It excuses failures of its services only while a host's agent or engine is down. */
  isChange?: boolean;
};

/** The period in which a service owned a stream's port or address. */
export type Ownership = { identity: string; fromMs: number; toMs: number };

export type Verdict = {
  requestCount: number;
  okCount: number;
  /** Counts of excused failures, by fault name. */
  excused: Record<string, number>;
  lookupsExcused: number;
  lookupCount: number;
  /**
   * The longest time that any stream went without a successful response, by the fault during which the outage began.
   */
  outageMs: Record<string, number>;
  slowestOkMs: number;
  /** Responses that came from the wrong service or reported the wrong client address. */
  wrong: string[];
  /** Requests that failed outside every window. */
  unexcused: RequestRecord[];
};

/** How long a node may keep routing a port to its previous service. */
const OWNERSHIP_SLACK_MS = 2_000;
const SHOWN_MAX = 50;
/** Time for a leader election and for all nodes to reconnect. */
const NEW_LEADER_MS = 6_000;

export function judge(options: {
  records: RequestRecord[];
  streams: ReadonlyMap<string, Stream>;
  windows: Window[];
  /** The ownership history of services that are recreated under new names. */
  owners: ReadonlyMap<string, Ownership[]>;
  clientAddress: string;
}): Verdict {
  const { streams, windows, owners } = options;
  const verdict: Verdict = {
    requestCount: 0,
    okCount: 0,
    excused: {},
    lookupsExcused: 0,
    lookupCount: 0,
    outageMs: {},
    slowestOkMs: 0,
    wrong: [],
    unexcused: [],
  };
  const wrong = (record: RequestRecord, why: string) => {
    if (verdict.wrong.length < SHOWN_MAX) verdict.wrong.push(`${describeRecord(record)}: ${why}`);
  };
  const failing = new Map<string, { sinceMs: number; faults: string[] }>();
  for (const record of options.records.toSorted((a, b) => a.startMs - b.startMs)) {
    const stream = streams.get(record.streamId);
    if (!stream) throw new Error(`No stream ${record.streamId}`);
    const key = `${record.place} ${record.streamId}`;
    const faults = excusesOf(windows, record, stream);
    if (record.kind === "lookup") {
      verdict.lookupCount += 1;
      if (faults.length > 0) verdict.lookupsExcused += 1;
      else verdict.unexcused.push(record);
      continue;
    }
    verdict.requestCount += 1;
    if (record.kind === "fail") {
      // If several windows apply, attribute the failure to the most recent one.
      const last = newest(faults);
      if (last) verdict.excused[last.fault] = (verdict.excused[last.fault] ?? 0) + 1;
      else verdict.unexcused.push(record);
      const begun = failing.get(key) ?? { sinceMs: record.startMs, faults: [] };
      begun.faults.push(last?.fault ?? "none");
      failing.set(key, begun);
      continue;
    }
    verdict.okCount += 1;
    verdict.slowestOkMs = Math.max(verdict.slowestOkMs, record.endMs - record.startMs);
    const outage = failing.get(key);
    if (outage) {
      failing.delete(key);
      const fault = outage.faults[0] ?? "none";
      const lastedMs = record.endMs - outage.sinceMs;
      verdict.outageMs[fault] = Math.max(verdict.outageMs[fault] ?? 0, lastedMs);
    }
    const [identity = "", seenAddress = ""] = record.text.split(" ");
    const service = identity.split("/")[0] ?? "";
    const owned = owners.get(stream.service);
    if (!owned) {
      if (service !== stream.service) wrong(record, `answered by ${service}`);
    } else if (!isOwned(owned, service, record, windows)) {
      wrong(record, `answered by ${service}, which was not there`);
    }
    if (record.place === "client" && seenAddress !== options.clientAddress) {
      wrong(record, `the task saw ${seenAddress}`);
    }
  }
  return verdict;
}

/**
 * Returns true if `service` was allowed to answer the request. A removed service may still answer on connections opened
 * while it existed, and on connections opened during a host fault, when nodes may learn of the removal late.
 */
function isOwned(
  owned: Ownership[],
  service: string,
  record: RequestRecord,
  windows: Window[],
): boolean {
  const isInTrouble = windows.some(
    ({ hosts, fromMs, toMs }) =>
      hosts.length > 0 && record.openMs >= fromMs && record.openMs <= toMs,
  );
  return owned.some(
    ({ identity, fromMs, toMs }) =>
      identity === service &&
      record.endMs >= fromMs &&
      (isInTrouble || record.openMs <= toMs + OWNERSHIP_SLACK_MS),
  );
}

/** The windows that excuse this record. */
function excusesOf(windows: Window[], record: RequestRecord, stream: Stream): Window[] {
  const { startMs, endMs } = record;
  const overlaps = (window: Window) => endMs >= window.fromMs && startMs <= window.toMs;
  if (record.kind === "lookup") {
    return windows.filter(
      (window) => overlaps(window) && window.lookupHosts.includes(record.place),
    );
  }
  const entry = stream.via ?? record.place;
  const isAt = (host: string) => host === entry || host === record.place;
  const isMine = (window: Window) => window.services.includes(stream.service);
  const now = windows.filter(overlaps);
  const found = now.filter(
    (window) => !window.isChange && (window.hosts.some(isAt) || isMine(window)),
  );
  // A node whose agent or engine is down learns of changes only when it is back.
  const troubles = now.filter((window) => window.lookupHosts.length > 0);
  if (now.some((window) => window.isChange && isMine(window))) found.push(...troubles);
  for (const trouble of troubles) {
    const isHit = windows.some(
      (window) =>
        window !== trouble &&
        isMine(window) &&
        window.toMs >= trouble.fromMs &&
        window.fromMs <= endMs,
    );
    // The failed host may have been the leader, in which case no node receives updates until a new leader is elected.
    const isDeaf = trouble.lookupHosts.some(isAt) || endMs <= trouble.fromMs + NEW_LEADER_MS;
    if (isHit && isDeaf) found.push(trouble);
  }
  return found;
}

function newest(windows: Window[]): Window | undefined {
  return windows.toSorted((a, b) => b.fromMs - a.fromMs)[0];
}

/** Formats a record as one line, with its time of day. */
export function describeRecord(record: RequestRecord): string {
  const at = new Date(record.startMs).toISOString().slice(11, 23);
  const tookMs = record.endMs - record.startMs;
  return `${at} +${tookMs} ms ${record.place} ${record.streamId} ${record.kind} ${record.text}`;
}
