/** The route labels to which an update rolls back, after they have been changed for its new version. */
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { isProtected } from "../../../core/ingress/rules.ts";
import { convergedVersionOf } from "../../../core/objects/service.ts";
import {
  aCluster,
  aService,
  aState,
  setImage,
  START_MS,
  updateSpec,
} from "../../fixtures/cluster.ts";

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
    `${X} kept-2.host=a.test kept-2.path=/y kept-2.allow=::2`,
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
