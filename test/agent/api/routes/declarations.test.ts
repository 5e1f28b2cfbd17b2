import { expect, test } from "bun:test";
import { upstreamOf } from "../../../../agent/api/request/paths.ts";
import { PROXY_ROUTES } from "../../../../agent/api/request/proxy-routes.ts";
import { ALL_ROUTES } from "../../../../agent/api/routes/all.ts";
import { requiredRole } from "../../../../agent/api/routes/required-role.ts";

const nameOf = ({ method, path }: { method: string; path: string }) => `${method} ${path}`;
const served = ALL_ROUTES.map(nameOf);

test("no route is declared twice", () => {
  expect(served).toEqual([...new Set(served)]);
});

test("a proxy route has a handler unless it goes to the engine", () => {
  const wrong = Object.values(PROXY_ROUTES).filter(
    (route) => served.includes(nameOf(route)) === (route.upstream === "engine"),
  );
  expect(wrong.map(nameOf)).toEqual([]);
});

test("the proxy sends every route with a handler to shoal", () => {
  const wrong = ALL_ROUTES.filter(
    ({ method, path }) => upstreamOf(method, path, true) === "engine",
  );
  expect(wrong.map(nameOf)).toEqual([]);
});

test.each([
  ["GET", "/events", "look"],
  ["HEAD", "/v1.41/_ping", "look"],
  ["POST", "/services/x/update", "run"],
  ["GET", "/distribution/docker.io/library/nginx/json", "steer"],
  ["GET", "/containers/x/attach/ws", "all"],
  ["GET", "/shoal/v1/something/new", "all"],
  ["POST", "/shoal/v1/nodes/x/program/exchange", "all"],
  ["POST", "/images/create", "all"],
] as const)("%s %s requires the access level %s", async (method, target, role) => {
  expect(await requiredRole({ method, target, wantsUpgrade: false })).toBe(role);
});

test("a connection upgrade on a viewer's route requires the admin role", async () => {
  expect(await requiredRole({ method: "GET", target: "/events", wantsUpgrade: true })).toBe("all");
});
