import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { declaredRoutes, ROUTES_PER_SERVICE_MAX } from "../../../core/ingress/labels.ts";

function parse(fields: Record<string, string>, targets: number[] = []) {
  const entries = Object.entries(fields).map(([key, value]) => [`shoal.ingress.${key}`, value]);
  const Ports = targets.map((TargetPort) => ({ TargetPort }));
  return declaredRoutes({ Labels: Object.fromEntries(entries), EndpointSpec: { Ports } });
}

test("a hostname alone is a route with defaults", () => {
  expect(parse({ host: "a.example" })).toEqual({
    routes: [{ host: "a.example", path: "/", port: 80, protocol: "http", tls: "redirect" }],
    problems: [],
  });
});

test("values are normalized as people type them", () => {
  const { routes } = parse({ host: " A.Example. , *.b.example\r\n", path: "/Api/", port: " 81" });
  expect(routes.map(({ host, path, port }) => [host, path, port])).toEqual([
    ["a.example", "/Api", 81],
    ["*.b.example", "/Api", 81],
  ]);
});

test("the port defaults to the only published target", () => {
  expect(parse({ host: "a" }, [3000, 3000]).routes[0]?.port).toBe(3000);
  expect(parse({ host: "a" }, [3000, 3001]).problems[0]).toContain("port is required");
});

test("a named route is independent, and a bad route leaves the others", () => {
  const { routes, problems } = parse({
    host: "a",
    port: "81",
    "api.host": "b",
    "api.protocol": "h2c",
    "bad.host": "c d",
  });
  expect(routes.map(({ host, port, protocol }) => `${host} ${port} ${protocol}`).sort()).toEqual([
    "a 81 http",
    "b 80 h2c",
  ]);
  expect(problems).toEqual([expect.stringContaining('shoal.ingress.bad.host: "c d"')]);
});

test.each([
  [{ host: "" }, "is not a hostname"],
  [{ host: "a,,b" }, "is not a hostname"],
  [{ host: "a\nbackend evil" }, "is not a hostname"],
  [{ host: "https://a.example" }, "leave out the scheme"],
  [{ host: "a.example:8080" }, "leave out the scheme"],
  [{ host: "bücher.example" }, "Punycode"],
  [{ host: "\u212A.example" }, "Punycode"],
  [{ host: "*" }, "is not a hostname"],
  [{ host: "*.com" }, "is not a hostname"],
  [{ host: "a.*.example" }, "is not a hostname"],
  [{ host: `${"a".repeat(64)}.example` }, "is not a hostname"],
  [{ host: "a.".repeat(200) }, "at most 253"],
  [{ host: "a,A" }, "listed twice"],
  [{ host: "a", path: "api" }, "not a path prefix"],
  [{ host: "a", path: "" }, "not a path prefix"],
  [{ host: "a", path: "/a b" }, "not a path prefix"],
  [{ host: "a", path: "/a/../b" }, "not a path prefix"],
  [{ host: "a", path: "/%[env(X)]" }, "not a path prefix"],
  [{ host: "a", path: "/.well-known/acme-challenge/x" }, "ACME challenges"],
  [{ host: "a", port: "0" }, "not a port"],
  [{ host: "a", port: "65536" }, "not a port"],
  [{ host: "a", port: "80:8080" }, "not a port"],
  [{ host: "a", protocol: "grpc" }, "h2c for gRPC"],
  [{ host: "a", tls: "true" }, "redirect, optional, off"],
  [{ port: "80" }, "has no effect without shoal.ingress.host"],
  [{ hosts: "a" }, "is unknown"],
  [{ "API.host": "a" }, "is unknown"],
])("%j is rejected", (fields, text) => {
  expect(parse(fields).problems.join()).toContain(text);
});

test("the number of routes is limited, and messages stay short", () => {
  const hosts = (count: number, suffix: string) =>
    Array.from({ length: count }, (_, index) => `h${index}.${suffix}`).join(",");
  expect(parse({ host: hosts(ROUTES_PER_SERVICE_MAX, "a") }).routes).toHaveLength(1_000);
  for (const fields of [
    { host: hosts(1_001, "a") },
    { host: hosts(600, "a"), "b.host": hosts(600, "b") },
  ])
    expect(parse(fields)).toEqual({
      routes: [],
      problems: [expect.stringContaining("at most 1000")],
    });
  expect(parse({ host: "a", path: "x".repeat(100_000) }).problems[0]?.length).toBeLessThan(300);
});

test("no accepted value contains a character that means something to the proxy", async () => {
  const unit = fc.constantFrom(..."aZ0.-_~/*, \n\t\r#$%\"'\\{}[]:;\0é".split(""));
  const text = fc.string({ unit, maxLength: 6 });
  let accepted = 0;
  await fc.assert(
    fc.property(text, text, (host, path) => {
      for (const route of [
        ...parse({ host: `a${host}` }).routes,
        ...parse({ host: "a", path: `/${path}` }).routes,
      ]) {
        accepted += 1;
        expect(route.host + route.path).toMatch(/^[a-z0-9.-]+\/[\w~./-]*$/);
      }
    }),
    { numRuns: 2_000 },
  );
  expect(accepted).toBeGreaterThan(100);
});
