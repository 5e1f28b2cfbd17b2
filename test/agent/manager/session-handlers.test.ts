/** Tests the leader's session responses over recording connections. */
import { expect, test } from "bun:test";
import { createLogger } from "../../../agent/platform/host/logger.ts";
import type { Callers } from "../../../agent/manager/callers.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { createNodeSessions } from "../../../agent/manager/session-handlers.ts";
import type { NodeSettings } from "../../../core/dispatcher/assignment.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { seededRandom } from "../../fixtures/random.ts";

const ONE = { nodeId: "m1", addr: "a:1" };
const TWO = { nodeId: "m2", addr: "a:2" };

/** Starts a leader with this heartbeat period and opens a session with it. */
async function open(
  mayBeQuiet: boolean,
  heartbeatPeriodMs: number,
  address = "",
  from?: string,
  advertiseAddr = "",
) {
  const told = { managers: [ONE] };
  const ticks: number[] = [];
  let stored: NodeDescription | undefined;
  const sessions = createNodeSessions({
    manager: {
      state: {
        request: async ({ type, description }: { type: string; description: NodeDescription }) => {
          if (type === "find-endpoints") return { type: "endpoints", endpoints: [] };
          stored = description;
          return { type: "session", heartbeatPeriodMs };
        },
        notify: () => undefined,
      },
      readLocal: () => 2,
    } as unknown as Manager,
    callers: {
      requireLeader: () => undefined,
      idOf: () => "n1",
      node: async () => ({ id: "n1" }),
    } as unknown as Callers,
    namedManagers: () => told,
    vault: undefined,
    random: seededRandom(1),
    log: createLogger("silent"),
  });
  const connection = {
    peer: { nodeId: "n1", address },
    level: 2,
    setTick: (ms: number) => void ticks.push(ms),
    note: () => true,
    onClose: () => undefined,
  } as unknown as RpcConnection;
  const answer = await sessions.handlers["session-open"]?.(
    {
      description: {
        behind: "its own word",
        isLetThrough: true,
        hasNoiseTunnel: true,
      } as NodeDescription,
      dataPathAddr: "",
      ...(from === undefined ? {} : { dialsFrom: from }),
      advertiseAddr,
      ...(mayBeQuiet ? { mayBeQuiet } : {}),
    },
    connection,
  );
  const sessionId = answer?.sessionId ?? "";
  const beat = async () =>
    (await sessions.handlers.heartbeat?.({ sessionId }, connection))?.managers;
  return { answer, beat, told, ticks, stored, sessions, connection };
}

test("a node that advertises its NAT address counts as port-forwarded", async () => {
  const letThrough = async (advertiseAddr: string) =>
    (await open(true, 1_000, "192.0.2.9", "10.0.0.1", advertiseAddr)).stored?.isLetThrough;
  expect(await letThrough("192.0.2.9:2377")).toBe(true);
  expect(await letThrough("10.0.0.1:2377")).toBeUndefined();
});

test("the node's feature level, not its description, decides whether it supports Noise", async () => {
  const { stored } = await open(true, 1_000, "192.0.2.9", "10.0.0.1");
  expect(stored).toEqual({ behind: "192.0.2.9" } as NodeDescription);
});

test("a node is behind NAT if its source address differs from its local address", async () => {
  const behind = async (address: string, from?: string) =>
    (await open(true, 1_000, address, from)).stored?.behind;
  expect(await behind("192.0.2.9", "10.0.0.1")).toBe("192.0.2.9");
  expect(await behind("10.0.0.1", "10.0.0.1")).toBe("");
  // An older node does not send its local address.
  expect(await behind("192.0.2.9")).toBeUndefined();
});

test("a quiet session gets the manager list only when it changes, and slower keepalives", async () => {
  const { answer, beat, told, ticks } = await open(true, 30_000);
  expect(answer).toMatchObject({ isQuiet: true, managers: [ONE] });
  expect(ticks).toEqual([60_000]);
  expect(await beat()).toEqual([]);
  told.managers = [ONE, TWO];
  expect([await beat(), await beat()]).toEqual([[ONE, TWO], []]);
});

test("an older node gets the manager list with every heartbeat, and keepalives every second", async () => {
  const { answer, beat, ticks } = await open(false, 30_000);
  expect(answer).not.toHaveProperty("isQuiet");
  expect(ticks).toEqual([]);
  expect([await beat(), await beat()]).toEqual([[ONE], [ONE]]);
});

test.each([
  [2, 1_000],
  [3, 8_000],
])("in a very large cluster, a node of level %d gets keepalives every %d ms", async (level, ms) => {
  const { answer, ticks, sessions, connection } = await open(true, 4_000);
  Object.assign(connection, { level });
  const body = { heartbeatPeriodMs: 4_000, isHeartbeatScaled: true } as NodeSettings;
  const put = [{ key: "settings/n1", kind: "settings" as const, body }];
  const message = { type: "incremental" as const, generation: 2, put, removed: [] };
  sessions.onStateOutput({
    type: "dispatched",
    shared: [],
    plain: [{ sessionId: answer?.sessionId ?? "", message }],
    packed: { sessionIds: [], lengths: [], bytes: new Uint8Array() },
  });
  expect(ticks.at(-1)).toBe(ms);
});

test("only a node with a session may look up tasks", async () => {
  const { answer, sessions, connection } = await open(true, 1_000);
  const find = async () => sessions.handlers["find-endpoints"]?.({ name: "web-1" }, connection);
  expect(await find()).toEqual({ endpoints: [] });
  sessions.onStateOutput({ type: "session-end", sessionId: answer?.sessionId ?? "", reason: "" });
  expect(await find().catch((error: unknown) => error)).toMatchObject({ code: "forbidden" });
});
