import { expect, test } from "bun:test";
import type { PlanResponse } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import {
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
  expect(problem(ROUTE, AWAY, changeOf("TaskTemplate.ContainerSpec.Image"))).toBeUndefined();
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
