/** Reads one log response from the cluster, and classifies how it ends. */
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { isTaskDead, type TaskState } from "../../../../core/objects/task.ts";
import { type ClusterApi, messageOf, textOf } from "../../api-client.ts";
import type { LogMessage, LogQuery } from "../messages/logs.ts";
import { logLines, stackLogLines } from "./log-lines.ts";

const CLOSED: LogMessage = { type: "interrupted", reason: "The manager closed the log stream" };

/**
 * Streams a log to `onMessage`, and returns a function that stops it. Reading pauses while a promise that `onMessage`
 * returns is pending.
 */
export function streamLog(
  api: ClusterApi,
  query: LogQuery,
  onMessage: (message: LogMessage) => void | Promise<void>,
): () => void {
  const abort = new AbortController();
  const run = async () => {
    for await (const message of readLog(api, query, abort.signal)) {
      if (abort.signal.aborted) return;
      await onMessage(message);
    }
  };
  void run();
  return () => abort.abort();
}

/** Yields the messages of one connection. It never throws. */
export async function* readLog(
  api: ClusterApi,
  query: LogQuery,
  signal: AbortSignal,
): AsyncGenerator<LogMessage> {
  const { kind, id, tail, follow, since = 0 } = query;
  const path = `${kind === "stacks" ? "/shoal/v1" : ""}/${kind}/${encodeURIComponent(id)}`;
  const options = `stdout=1&stderr=1&timestamps=1&details=1&tail=${tail}&follow=${follow ? 1 : 0}&since=${since}`;
  try {
    const response = await api.call(`${path}/logs?${options}`, { signal });
    if (!response.ok || !response.body) {
      yield rejection(kind, response.status, messageOf(await textOf(response)));
      return;
    }
    yield { type: "open" };
    for await (const lines of (kind === "stacks" ? stackLogLines : logLines)(response.body))
      yield { type: "lines", lines };
    yield follow ? await explainEnd(api, kind, path, signal) : { type: "ended", reason: "" };
  } catch (error) {
    // The body of a broken response fails with a plain Error, whose message is advice about fetch().
    const isKnown = error instanceof ClusterError;
    const reason = isKnown ? reasonOf(error) : "The connection to the manager was lost";
    yield { type: "interrupted", reason };
  }
}

function rejection(kind: LogQuery["kind"], status: number, message: string): LogMessage {
  if (status === 404) return removed(kind);
  const isTemporary = status >= 500 && status !== 501;
  return { type: isTemporary ? "interrupted" : "failed", reason: message || `status ${status}` };
}

function removed(kind: LogQuery["kind"]): LogMessage {
  return { type: "ended", reason: `The ${kind.slice(0, -1)} no longer exists` };
}

/** A followed response ends in the same way whether the log is complete or the manager is stopping. */
async function explainEnd(
  api: ClusterApi,
  kind: LogQuery["kind"],
  path: string,
  signal: AbortSignal,
): Promise<LogMessage> {
  // Not every stack has an object. The next attempt finds out whether it still has services.
  if (kind === "stacks") return CLOSED;
  const response = await api.call(path, { signal });
  const text = await textOf(response);
  if (response.status === 404) return removed(kind);
  if (!response.ok || kind === "services") return CLOSED;
  const { Status } = JSON.parse(text) as { Status: { State: TaskState } };
  return isTaskDead(Status.State) ? { type: "ended", reason: "The task has stopped" } : CLOSED;
}
