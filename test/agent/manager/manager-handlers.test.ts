/** Tests authorization on a manager whose local state lags. */
import { expect, test } from "bun:test";
import { createLogger } from "../../../agent/platform/host/logger.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { managerRpc } from "../../../agent/manager/manager-handlers.ts";
import type { Vault } from "../../../agent/platform/sealing/vault.ts";
import { chooseMeshIdentities } from "../../../core/allocator/node-index.ts";
import { ClusterError } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import {
  NODE_LEFT_MESSAGE,
  type NodeObject,
  type NodeRole,
  type PresentedCertificate,
} from "../../../core/objects/node.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { apply } from "../../../core/store/apply.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { createRootCa } from "../../../net/pki/issue.ts";
import { makeJoinToken } from "../../../net/pki/join-token.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { applyOrThrow, clusterDraft, create } from "../../core/store/objects.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { failureOf } from "../../net/rpc/identities.ts";

const viewOf = (nodes: Partial<NodeObject>[]) =>
  ({
    node: (id: string) => nodes.find((node) => node.id === id),
    cluster: () => ({ rootCa: { certificatePem: "root" } }),
  }) as unknown as ClusterView;

/** Returns the handlers of a leader whose local state is `local` and whose linearizable state is `all`. */
function leaderOver(local: Partial<NodeObject>[], all: Partial<NodeObject>[]) {
  const manager = {
    status: () => ({ isLeader: true, members: [] }),
    readLocal: (read: (view: ClusterView) => unknown) => read(viewOf(local)),
    read: (read: (view: ClusterView) => unknown) => Promise.resolve(read(viewOf(all))),
    proposeAsLeader: () => Promise.resolve(7),
    freshStatus: () => Promise.resolve("fresh"),
  } as unknown as Manager;
  const log = createLogger("silent");
  // Only the vault's key list is used here.
  const vault = { keys: () => [{ id: "k1", createdAtMs: 1, key: "a2V5" }] } as unknown as Vault;
  const random = seededRandom(1);
  const sign = (_cluster: Cluster, { role }: { role: NodeRole }) => Promise.resolve(`a ${role}'s`);
  const { handlers } = managerRpc({ manager, nodeId: "m1", log, random, vault, sign });
  const connection = { peer: { nodeId: "m2", address: "" } } as unknown as RpcConnection;
  const expired = (certificate: PresentedCertificate) =>
    ({ peer: { expiredNodeId: "m2", certificate, address: "" } }) as unknown as RpcConnection;
  return {
    renew: () => handlers["renew-certificate"]?.({ csrPem: "" }, connection),
    renewExpired: (certificate: PresentedCertificate) =>
      handlers["renew-certificate"]?.({ csrPem: "" }, expired(certificate)),
    propose: () => handlers.propose?.({ data: new Uint8Array() }, connection),
    status: () => handlers["cluster-status"]?.({}, connection),
    dataKeys: () => handlers["data-keys"]?.({}, connection),
  };
}

const refusalOf = (answer: Promise<unknown> | undefined) => failureOf(Promise.resolve(answer));

const node = (role: NodeRole) =>
  ({
    id: "m2",
    role,
    spec: { Labels: {}, Role: role, Availability: "active" },
    status: { state: "ready", message: "", addr: "" },
  }) satisfies Partial<NodeObject>;
const worker = node("worker");
const manager = node("manager");

test("a node that has just joined is accepted before its join is applied locally", async () => {
  const status: unknown = await leaderOver([], [manager]).status();
  expect(status).toEqual({ status: "fresh" });
});

test("a linearizable status is refused by a leader that turns out to be deposed", async () => {
  let isLeader = true;
  const deposed = {
    status: () => ({ isLeader, members: [] }),
    readLocal: (read: (view: ClusterView) => unknown) => read(viewOf([manager])),
    read: () => {
      isLeader = false;
      return Promise.resolve();
    },
    freshStatus: () => Promise.resolve({ isLeader }),
  } as unknown as Manager;
  const options = { nodeId: "m1", log: createLogger("silent"), random: seededRandom(1) };
  const status = managerRpc({ ...options, manager: deposed }).handlers["cluster-status"];
  const connection = { peer: { nodeId: "m2", address: "" } } as unknown as RpcConnection;
  expect((await status?.({}, connection))?.status.isLeader).toBe(true);
  expect((await refusalOf(status?.({ isLinearizable: true }, connection))).code).toBe("not-leader");
});

test("a node that has just been promoted is accepted before the promotion is applied locally", async () => {
  expect(await leaderOver([worker], [manager]).propose()).toEqual({ index: 7 });
});

