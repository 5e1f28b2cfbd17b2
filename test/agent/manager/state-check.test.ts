import { afterEach, expect, test } from "bun:test";
import { createLogger } from "../../../agent/platform/host/logger.ts";
import { type StateCheck, createStateCheck } from "../../../agent/manager/state-check.ts";
import { ClusterError } from "../../../core/errors.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";

const INDEX = 7;
const LEADER = "m1";

let checks: StateCheck[] = [];
afterEach(() => {
  checks = [];
});

/** Builds managers m1 (the leader), m2, ... with these states. Undefined stands for version 0.1.0. */
function group(states: (string | undefined)[]) {
  const rebuilt: string[] = [];
  let handovers = 0;
  const members = states.map((_, i) => ({ nodeId: `m${i + 1}`, addr: "", isLearner: false }));
  const byId = new Map<string, StateCheck>();
  const connection = { peer: { nodeId: LEADER, address: "" } } as unknown as RpcConnection;
  for (const [i, state] of states.entries()) {
    if (state === undefined) continue;
    const nodeId = `m${i + 1}`;
    const check = createStateCheck({
      nodeId,
      manager: {
        status: () => ({
          term: 1,
          leaderId: LEADER,
          isLeader: nodeId === LEADER,
          commitIndex: INDEX,
          appliedIndex: INDEX,
          members,
        }),
        readLocal: (read) => read(createMemoryRows()),
        proposeRaw: async ({ isCheck }) => {
          expect(isCheck).toBe(true);
          for (const [at, digest] of states.entries()) {
            if (digest === undefined) continue;
            byId.get(`m${at + 1}`)?.take({ type: "digest", index: INDEX, digest });
          }
          return { index: INDEX };
        },
        transferLeadership: async () => {
          handovers++;
        },
      },
      random: { next: () => 0.5, bytes: (count) => new Uint8Array(count) },
      ask: async (peer, method, params) => {
        const handler = byId.get(peer.nodeId)?.handlers[method];
        if (!handler) throw new ClusterError("not-implemented", "the first release");
        // The handler belongs to the requested method.
        return await handler(params, connection);
      },
      onDiffers: () => rebuilt.push(nodeId),
      log: createLogger("silent"),
    });
    byId.set(nodeId, check);
    checks.push(check);
  }
  return { compare: () => byId.get(LEADER)?.compare(), rebuilt, handovers: () => handovers };
}

type Case = { what: string; states: (string | undefined)[]; wrong: string[] };
test.each<Case>([
  { what: "equal states", states: ["a", "a", "a"], wrong: [] },
  { what: "a follower that differs", states: ["a", "a", "b"], wrong: ["m3"] },
  { what: "a leader that differs", states: ["b", "a", "a"], wrong: [LEADER] },
  { what: "no majority: the leader's counts", states: ["a", "b"], wrong: ["m2"] },
  { what: "a manager of the first release", states: ["a", undefined, "b"], wrong: ["m3"] },
])("$what: $wrong is rebuilt", async ({ states, wrong }) => {
  const managers = group(states);
  const result = await managers.compare();
  expect(result?.differing).toEqual(wrong);
  expect(managers.rebuilt).toEqual(wrong);
  expect(managers.handovers()).toBe(wrong.includes(LEADER) ? 1 : 0);
});

test("only the leader can trigger a rebuild", async () => {
  const managers = group(["a", "b"]);
  const other = { peer: { nodeId: "m9", address: "" } } as unknown as RpcConnection;
  await managers.compare();
  const told = checks[1]?.handlers["state-differs"]?.({ index: INDEX, digest: "a" }, other);
  expect(await told?.catch((error: unknown) => error)).toMatchObject({ code: "forbidden" });
});
