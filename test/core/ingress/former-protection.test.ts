import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { withFormerProtection } from "../../../core/ingress/former-protection.ts";
import { routeName } from "../../../core/ingress/labels.ts";
import { isProtected } from "../../../core/ingress/rules.ts";
import { type Route, type ServiceRouting, wildcardOf } from "../../../core/objects/ingress.ts";
import { IS_FULL } from "../../fixtures/full.ts";

type Owned = Route & { serviceId: string };

const HOSTS = ["a.x.test", "b.x.test", "*.x.test"];
const PATHS = ["/", "/a", "/a/b", "/b"];
const REQUESTS = ["a.x.test", "b.x.test", "c.x.test"].flatMap((host) =>
  [...PATHS, "/a/a", "/b/a", "/a/a/b", "/b/a/b", "/a/b/a", "/a/b/b", "/c"].map((path) => ({
    host,
    path,
  })),
);
const RUNS = { numRuns: IS_FULL ? 100_000 : 1_000 };
const ALLOW = { allow: ["::1"] };

const aRoute = (name: string, more: Partial<Owned> = {}): Owned => {
  const [host = "", path = "/"] = name.split(/(?=\/)(.*)/s);
  return { host, path, port: 80, protocol: "http", tls: "off", serviceId: "web", ...more };
};

function hold(former: Route[], wanted: Owned[]): Owned[] {
  const routingOf = (id: string) => ({
    owner: "s",
    routes: wanted.filter(({ serviceId }) => serviceId === id),
  });
  const routings = new Map<string, ServiceRouting>([
    ["web", { ...routingOf("web"), former: [{ specVersions: [1], routes: former }] }],
    ["other", routingOf("other")],
  ]);
  return [...withFormerProtection(routings)].flatMap(([serviceId, { routes }]) =>
    routes.map((it) => ({ ...it, serviceId })),
  );
}

function routeFor<R extends Route>(routes: R[], { host, path }: (typeof REQUESTS)[number]) {
  const name = routes.some((it) => it.host === host) ? host : wildcardOf(host);
  return routes
    .filter((it) => it.host === name && (it.path === "/" || `${path}/`.startsWith(`${it.path}/`)))
    .sort((a, b) => b.path.length - a.path.length)[0];
}

const serves = (route: Route) => !route.rules?.redirectTo;
const removedBy = ({ path, rules }: Route) =>
  rules?.stripsPrefix === true ? path : (rules?.stripsPrefix ?? "");
const pageOf = (route: Route, path: string) => path.slice(removedBy(route).length) || "/";

const routesOf = (...services: string[]) =>
  fc.uniqueArray(
    fc
      .record({
        host: fc.constantFrom(...HOSTS),
        path: fc.constantFrom(...PATHS),
        port: fc.constantFrom(80, 90),
        serviceId: fc.constantFrom(...services),
        kind: fc.constantFrom("open", "open", "closed", "closed", "redirect"),
        strips: fc.constantFrom(false, false, true),
        isPartial: fc.boolean(),
      })
      .map(({ kind, strips, isPartial, ...route }) => {
        const rules = {
          ...(kind === "closed" && ALLOW),
          ...(strips && route.path !== "/" && { stripsPrefix: true as const }),
          ...(isPartial && route.path === "/a/b" && { stripsPrefix: "/a" }),
        };
        return aRoute("", { ...route, rules: kind === "redirect" ? { redirectTo: "a" } : rules });
      }),
    { selector: routeName, minLength: 1, maxLength: 5 },
  );

test("no request that the former or the new version protects reaches the service openly", async () => {
  await fc.assert(
    fc.property(routesOf("web"), routesOf("web", "web", "other"), (former, wanted) => {
      const held = hold(former, wanted);
      for (const request of REQUESTS) {
        const route = routeFor(held, request);
        if (route?.serviceId !== "web" || !serves(route) || isProtected(route)) continue;
        const others = [routeFor(former, request), routeFor(wanted, request)];
        expect(others.filter((it) => it && isProtected(it))).toEqual([]);
      }
    }),
    RUNS,
  );
});

