import { expect } from "bun:test";
import { invalid } from "../../../core/errors.ts";
import { declaredRoutes, ROUTES_PER_SERVICE_MAX } from "../../../core/ingress/labels.ts";
import { fuzz, numbered } from "../../fixtures/fuzz.ts";

/** The input has one label per line, without the common prefix. */
function run(input: string): void {
  const labels = input.split("\n").map((line) => {
    const [name = "", ...value] = line.split("=");
    return [`shoal.ingress.${name}`, value.join("=")] as const;
  });
  const { routes, problems } = declaredRoutes({ Labels: Object.fromEntries(labels) });
  expect(routes.length).toBeLessThanOrEqual(ROUTES_PER_SERVICE_MAX);
  // The values end up in the proxy's configuration.
  const lines = routes.map((it) => `${it.host} ${it.path} ${it.port} ${it.protocol} ${it.tls}`);
  const line = /^(?:\*\.)?[a-z0-9.-]+ \/[\w~./-]* \d{1,5} \w+ [a-z-]+$/;
  expect(lines.filter((it) => !line.test(it))).toEqual([]);
  if (problems[0] !== undefined) throw invalid(problems[0]);
}

fuzz("route labels", {
  run,
  samples: [
    "host=a.example.com, *.B.example.com.\npath=/api/v1/\nport=8080\nprotocol=h2c\ntls=redirect",
    "host=a.test\nredirect-from=b.test\npath=/a\nstrip-prefix=true\nallow=10.0.0.0/8, ::1\nbasic-auth=users\nheaders=X-Robots-Tag: none",
    "web.host=example.com\napi.host=example.com\napi.path=/a\napi.port=1",
  ],
  words:
    "*. .. /.. /a a. a, host= .host=a\n \u212a \ud800 # { 65536 /.well-known/acme-challenge".split(
      " ",
    ),
  cases: 1_000,
  extremes: {
    "100,000 hostnames": [
      () => `host=${numbered(100_000, (i) => `h${i},`)}a`,
      /at most 1000 routes/,
    ],
  },
});
