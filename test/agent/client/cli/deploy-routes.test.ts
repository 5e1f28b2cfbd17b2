import { expect, test } from "bun:test";
import { ClusterError } from "../../../../core/errors.ts";
import type { PlanResponse } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import {
  removeWithRoutes,
  requireProxy,
  unenforcedProblem,
} from "../../../../agent/client/cli/deploy/deploy-routes.ts";
import type { ProxyInfo, RouteInfo } from "../../../../agent/specs/ingress.ts";

const ROUTE = {
  URL: "https://shop.test/admin",
  Service: "shop_web",
  Rules: ["basic-auth"],
} as RouteInfo;
const DRAINED: ProxyInfo = { NodeID: "n3", Hostname: "h3", State: "unavailable" };
const AWAY: ProxyInfo = { ...DRAINED, MayBeStale: true };
const changeOf = (Path: string): PlanResponse["Changes"] => [
  { Kind: "service", Name: "shop_web", Action: "update", Fields: [{ Path }] },
];
const PROTECTS = changeOf("Labels.shoal.ingress.admin.basic-auth");

test("a deployment fails if a node that is out of reach may lack its new protection", () => {
  const problem = (route: RouteInfo, proxy: ProxyInfo, changes: PlanResponse["Changes"]) =>
    unenforcedProblem({ Routes: [route], Proxies: [proxy] }, changes);
  expect(problem(ROUTE, AWAY, PROTECTS)).toContain("h3 may still serve https://shop.test/admin");
  expect(
    problem(ROUTE, AWAY, [{ Kind: "service", Name: "shop_web", Action: "create" }]),
  ).toBeString();
  expect(unenforcedProblem({ Routes: [ROUTE], Proxies: [AWAY] }, "any")).toBeString();
  const behind = { ...AWAY, State: "serving" } as const;
  expect(problem({ ...ROUTE, Rules: [] }, behind, PROTECTS)).toContain("h3 has not applied");
  expect(problem(ROUTE, DRAINED, PROTECTS)).toBeUndefined();
  expect(problem({ ...ROUTE, Rules: ["headers"] }, AWAY, PROTECTS)).toBeUndefined();
  expect(problem(ROUTE, AWAY, changeOf("TaskTemplate.ContainerSpec.Image"))).toBeString();
});

test("an unchanged deployment succeeds if the node had applied the protection before it went down", () => {
  const status = {
    Routes: [ROUTE],
    Proxies: [AWAY],
    ProtectedServices: ["shop_web"],
    IsProtectionConfirmed: true as const,
  };
  expect(unenforcedProblem(status, "any")).toBeUndefined();
  expect(unenforcedProblem(status, changeOf("TaskTemplate.ContainerSpec.Image"))).toBeUndefined();
  expect(unenforcedProblem(status, PROTECTS)).toContain("h3 may still serve");
});

test("a deployment of rules fails if only a proxy that is too old for them serves", async () => {
  const progress = { update: () => undefined, log: () => undefined, end: () => undefined };
  const Proxies: ProxyInfo[] = [{ NodeID: "n1", Hostname: "h1", State: "serving", IsTooOld: true }];
  const follow = (Rules: string[]) =>
    requireProxy(
      async () => ({
        Enabled: true,
        Routes: [{ ...ROUTE, Rules, Problems: [] }],
        Proxies,
        Problems: [],
      }),
      "shop",
      { progress, timeoutSeconds: 0 },
    ).catch(String);
  expect(await follow(["allow"])).toContain("no ingress proxy serves its routes");
  expect(await follow([])).toBeUndefined();
});

test("a deployment waits for a proxy that is behind, but not for a node that is down", async () => {
  const serving: ProxyInfo = { NodeID: "n1", Hostname: "h1", State: "serving" };
  const progress = { update: () => undefined, log: () => undefined, end: () => undefined };
  const follow = (...readings: ProxyInfo[]) =>
    requireProxy(
      async () => ({
        Enabled: true,
        Routes: [ROUTE],
        Proxies: [serving, readings.shift() ?? expect.unreachable()],
        Problems: [],
      }),
      "shop",
      { progress, timeoutSeconds: 60, changes: PROTECTS },
    ).catch(String);
  expect(await follow({ ...serving, MayBeStale: true }, serving)).toBeUndefined();
  expect(await follow(AWAY)).toContain("h3 may still serve");
});

