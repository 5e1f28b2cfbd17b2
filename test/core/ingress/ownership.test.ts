/** The allocator's decisions on routes, including those that bypass the API's check by racing. */
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { sharedItem } from "../../../core/dispatcher/assignments.ts";
import { routeName } from "../../../core/ingress/labels.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { coversHost } from "../../../core/objects/ingress.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import {
  aNetwork,
  aNode,
  anIngressNetwork,
  aService,
  aState,
  runningTasks,
  runToQuiet,
  START_MS,
  updateSpec,
} from "../../fixtures/cluster.ts";

/** Creates services without routes. The part of a name before `_` is the stack. */
function start(names: string[], networks: string[] = ["net"]) {
  const cluster = aState({
    nodes: [aNode({ id: "n1" })],
    networks: [anIngressNetwork(), aNetwork("net", { subnet: "10.0.1.0/24", gateway: "10.0.1.1" })],
    services: names.map((name) => aService(name, { replicas: 1, networks })),
  });
  let nowMs = START_MS;
  const settle = () => {
    nowMs = runToQuiet(cluster, { planners: PLANNERS, nowMs });
  };
  settle();
  const declare = (name: string, route?: string, stack = name.split("_")[0] ?? "") => {
    const [host, path] = route?.split("/") ?? [];
    const labels = host
      ? { "shoal.ingress.host": host, "shoal.ingress.path": `/${path ?? ""}` }
      : {};
    updateSpec(
      cluster,
      name,
      (spec) => ({ ...spec, Labels: { [STACK_LABEL]: stack, ...labels } }),
      nowMs,
    );
  };
  const held = (name: string) => {
    const item = sharedItem(cluster.view, `service/${name}`);
    return item?.kind === "service" ? (item.body.routes ?? []).map(routeName) : [];
  };
  const remove = (id: string) => cluster.apply([{ type: "remove", table: "service", id }], nowMs);
  return { view: cluster.view, settle, declare, held, remove };
}

test("of two concurrent claims the first wins, and the second follows once the first is removed", () => {
  const { view, settle, declare, held, remove } = start(["a_web", "b_web"]);
  declare("b_web", "x.example");
  declare("a_web", "x.example/api");
  settle();
  expect([held("b_web"), held("a_web")]).toEqual([["x.example"], []]);
  expect(view.service("a_web")?.routing?.problems?.[0]).toContain("belongs to another stack");
  remove("b_web");
  settle();
  expect(held("a_web")).toEqual(["x.example/api"]);
  expect(view.service("a_web")?.routing?.problems).toBeUndefined();
});

test("a stack keeps its hostname through updates and moves, although another stack waits", () => {
  const { settle, declare, held } = start(["a_web", "a_api", "b_web"]);
  declare("a_web", "x.example");
  settle();
  declare("b_web", "x.example");
  settle();
  declare("a_web", "x.example/v2");
  settle();
  expect(held("a_web")).toEqual(["x.example/v2"]);
  declare("a_web");
  declare("a_api", "x.example");
  settle();
  expect(["a_web", "a_api", "b_web"].map(held)).toEqual([[], ["x.example"], []]);
});

test("a service that changes its stack leaves the hostname behind", () => {
  const { settle, declare, held } = start(["a_api", "a_web"]);
  declare("a_api", "x.example/api");
  declare("a_web", "x.example");
  settle();
  declare("a_api", "x.example/api", "b");
  declare("a_web", "x.example");
  settle();
  expect([held("a_api"), held("a_web")]).toEqual([[], ["x.example"]]);
});

test("a route replaces only tasks that the proxies cannot reach", () => {
  for (const networks of [["net"], []]) {
    const { view, settle, declare } = start(["a_web"], networks);
    const [before] = runningTasks(view, "a_web");
    declare("a_web", "x.example");
    settle();
    const [after] = runningTasks(view, "a_web");
    expect(after?.networks?.map(({ networkId }) => networkId)).toEqual([networks[0] ?? "ingress"]);
    expect(after?.id === before?.id).toBe(networks.length > 0);
    declare("a_web");
    settle();
    expect(runningTasks(view, "a_web")[0]?.id).toBe(after?.id);
    expect(view.service("a_web")?.routing).toBeUndefined();
  }
});

test("two stacks never hold overlapping hostnames, and a holder never loses its route", async () => {
  const names = ["a_1", "a_2", "b_1", "c_1"];
  const route = fc.constantFrom("", "x.e.test", "x.e.test/p", "y.e.test", "*.e.test", "e.test");
  const step = fc.array(fc.tuple(fc.constantFrom(...names), route), { minLength: 1, maxLength: 3 });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 8 }), (steps) => {
      const { view, settle, declare, held } = start(names);
      const wanted = new Map<string, string>();
      for (const changes of steps) {
        const before = names.map(held);
        for (const [name, text] of changes) {
          declare(name, text);
          wanted.set(name, text);
        }
        settle();
        for (const [index, name] of names.entries()) {
          const kept = before[index]?.filter((text) => text === wanted.get(name)) ?? [];
          expect(held(name)).toEqual(expect.arrayContaining(kept));
        }
        const all = view
          .services()
          .flatMap(
            ({ id, routing }) => routing?.routes.map((one) => ({ ...one, stack: id[0] })) ?? [],
          );
        expect(new Set(all.map(routeName)).size).toBe(all.length);
        for (const a of all)
          for (const b of all) if (coversHost(a.host, b.host)) expect(a.stack).toBe(b.stack);
      }
    }),
    { numRuns: 150 },
  );
});
