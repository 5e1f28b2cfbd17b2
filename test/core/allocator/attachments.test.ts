import { expect, test } from "bun:test";
import {
  ATTACHMENTS_PER_NODE_MAX,
  findForWorker,
  planAttachment,
  planDetachment,
} from "../../../core/allocator/attachments.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { seededRandom } from "../../fixtures/random.ts";
import {
  applyNext,
  applyOrThrow,
  clusterDraft,
  create,
  networkDraft,
  nodeDraft,
} from "../store/objects.ts";

function withNetwork(subnet: string, Attachable = true) {
  const rows = createMemoryRows();
  const gateway = subnet.replace(/\d+\/\d+$/, "1");
  applyOrThrow(
    rows,
    create("cluster", clusterDraft()),
    create("node", nodeDraft("n1", 1)),
    create("network", networkDraft("net", { Attachable }, { subnet, gateway })),
  );
  const random = seededRandom(1);
  const attach = (name: string) => {
    const request = { nodeId: "n1", network: "net", name, aliases: [] };
    const { object } = planAttachment(rows, request, random);
    applyOrThrow(rows, create("attachment", object));
    return object;
  };
  return { rows, attach };
}

test("containers on a local-driver network get no address and share one attachment per node", () => {
  const { rows } = withNetwork("10.9.0.0/29");
  applyOrThrow(
    rows,
    create("node", nodeDraft("n2", 2)),
    create("network", networkDraft("mv", { Driver: "macvlan", Attachable: true })),
  );
  const random = seededRandom(1);
  const ids = ["n1", "n1", "n2"].map((nodeId) => {
    const request = { nodeId, network: "mv", name: "c", aliases: [] };
    const { object, isNew } = planAttachment(rows, request, random);
    expect(object.address).toBe("");
    if (isNew) applyOrThrow(rows, create("attachment", object));
    return object.id;
  });
  expect(ids[0]).toBe(ids[1] ?? "");
  expect(
    rows
      .attachments()
      .map(({ nodeId }) => nodeId)
      .sort(),
  ).toEqual(["n1", "n2"]);
});

test("each container gets its own address until the subnet is full", () => {
  const { attach } = withNetwork("10.9.0.0/29");
  const addresses = Array.from({ length: 5 }, (_, i) => attach(`c${i}`).address);
  expect(new Set(addresses).size).toBe(5);
  expect(addresses).not.toContain("10.9.0.1");
  expect(() => attach("c6")).toThrow("could not find an available IP");
});

test("a requested address is granted unless it is taken or unusable", () => {
  const { rows } = withNetwork("10.9.0.0/24");
  const ask = (address: string) =>
    planAttachment(
      rows,
      { nodeId: "n1", network: "net", name: "c", aliases: [], address },
      seededRandom(1),
    ).object;
  const given = ask("10.9.0.77");
  expect(given.address).toBe("10.9.0.77");
  applyOrThrow(rows, create("attachment", given));
  expect(() => ask("10.9.0.77")).toThrow("Address already in use: 10.9.0.77");
  expect(() => ask("10.9.0.1")).toThrow("it is the gateway address");
  expect(() => ask("10.9.0.255")).toThrow("it is not a usable address in 10.9.0.0/24");
  expect(() => ask("nonsense")).toThrow("it is not a usable address in 10.9.0.0/24");
});

test("a network that is unknown, or not attachable, is refused", () => {
  const { rows, attach } = withNetwork("10.9.0.0/24", false);
  expect(() => attach("c")).toThrow("not manually attachable");
  const request = { nodeId: "n1", network: "other", name: "c", aliases: [] };
  expect(() => planAttachment(rows, request, seededRandom(1))).toThrow("network other not found");
});

test("the number of attachments per node is limited", () => {
  const { attach } = withNetwork("10.9.0.0/16");
  for (let i = 0; i < ATTACHMENTS_PER_NODE_MAX; i++) attach(`c${i}`);
  expect(() => attach("more")).toThrow("already hold 1000 addresses");
});

test("an attachment blocks the removal of its network, and its address is not allocated twice", () => {
  const { rows, attach } = withNetwork("10.9.0.0/24");
  const held = attach("db");
  const refused = applyNext(rows, [{ type: "remove", table: "network", id: "net" }]).outcome;
  expect(refused).toMatchObject({ code: "in-use" });
  expect(JSON.stringify(refused)).toContain("in use by container db of node n1");
  const twice = applyNext(rows, [create("attachment", { ...held, id: "other" })]).outcome;
  expect(twice).toMatchObject({ type: "refused", code: "failed-precondition" });
});

test("the attachments of a removed node are released", () => {
  const { rows, attach } = withNetwork("10.9.0.0/24");
  attach("db");
  const input = { view: rows, nowMs: 0, random: seededRandom(1) };
  expect(planDetachment(input).actions).toEqual([]);
  applyOrThrow(rows, { type: "remove", table: "node", id: "n1" });
  applyOrThrow(rows, ...planDetachment(input).actions);
  expect(rows.attachments()).toEqual([]);
});

test("a node that cannot encrypt gets no address on an encrypted network, and the error says why", () => {
  const { rows } = withNetwork("10.9.0.0/29");
  const spec = { Attachable: true, Options: { encrypted: "" } };
  const block = { subnet: "10.8.0.0/29", gateway: "10.8.0.1" };
  applyOrThrow(rows, create("network", networkDraft("secret", spec, block)));
  const request = { nodeId: "n1", network: "secret", name: "c", aliases: [] };
  const says = (lack?: string) => {
    const encryption = { generations: [], keyIds: [], ...(lack === undefined ? {} : { lack }) };
    applyOrThrow(rows, { type: "update", table: "node", id: "n1", set: { encryption } });
  };
  const attach = () => planAttachment(rows, request, seededRandom(1)).object.address;
  says("kernel lacks ESP: load module esp4");
  expect(attach).toThrow(
    "Could not attach to network secret: it is encrypted, and this node cannot encrypt (kernel lacks ESP: load module esp4)",
  );
  says();
  expect(attach()).toBe("10.8.0.2");
});

test("a worker finds a network by ID, name or unique ID prefix", () => {
  const { rows } = withNetwork("10.9.0.0/29");
  const { id } = rows.networkByName("net") ?? { id: "" };
  for (const ref of [id, "net", id.slice(0, -1)]) expect(findForWorker(rows, ref)?.id).toBe(id);
  for (const ref of ["", "none"]) expect(findForWorker(rows, ref)).toBeUndefined();
});
