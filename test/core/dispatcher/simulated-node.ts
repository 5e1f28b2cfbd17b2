/** A node's end of a session, fed with the dispatcher's encoded messages. Its session ID is its node ID. */
import { expect } from "bun:test";
import { createAssignmentCache } from "../../../agent/node/session/assignment-cache.ts";
import { followGenerations } from "../../../agent/node/session/generations.ts";
import type { AssignmentItem, AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import {
  addReceiver,
  type Dispatch,
  type DispatchRound,
  dropReceiver,
} from "../../../core/dispatcher/dispatch.ts";
import { packRound, unpackUpdate } from "../../../core/leader/worker-update.ts";
import { COMPACT_UPDATES_LEVEL, SHARED_UPDATES_LEVEL } from "../../../core/store/levels.ts";

export type SimulatedNode = ReturnType<typeof simulatedNode>;

export function simulatedNode(nodeId: string, level: number) {
  const items = new Map<string, AssignmentItem>();
  const cache = createAssignmentCache();
  const messages: AssignmentsMessage[] = [];
  const follow = () =>
    followGenerations({
      cache,
      unpack: unpackUpdate,
      deliver: (message) => {
        messages.push(message);
        if (message.type === "complete") items.clear();
        // Consumers differ in whether they apply removals first.
        const removed = new Set(message.removed);
        expect(message.put.filter(({ key }) => removed.has(key))).toEqual([]);
        for (const key of removed) items.delete(key);
        for (const item of message.put) items.set(item.key, item);
      },
      onGap: (reason) => {
        throw new Error(reason);
      },
    });
  const node = {
    items: () => items,
    messages,
    bytes: 0,
    /** The lower of the node's and the leader's feature level. */
    sessionLevel: level,
    session: follow(),
    open: (dispatch: Dispatch, leaderLevel = level) => {
      dropReceiver(dispatch, nodeId);
      node.session = follow();
      node.sessionLevel = Math.min(level, leaderLevel);
      const { held = { mark: "", payloads: [] } } = cache.begin();
      addReceiver(dispatch, nodeId, {
        nodeId,
        held: node.sessionLevel < SHARED_UPDATES_LEVEL ? undefined : held,
        format: node.sessionLevel < COMPACT_UPDATES_LEVEL ? "named" : "compact",
      });
    },
  };
  return node;
}

export function deliver(round: DispatchRound, nodes: ReadonlyMap<string, SimulatedNode>): void {
  const { shared, plain, packed } = packRound(round);
  for (const { sessionIds, steps } of shared) {
    for (const node of sessionIds.flatMap((id) => nodes.get(id) ?? [])) {
      expect(node.sessionLevel).toBeGreaterThanOrEqual(SHARED_UPDATES_LEVEL);
      for (const step of steps) {
        node.bytes += step.length;
        node.session.step(step);
      }
    }
  }
  for (const { sessionId, message } of plain) {
    const node = nodes.get(sessionId);
    if (!node) continue;
    expect(message.isOwn ?? false).toBe(node.sessionLevel >= SHARED_UPDATES_LEVEL);
    node.bytes += JSON.stringify(message).length;
    node.session.take(message);
  }
  let end = 0;
  for (const [at, sessionId] of packed.sessionIds.entries()) {
    const bytes = packed.bytes.subarray(end, end + (packed.lengths[at] ?? 0));
    end += bytes.length;
    const node = nodes.get(sessionId);
    if (!node) continue;
    expect(node.sessionLevel).toBeGreaterThanOrEqual(COMPACT_UPDATES_LEVEL);
    node.bytes += bytes.length;
    node.session.takePacked(bytes);
  }
}
