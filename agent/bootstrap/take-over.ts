/**
 * Removes the stale node object of a manager whose host was reinstalled. When a host with an empty disk joins at the
 * address of an earlier manager, the old node can never return but still counts towards the quorum. The old node is
 * demoted and removed once it is marked down.
 */
import type { Logger } from "../host/logger.ts";

/** The maximum number of attempts for each of two steps: finding this host's old node, and removing that node. */
const TRIES = 90;
const PAUSE_MS = 1_000;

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
  for (let turn = 0; turn < TRIES && !options.isStopped(); turn++) {
    const listed = await request("/nodes");
    if (listed.ok) {
      // The response comes from this agent's own API, so it needs no validation.
      const nodes = (await listed.json()) as NodeView[];
      const addr = nodes.find(({ ID }) => ID === nodeId)?.ManagerStatus?.Addr;
      const former = nodes.find(
        ({ ID, ManagerStatus }) => ID !== nodeId && ManagerStatus?.Addr === addr,
      );
      if (addr !== undefined && !former) return;
      if (addr !== undefined && former?.Status.State === "down") {
        await retire(request, former, options);
      }
    }
    await Bun.sleep(PAUSE_MS);
  }
}

async function retire(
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
  for (let turn = 0; turn < TRIES && !isStopped(); turn++) {
    const removed = await request(`/nodes/${former.ID}?force=1`, { method: "DELETE" });
    if (removed.ok || removed.status === 404) {
      log.info(
        { component: "bootstrap", former: former.ID },
        "This host replaces an earlier node that had the same address: removed the earlier node from the cluster",
      );
      return;
    }
    await Bun.sleep(PAUSE_MS);
  }
}