test("a removed node is rejected, and a worker may not propose", async () => {
  expect((await refusalOf(leaderOver([], []).status())).message).toContain(
    "is not part of this cluster any more",
  );
  expect((await refusalOf(leaderOver([worker], [worker]).propose())).message).toContain(
    "only managers can change the cluster state",
  );
});

test("data keys are given only to current managers", async () => {
  const keys: unknown = await leaderOver([], [manager]).dataKeys();
  expect(keys).toEqual({ keys: [{ id: "k1", createdAtMs: 1, key: "a2V5" }] });
  const leaving: Partial<NodeObject> = { ...manager, spec: worker.spec };
  expect((await refusalOf(leaderOver([leaving], [leaving]).dataKeys())).message).toContain(
    "is not a manager",
  );
  expect((await refusalOf(leaderOver([], []).dataKeys())).message).toContain(
    "is not part of this cluster any more",
  );
});

const certified = (certificate?: PresentedCertificate): Partial<NodeObject> =>
  certificate ? { ...manager, certificate } : manager;
const DAY_MS = 86_400_000;
const last = { key: "k2", atMs: 60 * DAY_MS };

test.each([
  ["the last one that its node has shown", certified(last), last],
  ["one that its node had no time to show", certified(last), { key: "k3", atMs: 90 * DAY_MS }],
  ["one of a node that has shown none yet", certified(), { key: "k1", atMs: 0 }],
])("an expired certificate is renewed when it is %s", async (_, node, shown) => {
  const renewed: unknown = await leaderOver([], [node]).renewExpired(shown);
  expect(renewed).toMatchObject({ role: "manager", certificatePem: "a manager's" });
});

test("an expired certificate from an old disk copy is not renewed", async () => {
  const leader = leaderOver([], [certified(last)]);
  const failure = await refusalOf(leader.renewExpired({ key: "k1", atMs: 0 }));
  expect(failure.code).toBe("forbidden");
  expect(failure.message).toContain("host was probably restored from an old copy of its disk");
});

test("a node that has left is rejected, whichever certificate it presents", async () => {
  const status = { state: "down", message: NODE_LEFT_MESSAGE, addr: "" } as const;
  const leader = leaderOver([{ ...manager, status }], [{ ...manager, status }]);
  for (const refused of [leader.renew(), leader.renewExpired(last), leader.status()]) {
    expect((await refusalOf(refused)).message).toContain("is not part of this cluster any more");
  }
});

test("hosts that join concurrently at two managers get distinct indexes", async () => {
  const rows = createMemoryRows();
  const tokens = await makeTokens();
  applyOrThrow(rows, create("cluster", clusterDraft(tokens)));
  const random = seededRandom(3);
  let index = 10;
  const moment = () => Bun.sleep(random.next() * 3);
  const managerOf = () =>
    ({
      status: () => ({ isLeader: true, members: [] }),
      read: async (read: (view: ClusterView) => unknown) => {
        await moment();
        return read(rows);
      },
      state: {
        request: async ({ count }: { count: number }) => {
          await moment();
          return { type: "places", places: chooseMeshIdentities(rows, count) };
        },
      },
      propose: async (actions: StoreAction[]) => {
        await moment();
        const proposal = { id: newId(random), atMs: 1, mode: "all", actions } as const;
        const { outcome } = apply(rows, proposal, ++index);
        if (outcome.type === "refused") throw new ClusterError(outcome.code, outcome.message);
      },
    }) as unknown as Manager;
  const log = createLogger("silent");
  const sign = () => Promise.resolve("certificate");
  const servers = ["m1", "m2"].map((nodeId) =>
    managerRpc({ manager: managerOf(), nodeId, log, random, sign }),
  );
  const join = async (at: number) => {
    const connection = { peer: { address: `192.0.2.${at}` }, level: 1 } as unknown as RpcConnection;
    const params = {
      csrPem: "",
      hostname: `h${at}`,
      dataPathAddr: "",
      availability: "active",
    } as const;
    const token = tokens.joinTokens.worker;
    return servers[at % 2]?.handlers["issue-certificate"]?.({ ...params, token }, connection);
  };
  const joined = await Promise.all(Array.from({ length: 64 }, (_, at) => join(at)));
  expect(new Set(joined.map((answer) => answer?.nodeId)).size).toBe(64);
  expect(new Set(rows.nodes().map((node) => node.index)).size).toBe(64);
});

async function makeTokens() {
  const rootCa = await createRootCa();
  const random = seededRandom(4);
  const token = () => makeJoinToken(rootCa.certificatePem, random);
  return { rootCa, joinTokens: { worker: token(), manager: token() } };
}
