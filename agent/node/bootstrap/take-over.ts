/**
 * Removes the stale node object of a manager whose host was reinstalled. When a host with an empty disk joins at the
 * address of an earlier manager, the old node can never return but still counts towards the quorum. The old node is
 * demoted and removed once it is marked down.
 */
import type { Logger } from "../../platform/host/logger.ts";

/** The maximum number of attempts for each of two steps: finding this host's old node, and removing that node. */
const ATTEMPTS_MAX = 90;
const RETRY_DELAY_MS = 1_000;

/** Calls this agent's API in-process. */
export type LocalRequest = (path: string, init?: RequestInit) => Response | Promise<Response>;

/** The fields of the API's node object that are used here. */
type NodeView = {
  ID: string;
  Version: { Index: number };
  Spec: Record<string, unknown>;
  Status: { State: string };
  ManagerStatus?: { Addr?: string };
};
type Options = { isStopped(): boolean; log: Logger };

/** Removes the down manager that has the same address as the new node `nodeId`. */
export async function removeReplacedNode(
  request: LocalRequest,
  nodeId: string,
  options: Options,
): Promise<void> {
  for (let attempt = 0; attempt < ATTEMPTS_MAX && !options.isStopped(); attempt++) {
    const response = await request("/nodes");
    if (response.ok) {
      // The response comes from this agent's own API, so it needs no validation.
      const nodes = (await response.json()) as NodeView[];
      const addr = nodes.find(({ ID }) => ID === nodeId)?.ManagerStatus?.Addr;
      const former = nodes.find(
        ({ ID, ManagerStatus }) => ID !== nodeId && ManagerStatus?.Addr === addr,
      );
      if (addr !== undefined && !former) return;
      if (addr !== undefined && former?.Status.State === "down") {
        await demoteAndRemove(request, former, options);
      }
    }
    await Bun.sleep(RETRY_DELAY_MS);
  }
}

async function demoteAndRemove(
  request: LocalRequest,
  former: NodeView,
  { isStopped, log }: Options,
): Promise<void> {
  const demoted = await request(`/nodes/${former.ID}/update?version=${former.Version.Index}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ ...former.Spec, Role: "worker" }),
  });
  if (!demoted.ok) return;
  for (let attempt = 0; attempt < ATTEMPTS_MAX && !isStopped(); attempt++) {
    const removed = await request(`/nodes/${former.ID}?force=1`, { method: "DELETE" });
    if (removed.ok || removed.status === 404) {
      log.info(
        { component: "bootstrap", former: former.ID },
        "This host replaces an earlier node that had the same address: removed the earlier node from the cluster",
      );
      return;
    }
    await Bun.sleep(RETRY_DELAY_MS);
  }
}
