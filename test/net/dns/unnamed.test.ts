import { describe, expect, test } from "bun:test";
import type { EndpointEntry, ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import { answerQuestion } from "../../../net/dns/answer.ts";
import { allowedResolvers, dnsClientAt } from "../../../net/dns/forwarding.ts";
import { CACHED_TASKS_MAX, createNameCache, REQUESTS_MAX } from "../../../net/dns/name-cache.ts";
import { answerFrom, type FoundTask, lookupFor } from "../../../net/dns/unnamed.ts";
import { changeTable } from "../../../net/endpoints/name-change.ts";
import { changeNames } from "../../../net/endpoints/name-table.ts";
import { nameTable } from "../endpoints/build-name-table.ts";
import { LAB_TASKS, labEndpoint, labService, labTable, networkId } from "../mesh/lab-state.ts";
import { unnamed } from "../mesh/unnamed.ts";

const ON_A = "10.101.0.11";
const ON_B = "10.102.0.11";
const ADDRESS = "10.101.0.77";
const POINTER = "77.0.101.10.in-addr.arpa";
const NAME = `web.7.${"a".repeat(25)}`;
const FOUND: FoundTask = { serviceId: "service-web", name: NAME, address: ADDRESS };
const ENTRY = unnamed(labEndpoint({ name: "", service: "web", node: 2, legs: { netA: ADDRESS } }));
const KEY = `endpoint/${ENTRY.taskId}`;

/** Returns a node on which the large service web has one task, with a clock and managers that the test controls. */
function aNode(service: Partial<ServiceEntry> = {}) {
  const table = labTable(
    1,
    LAB_TASKS.filter((task) => task.service !== "web"),
  );
  table.services.set("service/service-web", { ...labService("web"), subset: 64, ...service });
  table.endpoints.set(KEY, ENTRY);
  const names = nameTable(table);
  const state = { nowMs: 0, isConnected: true };
  const find = async () => (state.isConnected ? [FOUND] : undefined);
  const lookUp = createNameCache(names, find, () => state.nowMs);
  const lookupOf = (name: string, client = ON_A) =>
    lookupFor({ name, type: "A" }, names, dnsClientAt(names, client, "", undefined));
  return {
    names,
    lookupOf,
    disconnect: () => Object.assign(state, { nowMs: 86_400_000, isConnected: false }),
    set: (body: EndpointEntry | undefined) => {
      const put = body ? [{ key: KEY, kind: "endpoint" as const, body }] : [];
      const change = { isComplete: false, put, removed: body ? [] : [KEY] };
      changeNames(names, changeTable(table, change).names);
    },
    resolve: async (name: string, type = "A") => {
      const lookup = lookupOf(name);
      const reply =
        lookup && answerFrom({ name, type }, names, lookup, await lookUp(lookup.query), () => 0);
      return reply?.records.map(({ data }) => data);
    },
  };
}

describe("the managers are asked", () => {
  const { lookupOf } = aNode({
    isStateful: true,
    aliases: [{ networkId: networkId("netA"), names: ["front"] }],
    hostnames: ["fixed", "n*.shop.test"],
  });

  test.each([
    [NAME, { name: NAME }],
    [`${NAME}.netA.`, { name: NAME }],
    ["web-7", { name: "web-7" }],
    ["front-7", { name: "web-7" }],
    ["0123456789ab", { name: "0123456789ab" }],
    ["FIXED", { name: "fixed" }],
    ["n7.shop.test", { name: "n7.shop.test" }],
    [POINTER, { address: ADDRESS }],
  ])("for %s, by clients on the service's network only", (name, query) => {
    expect(lookupOf(name)?.query).toEqual(query);
    expect(lookupOf(name, ON_B)).toBeUndefined();
  });

  test.each([
    "",
    "printer",
    "web.example.test",
    "n7.a.shop.test",
    "far-7",
    "78.0.101.10.in-addr.arpa",
    "1.2.0.192.in-addr.arpa",
  ])("never for '%s'", (name) => {
    expect(lookupOf(name)).toBeUndefined();
  });

  test("only for single labels if the whole hostname is a template", () => {
    const node = aNode({ hostnames: ["*"] });
    expect(node.lookupOf("h1")?.kind).toBe("hostname");
    expect([node.lookupOf("example.test"), node.lookupOf("")]).toEqual([undefined, undefined]);
  });
});

describe("an unnamed task", () => {
  test("is listed in tasks.<service>, and does not own the root name", () => {
    const { names } = aNode();
    const ask = (name: string) => answerQuestion({ name, type: "A" }, names, ON_A, () => 0);
    expect(ask("tasks.web")).toMatchObject({ records: [{ data: ADDRESS }] });
    expect(ask("")).toEqual({ type: "forward" });
  });

  test("resolves by the same readiness rules as a named task", async () => {
    const node = aNode({ isStateful: true });
    const all = () =>
      Promise.all([NAME, "web-7", "0123456789ab"].map((name) => node.resolve(name)));
    expect(await all()).toEqual([[ADDRESS], [ADDRESS], [ADDRESS]]);
    expect(await node.resolve(POINTER, "PTR")).toEqual([`${NAME}.neta`]);
    node.set({ ...ENTRY, isReady: false });
    expect(await all()).toEqual([[ADDRESS], [ADDRESS], undefined]);
    node.set({ ...ENTRY, isReady: false, isOutOfSlot: true });
    expect(await all()).toEqual([[ADDRESS], undefined, undefined]);
    node.set(undefined);
    expect(await all()).toEqual([undefined, undefined, undefined]);
  });

  test.each([
    ["was removed first", [undefined, ENTRY]],
    ["was replaced in one update", [{ ...ENTRY, isOutOfSlot: true as const }, ENTRY]],
    ["has another service", [{ ...ENTRY, serviceId: "service-far" }]],
  ])("resolves from the cache while disconnected, unless its endpoint %s", async (_, steps) => {
    const node = aNode();
    await node.resolve(NAME);
    node.disconnect();
    node.set({ ...ENTRY, isReady: false });
    expect(await node.resolve(NAME)).toEqual([ADDRESS]);
    for (const step of steps) node.set(step);
    expect(await node.resolve(NAME)).toBeUndefined();
  });

  test("can use a DNS server on its own loopback address", () => {
    const { names } = aNode();
    const body = { addresses: [ADDRESS], nameservers: ["127.0.0.1"], container: NAME };
    changeNames(names, { put: [{ key: "task/a", kind: "resolver", body }], removed: [] });
    expect(allowedResolvers(names, dnsClientAt(names, ADDRESS, "", undefined))).toEqual([
      { address: "127.0.0.1", port: 53, container: NAME },
    ]);
  });
});

describe("the cache", () => {
  function aCache(respond: (name: string) => Promise<FoundTask[] | undefined>) {
    const state = { nowMs: 0, requestCount: 0 };
    const cache = createNameCache(
      { version: 1 },
      (query) => {
        state.requestCount += 1;
        return respond("name" in query ? query.name : "");
      },
      () => state.nowMs,
    );
    return { state, get: (name: string) => cache({ name }) };
  }

  test("shares requests, and repeats them sooner for missing names", async () => {
    const { state, get } = aCache(async (name) => (name === "known" ? [FOUND] : []));
    const countAt = async (nowMs: number) => {
      state.nowMs = nowMs;
      await Promise.all(["known", "known", "missing", "missing"].map(get));
      return state.requestCount;
    };
    expect([await countAt(0), await countAt(900), await countAt(1_100)]).toEqual([2, 2, 3]);
    expect(await countAt(3_100)).toBe(5);
  });

  test("evicts the oldest names, but not for missing names", async () => {
    let isConnected = true;
    const { state, get } = aCache(async (name) => {
      if (!isConnected) return undefined;
      return name.startsWith("missing") ? [] : Array.from({ length: 64 }, () => FOUND);
    });
    for (let count = 0; count <= CACHED_TASKS_MAX / 64; count += 1) await get(`known${count}`);
    for (let count = 0; count < 2_000; count += 1) await get(`missing${count}`);
    isConnected = false;
    expect((await get("missing0")).isCurrent).toBe(false);
    state.nowMs = 60_000;
    expect((await get("known0")).tasks).toHaveLength(0);
    expect((await get("known1")).tasks).toHaveLength(64);
  });

  test("bounds the requests to a manager that hangs, and then stops waiting for a while", async () => {
    const { state, get } = aCache(() => new Promise(() => {}));
    const results = await Promise.all(
      Array.from({ length: 1_000 }, (_, place) => get(`n${place}`)),
    );
    expect(results.some(({ isCurrent }) => isCurrent)).toBe(false);
    await get("another");
    expect(state.requestCount).toBe(REQUESTS_MAX);
    state.nowMs = 5_000;
    await get("another");
    expect(state.requestCount).toBe(REQUESTS_MAX + 1);
  });
});