test("a page that only protected routes have led to gets no open one", async () => {
  const opening = routesOf("web", "web", "other").filter((all) => !all.some(isProtected));
  await fc.assert(
    fc.property(routesOf("web"), opening, (former, wanted) => {
      const held = hold(former, wanted);
      for (const request of REQUESTS) {
        const route = routeFor(held, request);
        if (route?.serviceId !== "web" || !serves(route) || isProtected(route)) continue;
        const page = pageOf(route, request.path);
        const ways = former.filter((it) => {
          const path = removedBy(it) + page;
          // Another spelling of the path passes the open routes in between.
          const rest = former.filter(
            (other) => other === it || (other.host === it.host && isProtected(other)),
          );
          return serves(it) && it.port === route.port && routeFor(rest, { ...it, path }) === it;
        });
        expect(ways.length > 0 && ways.every(isProtected)).toBe(false);
      }
    }),
    RUNS,
  );
});

test("routes that stay the same get no further protection", async () => {
  await fc.assert(
    fc.property(routesOf("web", "web", "other"), (routes) => {
      const own = routes.filter(({ serviceId }) => serviceId === "web");
      // An unrelated change, since a hostname without any is skipped.
      const added = [...new Set(own.map(({ host }) => host))].map((host) =>
        aRoute(`${host}/new`, { rules: { redirectTo: "a" } }),
      );
      const wanted = [...routes, ...added];
      expect(new Set(hold(own, wanted))).toEqual(new Set(wanted));
    }),
    RUNS,
  );
});

const [SITE, ADMIN] = [aRoute("shop"), aRoute("shop/admin", { rules: ALLOW })];
const PANEL = aRoute("panel", { port: 90, rules: ALLOW });
const OTHER = { serviceId: "other" };
test.each([
  [
    "a path that passes to another service, since its other spellings do not",
    [SITE, ADMIN],
    [SITE, aRoute("shop/admin", OTHER)],
    ["shop/admin"],
  ],
  [
    "that path on a new hostname",
    [SITE, ADMIN],
    [aRoute("store"), aRoute("store/admin", OTHER)],
    ["store/admin"],
  ],
  ["nothing of a site that passes to another service", [SITE, ADMIN], [aRoute("shop", OTHER)], []],
  ["a route that moves to a protected port", [SITE, PANEL], [{ ...SITE, port: 90 }], ["shop"]],
  ["a hostname that is renamed", [SITE, PANEL], [SITE, aRoute("office", { port: 90 })], ["office"]],
  [
    "only that path of another service's prefix",
    [SITE, aRoute("shop/api/admin", { rules: ALLOW })],
    [aRoute("store"), aRoute("store/api", { ...OTHER, rules: { stripsPrefix: true } })],
    ["store/api/admin"],
  ],
  ["no new hostname of a public site", [SITE, PANEL], [SITE, aRoute("store")], []],
])("protects %s", (_name, former, wanted, closed) => {
  expect(hold(former, wanted).filter(isProtected).map(routeName)).toEqual(closed);
});

test("a proxy that knows no rules gets no route of a hostname with a path that stays protected", () => {
  const held = hold([SITE, ADMIN], [SITE, aRoute("shop/admin", OTHER)]);
  expect(held.map(({ rules }) => rules)).toEqual([{}, ALLOW]);
});

test("many hostnames with many former paths get a bounded number of routes, and all stay closed", () => {
  const names = Array.from({ length: 100 }, (_, at) => `n${at}`);
  const former = [SITE, ...names.map((it) => aRoute(`shop/${it}`, { rules: ALLOW }))];
  const held = hold(
    former,
    names.map((it) => aRoute(it)),
  );
  expect(held.length).toBeLessThan(2_000);
  const routes = names.flatMap((host) =>
    ["/n0", "/n99"].map((path) => routeFor(held, { host, path })),
  );
  expect(routes.every((it) => it && isProtected(it))).toBe(true);
});
