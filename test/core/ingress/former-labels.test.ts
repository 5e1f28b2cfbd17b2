/** The route labels to which an update rolls back, after they have been changed for its new version. */
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { pathsUpFrom } from "../../../core/ingress/former-pages.ts";
import { type DeclaredRoutes, declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { isProtected } from "../../../core/ingress/rules.ts";
import { type Route, wildcardOf } from "../../../core/objects/ingress.ts";
import { convergedVersionOf } from "../../../core/objects/service.ts";
import {
  aCluster,
  aService,
  aState,
  setImage,
  START_MS,
  updateSpec,
} from "../../fixtures/cluster.ts";
import { IS_FULL } from "../../fixtures/full.ts";

/** Turns `x.host=a.test x.path=/x` into labels. Every version has a route for a.test. */
const labelsOf = (text: string) =>
  Object.fromEntries(
    `host=a.test ${text}`
      .trim()
      .split(/ +/)
      .map((it) => `shoal.ingress.${it}`.split("=") as [string, string]),
  );

/** The first of `changes` comes with a new image. */
function targetAfter(first: string, changes: string[]) {
  const service = aService("web", { labels: labelsOf(first) });
  const cluster = aState({ cluster: aCluster(), services: [service] });
  for (const text of changes) {
    const Labels = labelsOf(text);
    updateSpec(cluster, "web", (spec) => ({ ...setImage(spec, "busybox:2"), Labels }), START_MS);
  }
  const live = cluster.view.service("web") ?? expect.unreachable();
  return convergedVersionOf(live)?.spec ?? expect.unreachable();
}

const X = "x.host=a.test x.path=/x x.allow=::1";
const Y = "y.host=a.test y.path=/y";

test.each<[title: string, first: string, changes: string[], expected: string]>([
  ["takes a hostname", "", ["", "host=b.test"], "host=b.test"],
  ["takes a route on a known port", "", ["", Y], Y],
  ["takes no route on a new port", "", ["", `${Y} y.port=81`], ""],
  ["takes no corrected port", "port=80", ["port=82", "port=81"], "port=80"],
  ["takes no part of the new version's route", "", [Y, `${Y} y.tls=off`], ""],
  ["takes the list beside a corrected port", "", ["port=82", "port=81 allow=::2"], "allow=::2"],
  ["keeps a removed protection", X, [X, "x.host=a.test x.path=/x"], X],
  ["keeps a removed protected route", X, [X, ""], X],
  ["keeps the hostnames beside a protection", X, [X, `${X} host=b.test`], X],
  [
    "keeps a list that another hostname shares",
    "host=a.test,b.test allow=::1",
    ["allow=::1", "allow=::1 z.host=b.test z.allow=::/0"],
    "host=a.test,b.test allow=::1",
  ],
  [
    "takes the list of a renamed hostname",
    X,
    ["host=b.test", "host=b.test allow=::2"],
    `${X} allow=::2`,
  ],
  ["takes no wider list", X, [X, `${X} x.allow=::/0,0.0.0.0/0`], X],
  [
    "takes what a list has revoked, but not what it has added",
    "allow=10.0.0.0/8,::1",
    ["", "allow=10.1.0.0/16,11.0.0.1"],
    "allow=10.1.0.0/16",
  ],
  ["takes a changed list", X, [X, `${X} x.allow=::2`], `${X} x.allow=::2`],
  ["takes the list of renamed labels", X, [X, `${Y} y.path=/x y.allow=::2`], `${X} x.allow=::2`],
  [
    "takes a protection in two steps",
    X,
    [X, `${X} ${Y}`, `${X} ${Y} y.allow=::2`],
    `${X} ${Y} y.allow=::2`,
  ],
  [
    "protects a moved path beside the former one",
    X,
    [X, `${X} x.path=/y x.allow=::2`],
    `${X} x.allow=::2 kept-2.host=a.test kept-2.path=/y kept-2.allow=::2`,
  ],
  [
    "protects a new path on the former port",
    "port=90",
    ["port=91", `port=91 ${Y} y.port=91 y.allow=::2`],
    `port=90 ${Y} y.port=90 y.allow=::2`,
  ],
  [
    "asks for a new password over TLS",
    `${X} tls=off`,
    [X, `${X} basic-auth=users`],
    `${X} basic-auth=users tls=redirect`,
  ],
  [
    "takes a narrowed list for a hostname that the new version lacks too",
    "host=a.test,b.test allow=10.0.0.0/8",
    ["allow=10.0.0.0/8", "allow=10.0.0.1"],
    "host=a.test,b.test allow=10.0.0.1",
  ],
  [
    "takes a new password for it",
    "host=a.test,b.test basic-auth=old",
    ["basic-auth=old", "basic-auth=new"],
    "host=a.test,b.test basic-auth=new",
  ],
  [
    "gives each hostname of a group its own list",
    "host=a.test,b.test redirect-from=c.test",
    ["z.host=b.test", "z.host=b.test z.allow=::1"],
    "redirect-from=c.test z.host=b.test z.allow=::1",
  ],
  [
    "protects a hostname under its wildcard",
    `host=*.w.test ${X}`,
    ["host=*.w.test", "host=*.w.test z.host=adm.w.test z.allow=::2"],
    `host=*.w.test ${X} z.host=adm.w.test z.allow=::2`,
  ],
  [
    "protects its route below a protected site",
    `${Y} y.port=81`,
    ["", "allow=::2"],
    `allow=::2 ${Y} y.port=81 y.allow=::2`,
  ],
  [
    "keeps another protection below a protected site",
    `${X} x.basic-auth=admins`,
    ["", "allow=::2 basic-auth=users"],
    `allow=::2 basic-auth=users ${X} x.basic-auth=admins`,
  ],
  [
    "protects a new path of a renamed hostname",
    X,
    ["host=b.test", "host=b.test y.host=b.test y.path=/y y.allow=::2"],
    `${X} ${Y} y.allow=::2`,
  ],
  [
    "protects a page of a renamed prefix",
    "path=/app strip-prefix=true",
    ["port=81", `port=81 ${Y} y.port=81 y.allow=::2`],
    "path=/app strip-prefix=true y.host=a.test y.path=/app/y y.strip-prefix=/app y.allow=::2",
  ],
  [
    "protects a renamed path",
    `${X} ${Y}`,
    [`${X} ${Y} y.path=/z`, `${X} ${Y} y.path=/z y.allow=::2`],
    `${X} ${Y} y.allow=::2 kept-3.host=a.test kept-3.path=/z kept-3.allow=::2`,
  ],
  [
    "takes the third password of a renamed path",
    `${Y} y.basic-auth=one`,
    [`${Y} y.path=/z y.basic-auth=two`, `${Y} y.path=/z y.basic-auth=three`],
    `${Y} y.basic-auth=three kept-2.host=a.test kept-2.path=/z kept-2.basic-auth=three`,
  ],
  [
    "takes the second list of a renamed path",
    X,
    [`${X} x.path=/y`, `${X} x.path=/y x.allow=::2`, `${X} x.path=/y x.allow=::3`],
    `${X} x.allow=::3 kept-2.host=a.test kept-2.path=/y kept-2.allow=::3`,
  ],
  [
    "takes the password beside a changed list",
    X,
    [`${Y} y.allow=::1 y.basic-auth=users`, `${Y} y.allow=::2 y.basic-auth=users`],
    `${X} ${Y} y.allow=::2 y.basic-auth=users`,
  ],
  [
    "protects a path below a renamed one",
    "path=/v1",
    ["path=/v2", "path=/v2 y.host=a.test y.path=/v2/y y.port=81 y.allow=::2"],
    "path=/v1 y.host=a.test y.path=/v1/y y.allow=::2",
  ],
  [
    "keeps the wildcard's pages on a hostname with a protected path",
    "host=*.w.test",
    [
      "host=*.w.test y.host=x.w.test y.path=/y",
      "host=*.w.test y.host=x.w.test y.path=/y y.allow=::2",
    ],
    "host=*.w.test kept-1.host=x.w.test y.host=x.w.test y.path=/y y.allow=::2",
  ],
  [
    "gives a route the list of its own hostname",
    "path=/app",
    ["z.host=b.test", "allow=::2 z.host=b.test z.allow=::3"],
    "path=/app allow=::2",
  ],
  [
    "leaves a renamed hostname open beside a protected one for the same pages",
    X,
    ["host=b.test", "host=b.test z.host=c.test z.allow=::2"],
    X,
  ],
])("a rollback %s", (_title, first, changes, expected) => {
  expect(targetAfter(first, changes).Labels).toEqual(labelsOf(expected));
});

test("a rollback's routes are valid, lose no protection, and get no other port", async () => {
  const group = (name: string) =>
    fc
      .subarray([
        "port=81",
        "allow=::1",
        "basic-auth=users",
        "strip-prefix=true",
        "host=a.test,b.test",
      ])
      .chain((fields) =>
        fc
          .constantFrom("/x", "/x/y", "/y", undefined)
          .map((path) =>
            path
              ? ["host=a.test", `path=${path}`, ...fields].map((it) => `${name}.${it}`).join(" ")
              : "",
          ),
      );
  const version = fc
    .tuple(fc.constantFrom("", "port=81", "allow=::2"), group("x"), group("y"))
    .map((parts) => parts.join(" "))
    .filter((text) => declaredRoutes({ Labels: labelsOf(text) }).problems.length === 0);
  const property = fc.property(
    version,
    fc.array(version, { minLength: 2, maxLength: 3 }),
    (first, changes) => {
      const own = declaredRoutes({ Labels: labelsOf(first) }).routes;
      const { routes, problems } = declaredRoutes(targetAfter(first, changes));
      const byName = new Map(routes.map((it) => [routeName(it), it]));
      expect(problems).toEqual([]);
      expect(routes.filter(({ port }) => !own.some((it) => it.port === port))).toEqual([]);
      for (const route of own.filter(isProtected)) {
        const now = byName.get(routeName(route)) ?? expect.unreachable();
        expect([isProtected(now), now.port]).toEqual([true, route.port]);
      }
      if (own.some(isProtected))
        expect(routes.filter((it) => !isProtected(it)).map(routeName)).toSatisfy((open: string[]) =>
          open.every((name) => own.some((it) => routeName(it) === name)),
        );
    },
  );
  await fc.assert(property, { seed: 45, numRuns: 300 });
});

test("a rollback refuses what a change has begun to refuse, and opens nothing", async () => {
  const HOSTS = ["a.test", "b.test", "x.w.test", "*.w.test"];
  const PATHS = ["/", "/x", "/x/y", "/y"];
  const group = (prefix: string) =>
    fc
      .tuple(
        fc.subarray(HOSTS, { minLength: 1, maxLength: 2 }),
        fc.constantFrom(...PATHS),
        fc.constantFrom("", "allow=10.0.0.0/8", "allow=10.1.0.0/16", "allow=10.1.1.0/24"),
        fc.constantFrom("", "", "basic-auth=one", "basic-auth=two"),
        fc.constantFrom("", "port=81", "strip-prefix=/x"),
      )
      .map(([hosts, path, ...rest]) =>
        [`host=${hosts.join()}`, `path=${path}`, ...rest.filter(Boolean)]
          .map((it) => prefix + it)
          .join(" "),
      );
  const optional = (prefix: string) => fc.option(group(prefix), { nil: "", freq: 3 });
  const routesOf = (text: string) => declaredRoutes({ Labels: labelsOf(text) });
  const version = fc
    .tuple(group(""), optional("x."), optional("y."))
    .map((parts) => parts.join(" "))
    .filter((text) => routesOf(text).problems.length === 0);
  const rulesOf = ({ routes }: DeclaredRoutes, host: string, path: string) => {
    const site = routes.some((it) => it.host === host) ? host : wildcardOf(host);
    const [route] = pathsUpFrom(path).flatMap((above) =>
      routes.filter((it) => it.host === site && it.path === above),
    );
    // The lists are nested, so a longer prefix is a narrower list.
    return (
      route && {
        bits: Number(route.rules?.allow?.[0]?.split("/")[1] ?? 0),
        auth: route.rules?.auth,
        name: routeName(route),
      }
    );
  };
  const property = fc.property(version, version, version, (first, second, third) => {
    const restored = declaredRoutes(targetAfter(first, [second, third]));
    expect(restored.problems).toEqual([]);
    for (const [host, path] of HOSTS.flatMap((it) => PATHS.map((path) => [it, path] as const))) {
      const [own, was, now] = [first, second, third].map((it) => rulesOf(routesOf(it), host, path));
      const result = rulesOf(restored, host, path);
      if (!result) continue;
      expect(result.bits).toBeGreaterThanOrEqual(own?.bits ?? 0);
      if (own?.auth) expect(result.auth).toBeDefined();
      // Removing a route that only the new version had protects nothing that the former one serves.
      const onlyInSecond = (matches: (route: Route) => boolean) =>
        [first, second, third].map((it) => routesOf(it).routes.some(matches)).join() ===
        "false,true,false";
      if (
        onlyInSecond((it) => it.host === host) ||
        onlyInSecond((it) => routeName(it) === was?.name)
      )
        continue;
      if (now && now.bits !== was?.bits) expect(result.bits).toBeGreaterThanOrEqual(now.bits);
      if (!now?.auth || now.auth === was?.auth) continue;
      expect(result.auth).toBeDefined();
      if (own?.auth && own.auth === was?.auth) expect(result.auth).toBe(now.auth);
    }
  });
  await fc.assert(property, { seed: 45, numRuns: IS_FULL ? 4_000 : 400 });
});
