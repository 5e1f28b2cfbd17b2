/**
 * A host that took the place of another with the same address, whose disk is gone: the other's node still counts in
 * every majority, and can never come back. It is demoted and removed, once the managers have found it down.
 */
import type { Logger } from "../host/logger.ts";

/** How often a dead predecessor is looked for, and removed. */
const TRIES = 90;
const PAUSE_MS = 1_000;

/** The node's own API, without a socket. */
export type LocalRequest = (path: string, init?: RequestInit) => Response | Promise<Response>;

/** What is read of a node as the API shows it. */
type NodeView = {
  ID: string;
  Version: { Index: number };
  Spec: Record<string, unknown>;
  Status: { State: string };
  ManagerStatus?: { Addr?: string };
};
type Options = { isStopped(): boolean; log: Logger };

/** `nodeId` is the new node's. */
export async function takeOver(
  request: LocalRequest,
  nodeId: string,
  options: Options,
): Promise<void> {
  for (let turn = 0; turn < TRIES && !options.isStopped(); turn++) {
    const listed = await request("/nodes");
    if (listed.ok) {
      // The agent's own API.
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
        { component: "formation", former: former.ID },
        "The node that had this host's address before is removed",
      );
      return;
    }
    await Bun.sleep(PAUSE_MS);
  }
}