test("a deployment fails if a node that is out of reach may still serve a protected route that it removes", async () => {
  const progress = { update: () => undefined, log: () => undefined, end: () => undefined };
  const removal = { Kind: "service", Name: "shop_admin", Action: "remove" } as const;
  const follow = (changes: PlanResponse["Changes"]) =>
    requireProxy(
      async (path) => ({
        Enabled: true,
        Routes: [],
        Proxies: path.includes("?") ? [] : [AWAY],
        Problems: [],
      }),
      "shop",
      { progress, timeoutSeconds: 60, changes },
    ).catch(String);
  expect(await follow([removal])).toBeUndefined();
  expect(await follow([{ ...removal, DropsProtection: true }])).toContain(
    "h3 may still serve the former protected routes of shop_admin",
  );
});

test.each([[[]], [[{ ...ROUTE, Rules: [] }]]])(
  "so does its retry, if the stack has had a protected route (%#)",
  async (Routes) => {
    const progress = { update: () => undefined, log: () => undefined, end: () => undefined };
    const Proxies = [AWAY, { ...DRAINED, State: "serving" as const }];
    const retry = (history: object) =>
      requireProxy(
        async (path) => ({
          Enabled: true,
          Routes,
          Proxies: path.includes("?") && Routes.length === 0 ? [] : Proxies,
          Problems: [],
          ...history,
        }),
        "shop",
        { progress, timeoutSeconds: 60, changes: "any" },
      ).catch(String);
    expect(await retry({})).toBeUndefined();
    expect(await retry({ ProtectedServices: ["shop_admin"] })).toContain("h3 may still serve");
  },
);

test.each<[string, object, ProxyInfo, string]>([
  ["a protected route", { Routes: [ROUTE] }, AWAY, "Error: The stack is removed, but h3 may"],
  ["a former one", { ProtectedServices: ["shop_web"] }, AWAY, "Error: The stack is removed"],
  ["an open route", { Routes: [{ ...ROUTE, Rules: [] }] }, AWAY, "warning: The stack is removed"],
  ["no route", {}, AWAY, "removed"],
  ["a drained node", { Routes: [ROUTE] }, DRAINED, "removed"],
])("a stack's removal beside a node that is down, with %s", async (_name, own, proxy, expected) => {
  const lines: string[] = [];
  const status = { Enabled: true, Routes: [], Proxies: [proxy], Problems: [] };
  await removeWithRoutes(async () => ({ ...status, ...(lines.length === 0 && own) }), "shop", {
    remove: async () => void lines.push("removed"),
    warn: (text) => lines.push(text),
  }).catch((error: Error) => lines.push(`Error: ${error.message}`));
  expect([lines[0], lines.at(-1)?.slice(0, expected.length)]).toEqual(["removed", expected]);
});

test("a stack is not removed while its routes cannot be read", async () => {
  const read = () => Promise.reject(new ClusterError("unavailable", "no leader"));
  const actions = { remove: async () => expect.unreachable(), warn: String };
  expect(await removeWithRoutes(read, "shop", actions).catch(String)).toContain("no leader");
});

test.each([403, 404, 501])(
  "a stack is removed if its agent answers %d for routes",
  async (status) => {
    const read = () => Promise.reject(new ClusterError("docker", "none", { details: { status } }));
    let isRemoved = false;
    await removeWithRoutes(read, "shop", {
      remove: async () => void (isRemoved = true),
      warn: String,
    });
    expect(isRemoved).toBe(true);
  },
);

test("a reading without proxies, as during an election, does not clear a removal", async () => {
  const progress = { update: () => undefined, log: () => undefined, end: () => undefined };
  const reader = () => {
    const readings = [[], [], [AWAY]];
    const status = { Enabled: true, Routes: [], ProtectedServices: ["shop_web"], Problems: [] };
    return async () => ({ ...status, Proxies: readings.shift() ?? [] });
  };
  const results = await Promise.all([
    requireProxy(reader(), "shop", { progress, timeoutSeconds: 60, changes: "any" }).catch(String),
    removeWithRoutes(reader(), "shop", { remove: async () => undefined, warn: String }).catch(
      String,
    ),
  ]);
  for (const result of results) expect(result).toContain("h3 may still serve");
});

test("a deployment fails if a task refuses connections on its route's port", async () => {
  const progress = { update: () => undefined, log: () => undefined, end: () => undefined };
  const status = {
    Enabled: true,
    Routes: [{ ...ROUTE, IsRefused: true as const, Problems: ["A task refuses"] }],
    Proxies: [{ ...DRAINED, State: "serving" as const }],
    Problems: [],
  };
  const result = requireProxy(async () => status, "shop", { progress, timeoutSeconds: 0.1 });
  expect(await result.catch(String)).toContain("/admin does not work. A task refuses");
});
