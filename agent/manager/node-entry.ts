/**
 * Creates the node object for each joining node, and allocates its unique index and its address in the overlay mesh.
 * Joins that arrive while a proposal is in flight are batched into the next proposal, so a thousand concurrent joins
 * need few Raft round trips and do not conflict.
 */
import { assert } from "../../core/assert.ts";
import type { Draft } from "../../core/store/action.ts";
import { allocateWithRetry } from "./choose-free.ts";
import type { Manager } from "./manager.ts";

const NODES_PER_PROPOSAL_MAX = 200;
/**
 * If more nodes are already waiting after a proposal, the next one waits this long for others. Each proposal makes the
 * leader read all nodes several times.
 */
const BATCH_PAUSE_MS = 50;

export type NewNode = Omit<Draft<"node">, "index" | "meshAddress">;
type Waiter = { node: NewNode; resolve(): void; reject(error: unknown): void };

/**
 * Returns a function that registers a new node and resolves once the node is stored. If the cluster is full, that
 * function throws a ClusterError with code `failed-precondition`.
 */
export function createNodeRegistrar(
  manager: Pick<Manager, "state" | "propose">,
): (node: NewNode) => Promise<void> {
  let waiting: Waiter[] = [];
  let isRunning = false;

  /**
   * Asks the state thread for unused node indexes and mesh addresses. If that thread lags behind, it may return values
   * that are already taken; the proposal is then rejected and retried with new values.
   */
  const choose = async (count: number) => {
    const response = await manager.state.request({ type: "choose-places", count });
    assert(response.type === "places", "unexpected response to choose-places");
    return response.places;
  };
  /** Creates the given nodes, up to the number of unused node indexes. Returns how many were created. */
  const createNodes = (nodes: readonly NewNode[]): Promise<number> =>
    allocateWithRetry(
      () => choose(nodes.length),
      async (allocations) => {
        const actions = allocations.flatMap((allocation, index) => {
          const node = nodes[index];
          return node
            ? [{ type: "create", table: "node", object: { ...node, ...allocation } } as const]
            : [];
        });
        await manager.propose(actions);
        return actions.length;
      },
    );
  const run = async () => {
    isRunning = true;
    while (waiting.length > 0) {
      const batch = waiting.slice(0, NODES_PER_PROPOSAL_MAX);
      waiting = waiting.slice(batch.length);
      try {
        const count = await createNodes(batch.map(({ node }) => node));
        for (const waiter of batch.slice(0, count)) waiter.resolve();
        waiting.unshift(...batch.slice(count));
      } catch (error) {
        for (const waiter of batch) waiter.reject(error);
      }
      if (waiting.length > 0) await new Promise((resolve) => setTimeout(resolve, BATCH_PAUSE_MS));
    }
    isRunning = false;
  };

  return (node) =>
    new Promise((resolve, reject) => {
      waiting.push({ node, resolve, reject });
      if (!isRunning) void run();
    });
}
