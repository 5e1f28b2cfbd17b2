/** `shoal stack logs`. The manager merges the services' logs, so the command needs only one connection. */
import { once } from "node:events";
import { ClusterError } from "../../../../core/errors.ts";
import { jsonBatches } from "../../../platform/engine/json-lines.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { StackLogLine, StackLogRecord } from "../../../features/monitoring/logs/stack-logs.ts";
import { resolveTimeOfDay } from "../../../specs/parse-time.ts";
import type { ApiClient } from "../../api-client.ts";
import { jsonText, printError } from "../common/print.ts";
import { UNREACHABLE_MS_MAX } from "../common/reconnect.ts";
import { createLogPosition } from "./log-position.ts";
import { pathOf } from "./stack-api.ts";

const RECONNECT_MS = 1_000;

export type LogFlags = {
  follow?: boolean;
  tail?: string;
  since?: string;
  timestamps?: boolean;
  logPrefix?: boolean;
  json?: boolean;
};

/** @throws {ClusterError} if the request fails, or after the last line if the log is incomplete. */
export async function printStackLogs(
  api: ApiClient,
  stack: string,
  services: readonly string[],
  flags: LogFlags,
): Promise<void> {
  if (stack === "")
    throw new ClusterError("invalid-argument", "The stack's name is empty: see shoal stack ls");
  const query = new URLSearchParams(services.map((name): [string, string] => ["service", name]));
  if (flags.follow) query.set("follow", "1");
  if (flags.tail !== undefined) query.set("tail", flags.tail);
  if (flags.since !== undefined) query.set("since", resolveTimeOfDay(flags.since, new Date()));
  const format = flags.json ? (line: StackLogLine) => jsonText(line) : createLineFormat(flags);
  const { tail = "all" } = flags;
  const position = createLogPosition(tail === "all" ? undefined : Number(tail));
  let lostAtMs: number | undefined;
  const read = async (): Promise<void> => {
    const since = position.since();
    if (since !== undefined) {
      query.delete("tail");
      query.set("since", since);
    }
    const response = await api.request(`${pathOf(stack)}/logs?${query.toString()}`);
    lostAtMs = undefined;
    const isNew = position.connect(Date.parse(response.headers.get("date") ?? "") || Date.now());
    for await (const records of readRecords(response)) {
      const lines = records.filter((record) => "Text" in record).filter(isNew);
      const isFlushed = process.stdout.write(lines.map((line) => `${format(line)}\n`).join(""));
      if (!isFlushed) await once(process.stdout, "drain");
      if (position.mustResume()) break;
      for (const record of records) {
        if ("Error" in record) throw new ClusterError("unavailable", record.Error);
        if ("Warning" in record) printError(record.Warning);
      }
    }
    if (position.mustResume()) await read();
  };
  for (; ; await Bun.sleep(RECONNECT_MS)) {
    const error = await read().catch((it: unknown) =>
      it instanceof ClusterError ? it : Promise.reject(it),
    );
    const isFollowing = flags.follow && position.hasConnected();
    const status = Number(error?.details["status"] ?? 500);
    if (isFollowing && status === 404)
      return printError("The log ended: the services were removed");
    if (
      !isFollowing ||
      status < 500 ||
      performance.now() - (lostAtMs ?? Infinity) > UNREACHABLE_MS_MAX
    )
      return error && Promise.reject(error);
    if (lostAtMs === undefined)
      printError(`${error?.message ?? "The log was interrupted"}. Reconnecting`);
    lostAtMs ??= performance.now();
    await api.reconnect?.();
  }
}

/** Returns a formatter that pads each prefix to the longest one so far. */
function createLineFormat({
  timestamps,
  logPrefix = true,
}: LogFlags): (line: StackLogLine) => string {
  let width = 0;
  return ({ Time, Task, Node, Text }) => {
    const prefix = plainLine(Task.endsWith(`.${Node}`) ? Task : `${Task}@${Node}`);
    width = Math.max(width, prefix.length);
    // Remove colour codes whole, and keep the tabs that indent stack traces.
    const text = Bun.stripANSI(Text).split("\t").map(plainLine).join("\t");
    return `${logPrefix ? `${prefix.padEnd(width)} | ` : ""}${timestamps ? `${plainLine(Time)} ` : ""}${text}`;
  };
}

async function* readRecords(response: Response): AsyncGenerator<StackLogRecord[]> {
  try {
    yield* jsonBatches<StackLogRecord>(response.body);
  } catch (cause) {
    throw new ClusterError("unavailable", "The connection to the cluster was interrupted", {
      cause,
    });
  }
}
