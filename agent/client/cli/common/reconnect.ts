/** Repeats a read while the cluster is unreachable, for commands that watch the cluster. */
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { type CallOptions, type ClusterApi, messageOf, textOf } from "../../api-client.ts";

/** How long the cluster may be unreachable, as during an election or an agent restart, before the client gives up. */
export const UNREACHABLE_MS_MAX = 120_000;
const RETRY_MS = 1_000;

export type Reconnect = {
  /** Returns the message with which the command gives up. */
  failure(reason: string): string;
  /** Called after the first failed attempt. */
  onLost?(reason: string): void;
};

/**
 * Reads the JSON response to a request that may be repeated. `path` is called for each attempt.
 * @throws {ClusterError} at once for a permanent error, such as "not found", and otherwise after two minutes.
 */
export async function readWithRetry(
  api: Pick<ClusterApi, "call" | "json" | "reconnect">,
  path: () => string,
  reconnect: Reconnect,
  options?: Pick<CallOptions, "headers" | "method">,
): Promise<{ body: unknown; headers: Headers }> {
  const deadlineMs = performance.now() + UNREACHABLE_MS_MAX;
  const attempt = async () => {
    const response = await api.call(path(), options);
    return { response, text: await textOf(response) };
  };
  for (let isFirst = true; ; isFirst = false) {
    const outcome = await attempt().catch(reasonOf);
    if (typeof outcome !== "string") {
      const { ok, status, headers } = outcome.response;
      if (ok) return { body: JSON.parse(outcome.text), headers };
      // A second request turns a permanent error into the client's usual message.
      if (status < 500) return { body: await api.json(path(), options), headers };
    }
    const reason = typeof outcome === "string" ? outcome : messageOf(outcome.text);
    if (performance.now() > deadlineMs)
      throw new ClusterError("unavailable", reconnect.failure(reason));
    if (isFirst) reconnect.onLost?.(reason);
    await Bun.sleep(RETRY_MS);
    await api.reconnect?.();
  }
}
