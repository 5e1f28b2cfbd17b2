/** Polls the cluster overview for a command that waits. Unlike the stack, it is open to the operator role. */
import { changesOf, CURSOR_HEADER } from "../../../specs/overview-changes.ts";
import type { Overview, OverviewChanges } from "../../../specs/overview.ts";
import type { ClusterApi } from "../../api-client.ts";
import { applyUpdate, emptyClusterState } from "../../console/model/cluster-state.ts";
import { readWithRetry, type Reconnect } from "../common/reconnect.ts";

export const OVERVIEW = "/shoal/v1/picture";

/** Each read asks for only the changes since the last. A manager that does not know the cursor sends everything. */
export function createOverviewReader(
  api: ClusterApi,
  reconnect: Reconnect,
): () => Promise<Overview> {
  const state = emptyClusterState();
  let cursor: string | null = null;
  return async () => {
    const headers = { [CURSOR_HEADER]: cursor ?? "none" };
    const response = await readWithRetry(api, () => OVERVIEW, reconnect, { headers });
    const body = response.body as Overview | { index: number; changes: OverviewChanges };
    cursor = response.headers.get(CURSOR_HEADER);
    applyUpdate(state, "changes" in body ? body.changes : changesOf(state, body));
    return {
      index: body.index,
      nodes: [...state.nodes.values()],
      services: [...state.services.values()],
      tasks: [...state.tasks.values()],
    };
  };
}
