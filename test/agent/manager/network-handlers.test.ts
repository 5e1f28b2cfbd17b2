import { expect, test } from "bun:test";
import type { Callers } from "../../../agent/manager/callers.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { networkHandlers } from "../../../agent/manager/network-handlers.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import {
  applyOrThrow,
  clusterDraft,
  create,
  networkDraft,
  nodeDraft,
} from "../../core/store/objects.ts";
import { seededRandom } from "../../fixtures/random.ts";

test("an attach response includes the network ID, because the node may have an older network with that name", async () => {
  const rows = createMemoryRows();
  const place = { subnet: "10.9.0.0/24", gateway: "10.9.0.1" };
  const network = create("network", networkDraft("net", { Attachable: true }, place));
  applyOrThrow(
    rows,
    create("cluster", clusterDraft()),
    create("node", nodeDraft("n1", 1)),
    network,
  );
  const manager = {
    read: async (read: (view: ClusterView) => unknown) => read(rows),
    propose: async (actions: StoreAction[]) => applyOrThrow(rows, ...actions),
  } as unknown as Manager;
  const callers = {
    requireLeader: () => {},
    node: async () => rows.node("n1"),
  } as unknown as Callers;
  const random = seededRandom(1);
  const handlers = networkHandlers({ manager, callers, netDoctor: undefined, random });
  const connection = {} as RpcConnection;
  const { id } = rows.networkByName("net") ?? { id: "none" };
  const given = await handlers.attach?.({ network: "net", name: "c1", aliases: [] }, connection);
  expect(given).toMatchObject({ networkName: "net", networkId: id, gateway: "10.9.0.1" });
  const names = { id: given?.id ?? "", name: "c2", hostnames: ["h"], isStopped: true };
  const report = async () => handlers["attachment-names"]?.({ attachments: [names] }, connection);
  expect(await report().catch(String)).toContain("needs feature level 3");
  const clusterId = rows.cluster()?.id ?? "";
  applyOrThrow(rows, { type: "update", table: "cluster", id: clusterId, set: { level: 3 } });
  await report();
  expect(rows.attachment(names.id)).toMatchObject(names);
  const stranger = { ...callers, node: async () => ({ id: "n2" }) } as unknown as Callers;
  const other = networkHandlers({ manager, callers: stranger, netDoctor: undefined, random });
  await other["attachment-names"]?.({ attachments: [{ ...names, name: "c3" }] }, connection);
  expect(rows.attachment(names.id)?.name).toBe("c2");
  const found = await handlers["find-network"]?.({ ref: "net" }, connection);
  expect(found?.network?.id).toBe(id);
  expect(await handlers["find-network"]?.({ ref: "none" }, connection)).toEqual({});
});
