import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { type SharedUpdate, unnamedId } from "../../../core/dispatcher/assignment.ts";
import { encodeUnnamed, type UnnamedEndpoint } from "../../../core/dispatcher/unnamed-endpoints.ts";
import { formatIpv4 } from "../../../core/ipv4.ts";
import { packUpdate, unpackUpdate } from "../../../core/leader/worker-update.ts";
import { formatAddress6 } from "../../../core/store/cidr6.ts";
import { seededRandom } from "../../fixtures/random.ts";

const PEERS = new Map([1, 255, 256, 65_535].map((index) => [index, `node${index}`]));
const updateOf = (...content: Parameters<typeof encodeUnnamed>): SharedUpdate => {
  return { from: "1.a", to: "2.b", put: [], removed: [], unnamed: encodeUnnamed(...content) };
};

const address = fc.record(
  {
    networkId: fc.constantFrom("net1", "net2"),
    address: fc.integer({ min: 0, max: 2 ** 32 - 1 }).map(formatIpv4),
    address6: fc.bigInt(0n, 2n ** 128n - 1n).map(formatAddress6),
  },
  { requiredKeys: ["networkId", "address"], noNullPrototype: true },
);
const endpoint: fc.Arbitrary<UnnamedEndpoint> = fc.record({
  serviceId: fc.constantFrom("s1", "s2"),
  node: fc.constantFrom(...PEERS.keys(), "not-a-peer"),
  addresses: fc.array(address, { minLength: 1, maxLength: 3 }),
  state: fc.constantFrom("not-ready", "ready", "awaiting-ports", "out-of-slot"),
});
const idOf = ({ addresses }: Pick<UnnamedEndpoint, "addresses">) =>
  addresses.map(unnamedId)[0] ?? "";

test("any endpoints and removals survive the encoding", async () => {
  const endpoints = fc.uniqueArray(endpoint, { selector: idOf, maxLength: 40, size: "max" });
  await fc.assert(
    fc.property(endpoints, fc.array(address), (put, removed) => {
      const update = unpackUpdate(packUpdate(updateOf(put, removed)), PEERS)?.update;
      const expected = put.map(({ serviceId, node, addresses, state }) => ({
        taskId: idOf({ addresses }),
        serviceId,
        name: "",
        nodeId: typeof node === "string" ? node : `node${node}`,
        addresses,
        isReady: state === "ready",
        ...(state === "awaiting-ports" ? { isAwaitingPorts: true } : {}),
        ...(state === "out-of-slot" ? { isOutOfSlot: true } : {}),
        isUnnamed: true,
      }));
      expect(new Map<string, unknown>(update?.put.map(({ key, body }) => [key, body]))).toEqual(
        new Map(expected.map((body) => [`endpoint/${body.taskId}`, body])),
      );
      const keys = removed.map((first) => `endpoint/${unnamedId(first)}`);
      expect(update?.removed.toSorted()).toEqual(keys.toSorted());
    }),
  );
});

test("tasks with two addresses on 1,000 random nodes take at most 1.5 bytes each", () => {
  const COUNT = 10_000;
  const random = seededRandom(1);
  const put = Array.from({ length: COUNT }, (_, at): UnnamedEndpoint => {
    const addresses = [1, 2].map((n) => ({
      networkId: `net${n}`,
      address: formatIpv4(0x0a000000 + n * 0x10000 + at),
    }));
    const node = 1 + Math.floor(random.next() * 1_000);
    return { serviceId: "s1", node, addresses, state: "ready" };
  });
  expect(packUpdate(updateOf(put, [])).length).toBeLessThan(1.5 * COUNT);
});

test("an update with an unknown peer or a damaged column cannot be decoded", () => {
  const addresses = [{ networkId: "net1", address: "10.0.0.2" }];
  const unnamed = encodeUnnamed([{ serviceId: "s1", node: 1, addresses, state: "ready" }], []);
  const decode = (change: Partial<typeof unnamed>, peers = PEERS) =>
    unpackUpdate(packUpdate({ ...updateOf([], []), unnamed: { ...unnamed, ...change } }), peers);
  expect(decode({})).toBeDefined();
  expect(decode({}, new Map())).toBeUndefined();
  expect(decode({ first: new Uint32Array() })).toBeUndefined();
  expect(decode({ states: Uint32Array.of(4) })).toBeUndefined();
  expect(
    decode({ groups: unnamed.groups.map((one) => ({ ...one, count: 1e12 })) }),
  ).toBeUndefined();
});
