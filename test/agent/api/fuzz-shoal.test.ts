/**
 * Fuzzes every /shoal/v1 route that takes a body or a parameter, as fuzz.test.ts does for Docker's API. An invalid
 * request must get a 4xx with a message, store nothing, and cause no internal error.
 */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { parse } from "yaml";
import { ALL_ROUTES } from "../../../agent/api/routes/all.ts";
import { buildOpenApi } from "../../../agent/api/routes/common/openapi.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { type Call, createFuzzInput, expectRefusal, send, storedBy } from "./fuzz-input.ts";
import { type ApiLab, at, createLab } from "./lab.ts";

const CASES = Number(process.env["SHOAL_FUZZ_CASES"] ?? (IS_FULL ? 1_200 : 400));
const DIGEST = `sha256:${"0".repeat(64)}`;
const MIB = 1024 * 1024;

let lab: ApiLab;
const bugs: string[] = [];
const input = createFuzzInput(Number(process.env["SHOAL_FUZZ_SEED"] ?? 2026));
const { pick, badText, oddName } = input;
const stored = () => storedBy(lab);

const COMPOSE = `
services:
  web:
    image: busybox:1
    env_file: ./env
    ports: ["8080:80"]
    secrets: [key]
    configs: [{ source: motd, target: /motd }]
    networks: [back]
    deploy: { replicas: 2, labels: { a: b } }
networks:
  back: { labels: { a: b } }
secrets:
  key: { file: ./key }
configs:
  motd: { content: hello }
`;
const GOOD_REQUEST = {
  Files: [{ Name: "compose.yaml", Text: COMPOSE }],
  Env: { A: "1" },
  Contents: { "./key": "aGVsbG8=", "./env": "QT0x" },
  Prune: true,
  ResolveImage: "never",
  Token: "",
  RegistryAuth: { "docker.io": "e30=" },
};
const GOOD_MOVE = { Node: "alpha", Force: false };

beforeAll(async () => {
  lab = createLab();
  lab.ports.reportBug = (where, error) => void bugs.push(`${where}: ${String(error)}`);
  await lab.createService({ Name: "db", Labels: { "shoal.stateful": "true" } });
  await lab.createService({ Name: "plain" });
  for (const A of ["1", "2"]) {
    const answer = await lab.call("PUT", "/shoal/v1/stacks/fuzz", {
      ...GOOD_REQUEST,
      Files: [{ Name: "compose.yaml", Text: `${COMPOSE}x-a: ${A}\n` }],
    });
    if (answer.status !== 200) throw new Error(answer.text);
  }
  lab.ports.proposed.length = 0;
});
afterEach(() => {
  lab.ports.proposed.length = 0;
  bugs.length = 0;
});
afterAll(async () => lab.engine.stop());

/** Wraps `text` in an otherwise valid service definition. */
const inService = (text: string) => `services:\n  a:\n    image: busybox:1\n${text}`;
/** Builds a YAML bomb in which each alias expands to ten of the previous one. */
const bomb = (levels: number) =>
  [
    "x0: &x0 lol",
    ...Array.from(
      { length: levels },
      (_, i) => `x${i + 1}: &x${i + 1} [${Array.from({ length: 10 }, () => `*x${i}`).join(", ")}]`,
    ),
  ].join("\n");
const bytes = (...parts: (string | number[])[]) => Buffer.concat(parts.map((p) => Buffer.from(p)));

/** Files that every route must reject. */
const BAD_YAML: Record<string, string | Uint8Array> = {
  "a bomb of anchors": `${bomb(9)}\nservices: *x9`,
  "a bomb in a service": `${bomb(9)}\n${inService("    environment: *x9")}`,
  "a bomb of merged maps": `${Array.from({ length: 30 }, (_, i) =>
    i === 0 ? "x-0: &m0 { a: 1 }" : `x-${i}: &m${i} { <<: [*m${i - 1}, *m${i - 1}] }`,
  ).join("\n")}\n${inService("    environment: *m29")}`,
  "an anchor in itself": "services: &a\n  a: *a",
  "a merge of itself": "services: &a\n  <<: *a\n  a: { image: x }",
  "two anchors in each other": "x-a: &a [*b]\nx-b: &b [*a]\nservices: *a",
  "flow lists, nested": "[".repeat(100_000),
  "flow maps, nested": `services: ${"{a: ".repeat(20_000)}`,
  "blocks, nested": `services:\n${Array.from({ length: 800 }, (_, i) => `${" ".repeat(i + 1)}a:`).join("\n")}`,
  "lists, nested": `services: ${"- ".repeat(5_000)}`,
  "one key of 1 MiB": `services:\n  ${"k".repeat(MIB - 100)}: { image: x }`,
  "a long key of a service": inService(`    ${"k".repeat(500_000)}: 1`),
  "a file above the limit": inService(`    hostname: ${"h".repeat(MIB)}`),
  "1 MiB of colons": ":".repeat(MIB),
  "1 MiB of exclamation marks": "!".repeat(MIB),
  "lists in one line": "- ".repeat(50_000),
  "1 MiB of percent signs": "%".repeat(MIB),
  "many documents": `${inService("")}\n---\n`.repeat(1_000),
  "a NUL": inService("    hostname: a\0b"),
  "a NUL, escaped": inService('    hostname: "a\\0b"'),
  "a NUL in a variable's value": inService('    environment: { A: "a\\0b" }'),
  "a NUL in a variable's name": inService('    environment: { "A\\0": b }'),
  "a NUL in a command": inService('    command: ["a\\0b"]'),
  "a NUL in a label": inService('    labels: { a: "\\0" }'),
  "a NUL in a target": inService('    tmpfs: "/a\\0b"'),
  "a NUL in a source": inService('    volumes: ["/a\\0b:/c"]'),
  "a NUL in a service's name": 'services: { "a\\0": { image: x } }',
  "a NUL in a network's name": `${inService("    networks: [n]")}\nnetworks: { n: { name: "a\\0" } }`,
  "bytes that are no UTF-8": bytes(inService("    hostname: a"), [0xff, 0xfe]),
  "half a character": bytes(inService("    labels: { a: "), [0xf0, 0x9f], " }"),
  "UTF-16": Buffer.from(inService(""), "utf16le"),
  "a number as a key": "services: { 7: [] }",
  "a map as a key": "services: { ? { a: b } : { image: x } }",
  "a list as a key": "? [services]\n: a",
  "maps as keys, nested": `services: { a: { image: x } }\n${"? ".repeat(60)}a`,
  "lists as keys, nested": `${"[".repeat(50)}a${"]: 1".repeat(50)}`,
  "null as a key": "~: 1\nservices: {}",
  "__proto__ at the top": "__proto__: { services: { a: { image: x } } }",
  "__proto__ in a service": inService("    __proto__: { privileged: true }"),
  "__proto__ as a service": "services: { __proto__: { image: x } }",
  "constructor as a key": inService("    constructor: { prototype: { polluted: 1 } }"),
  "__proto__ as a network": inService("    networks: [__proto__]"),
  "constructor as a secret": inService("    secrets: [constructor]"),
  "toString as a config": inService("    configs: [toString]"),
  "hasOwnProperty as a volume": inService("    volumes: ['hasOwnProperty:/a']"),
  "a number as an image": "services: { a: { image: { b: 7 } } }",
  "a text as a number": inService('    deploy: { replicas: "many" }'),
  "a number that is none": inService("    deploy: { replicas: .nan }"),
  "an infinite number": inService("    deploy: { replicas: .inf }"),
  "a negative number": inService("    deploy: { replicas: -1 }"),
  "a huge number": inService("    deploy: { replicas: 1e300 }"),
  "a number with a long tail": inService(`    deploy: { replicas: ${"9".repeat(5_000)} }`),
  "a date": inService("    deploy: { replicas: 2001-12-14t21:59:43.10-05:00 }"),
  "a tag of a language": inService("    command: !!js/function 'function() {}'"),
  binary: inService("    ports: !!binary aGVsbG8="),
  "a port too large": inService('    ports: ["70000:80"]'),
  "a range of ports too large": inService('    ports: ["1-65535:1-65535"]'),
  "a variable in itself": inService(`    hostname: ${"${A:-".repeat(5_000)}`),
  "a key twice": inService("    hostname: a\n    hostname: b"),
  "a duration too long": inService("    stop_grace_period: 99999999999999999999h"),
  "a size too large": inService("    shm_size: 99999999999999999999t"),
  "services that are a list": "services: [{ image: x }]",
  "services that are null": "services:",
  "a service that is null": "services: { a: }",
  "too many services": `services: { ${Array.from({ length: 501 }, (_, i) => `s${i}: { image: x }`).join(", ")} }`,
};

const TYPES = ["application/yaml", "text/plain", "multipart/form-data", "application/octet-stream"];

test.each(Object.keys(BAD_YAML))(
  "a file with %s is rejected, both raw and inside JSON",
  async (name) => {
    const text = BAD_YAML[name] ?? expect.unreachable();
    const before = stored();
    const calls: Call[] = [
      {
        method: "PUT",
        path: "/shoal/v1/stacks/new?resolve-image=never",
        body: text,
        type: pick(TYPES),
      },
    ];
    // JSON cannot carry bytes that are not valid text.
    if (typeof text === "string") {
      const body = JSON.stringify({ ...GOOD_REQUEST, Files: [{ Name: "f", Text: text }] });
      calls.push({ method: "POST", path: "/shoal/v1/stacks/new/plan", body });
    }
    for (const call of calls) {
      expectRefusal(await send(lab, call), call);
    }
    expect([stored() === before, lab.ports.proposed.length, bugs]).toEqual([true, 0, []]);
  },
);

const RESTORE = "/shoal/v1/restore";
const STACK = "/shoal/v1/stacks/fuzz";
const BAD_NAMES = [
  "%00",
  "%ff",
  "__proto__",
  "x".repeat(5_000),
  "%F0%9F%90%8B",
  "a%20b",
  "%zz",
  "*",
  "-a",
];
const BAD_NUMBERS = [
  "0",
  "-1",
  "1.5",
  "x",
  "9".repeat(30),
  "1e0",
  "%00",
  "__proto__",
  "0x1",
  " 1",
  "NaN",
];
const BAD_FLAGS = ["2", "yes", "%00", "TRUEE", "__proto__"];
const MULTIPART = [
  '--x\r\nContent-Disposition: form-data; name="Files"; filename="compose.yaml"\r\n\r\nservices: {}\r\n--x--\r\n',
  `--x\r\nContent-Disposition: form-data; name="${"n".repeat(100_000)}"\r\n\r\n`,
  "--x--",
];
const asJson = (value: unknown) => JSON.stringify(value);
/** Requests with a field of the right type but an invalid value. */
const BAD_REQUESTS: Record<string, unknown>[] = [
  { Files: [] },
  { Files: Array.from({ length: 51 }, () => GOOD_REQUEST.Files[0]) },
  { Files: [{ Name: "f", Text: "\0" }] },
  {
    Files: [
      { Name: "f", Text: COMPOSE, __proto__: null },
      { Name: "g", Text: "services: [" },
    ],
  },
  { Contents: {} },
  { Contents: { "./key": "%%%", "./env": "QT0x" } },
  { Contents: { "./key": "aGVsbG8=", "./env": btoa("A\0=1") } },
  { Contents: { "./key": "aGVsbG8=", "./env": btoa("A=1\0") } },
  { Contents: { "./key": "aGVsbG8=", "./env": btoa("a b=1") } },
  { Contents: { "./key": "A".repeat(2 * MIB), "./env": "QT0x" } },
  { Contents: { "./key": "", "./env": "QT0x" } },
  { Contents: { "./key": "aGVsbG8=", "./env": btoa("\xff=1") } },
  { Contents: { "./key": "aGVsbG8=", "./env": btoa(`A=${"x".repeat(3 * MIB)}`) } },
  { Env: { UNUSED: "\0" } },
  { ResolveImage: "sometimes" },
  { Token: "0".repeat(100_000) },
  { Files: [{ Name: "f", Text: "services: { a: { image: '${A}' } }" }], Env: { A: "\0" } },
  {
    Files: [{ Name: "f", Text: "services: { a: { image: '${A}' } }" }],
    Env: { A: "x".repeat(9 * MIB) },
  },
  { Files: [{ Name: "f", Text: "services: { a: { image: '${__proto__}' } }" }], Env: {} },
];

const hostile: (() => Call)[] = [
  () => ({
    method: pick(["PUT", "POST"]),
    path: pick([STACK, `${STACK}/plan`, "/shoal/v1/services/db/slots/1"]),
    body: badText(),
  }),
  () => ({ method: "PUT", path: STACK, body: input.wrongField(GOOD_REQUEST) }),
  () => ({ method: "POST", path: `${STACK}/plan`, body: input.wrongField(GOOD_REQUEST) }),
  () => ({ method: "PUT", path: STACK, body: asJson({ ...GOOD_REQUEST, ...pick(BAD_REQUESTS) }) }),
  () => ({
    method: "PUT",
    path: STACK,
    body: pick(MULTIPART),
    type: "multipart/form-data; boundary=x",
  }),
  () => ({
    method: "PUT",
    path: STACK,
    body: COMPOSE,
    type: pick(["", "application/json", "x/json"]),
  }),
  () => ({
    method: "PUT",
    path: STACK,
    body: asJson(GOOD_REQUEST),
    type: "application/x-www-form-urlencoded",
  }),
  () => ({
    method: "PUT",
    path: `/shoal/v1/stacks/${pick(BAD_NAMES)}`,
    body: asJson(GOOD_REQUEST),
  }),
  () => ({
    method: "PUT",
    path: `${STACK}?${pick([`prune=${pick(BAD_FLAGS)}`, "resolve-image=x", `token=${oddName()}`])}`,
    body: "services: { a: { image: 'busybox:1' } }",
    type: "application/yaml",
  }),
  () => ({ method: pick(["GET", "DELETE"]), path: `/shoal/v1/stacks/${oddName()}` }),
  () => ({ method: "POST", path: `/shoal/v1/stacks/${oddName()}/rollback` }),
  () => ({ method: "POST", path: `/shoal/v1/stacks/${oddName()}/promote` }),
  () => ({ method: "POST", path: `/shoal/v1/stacks/${oddName()}/probe` }),
  () => ({ method: "GET", path: `/shoal/v1/stacks/${pick(BAD_NAMES)}/features` }),
  () => ({ method: "GET", path: `/shoal/v1/stacks/${pick(BAD_NAMES)}/versions` }),
  () => ({
    method: "POST",
    path: `${STACK}/rollback?revision=${encodeURIComponent(pick(BAD_NUMBERS))}`,
  }),
  () => ({
    method: "POST",
    path: `${STACK}/rollback`,
    body: input.wrongField({ RegistryAuth: GOOD_REQUEST.RegistryAuth }),
  }),
  () => ({ method: "POST", path: `${STACK}/rollback`, body: asJson(GOOD_REQUEST) }),
  () => ({ method: "POST", path: `${STACK}/rollback?plan=${pick(BAD_FLAGS)}` }),
  () => ({ method: "GET", path: `${STACK}/revisions/${pick(BAD_NUMBERS)}` }),
  () => ({ method: pick(["POST", "PATCH", "LOCK"]), path: STACK, body: asJson(GOOD_REQUEST) }),
  () => ({ method: "GET", path: `/shoal/v1/services/${oddName()}/slots` }),
  () => ({ method: "GET", path: `/shoal/v1/services/${oddName()}/runs` }),
  () => ({
    method: "POST",
    path: "/shoal/v1/services/db/slots/1",
    body: input.wrongField(GOOD_MOVE),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/services/${pick(["plain", oddName()])}/slots/1`,
    body: asJson(GOOD_MOVE),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/services/db/slots/${encodeURIComponent(pick(BAD_NUMBERS))}`,
    body: asJson(GOOD_MOVE),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/services/db/slots/1",
    body: asJson({ Node: pick(["nosuch", "\0", "__proto__", "x".repeat(100_000)]) }),
  }),
  () => ({
    method: "DELETE",
    path: `/shoal/v1/services/${pick(["db", "plain", oddName()])}/slots/${pick(BAD_NUMBERS)}`,
  }),
  () => ({ method: "GET", path: `/shoal/v1/volumes?${pick(["name=-", "node=x"])}${oddName()}` }),
  () => ({
    method: "POST",
    path: `/shoal/v1/nodes/alpha/pool${pick(["", "/grow"])}`,
    body: asJson(
      pick([
        { Size: pick(["", "0", "-1g", "9".repeat(40), 5]) },
        { Device: pick(["x", "/a\0", "/"]) },
      ]),
    ),
  }),
  () => ({ method: "POST", path: `/shoal/v1/volumes/${oddName()}/accept?node=${oddName()}` }),
  () => ({ method: "DELETE", path: `/shoal/v1/volumes/${oddName()}?node=${oddName()}&force=1` }),
  () => ({
    method: "POST",
    path: `/shoal/v1/services/db/slots/${encodeURIComponent(pick(BAD_NUMBERS))}/${pick(["stop", "start", "move"])}`,
    body: asJson({ Node: "alpha" }),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/services/db/slots/${encodeURIComponent(pick(BAD_NUMBERS))}/failover`,
    body: asJson(pick([{}, { Force: "yes" }, { NoSync: true }, { Node: "alpha" }])),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/images",
    body: pick([
      badText(),
      input.wrongField({ Name: "web", ID: DIGEST, Layers: [DIGEST], Config: "e30=" }),
      asJson({ Name: `X ${oddName()}`, ID: DIGEST, Layers: [] }),
    ]),
  }),
  () => ({
    method: "PUT",
    path: `/shoal/v1/images/layers/${pick([`${oddName()}?size=1&offset=0`, `${DIGEST}?size=x${encodeURIComponent(pick(BAD_NUMBERS))}&offset=0`, `${DIGEST}?size=9&offset=0&encoding=zstd`, `${DIGEST}?size=1&offset=0`])}`,
    body: "no layer",
  }),
  () => ({ method: "DELETE", path: `/shoal/v1/images?name=${oddName()}` }),
  () => ({ method: "GET", path: `/shoal/v1/operations/x${oddName()}` }),
  () => ({ method: "POST", path: `/shoal/v1/operations/x${oddName()}/cancel` }),
  () => ({
    method: "POST",
    path: `/shoal/v1/volumes/${oddName()}/move`,
    body: pick([badText(), input.wrongField({ Node: "alpha", From: "alpha" })]),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/backups/${pick([oddName(), "db", "db/restore", `x${oddName()}/restore`])}`,
    body: pick([badText(), "{}", input.wrongField({ Slot: "1" })]),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/backups/x${oddName()}/${pick(["check", "verify", "dump"])}`,
    body: pick([badText(), "{}", input.wrongField({ Slot: "1" })]),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/services/${pick(["db", oddName()])}/${pick(["run", "renew"])}`,
    body: pick([badText(), input.wrongField({ Args: ["true"], Env: ["A=1"], Slot: 1 })]),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/recovery/${pick(["prepare", "start"])}`,
    body: pick([badText(), "{}", input.wrongField({ Repository: "/b", WithoutData: ["db"] })]),
  }),
  () => ({ method: "GET", path: `/shoal/v1/backups/${pick(["db", oddName()])}/snapshots` }),
  () => ({
    method: "PUT",
    path: "/shoal/v1/cluster-backup",
    body: input.wrongField({ Repository: "/backups", Password: "secret", Keep: "last=1" }),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/cluster-backup/restore-images",
    body: pick([badText(), input.wrongField({ Image: "restic/restic" })]),
  }),
  () => ({ method: "POST", path: `/shoal/v1/nodes/x${oddName()}/retire`, body: "{}" }),
  () => ({
    method: "POST",
    path: "/shoal/v1/import/engine",
    body: pick([
      badText(),
      input.wrongField({ Node: "x", Method: "GET", Path: "/info" }),
      asJson({ Node: "x", Method: "GET", Path: `/x${oddName()}` }),
    ]),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/import/secrets",
    body: pick([
      badText(),
      input.wrongField({ Manager: "x", Node: "x", SwarmNode: "x", Secrets: ["x"] }),
    ]),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/import/group",
    body: input.wrongField({
      Record: { ID: "x", Version: 1 },
      Services: [{ Spec: { Name: "x" }, Nodes: ["x"] }],
    }),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/rebalance",
    body: pick([input.wrongField({ DryRun: true }), asJson({ Services: [`x${oddName()}`] })]),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/revocations",
    body: pick([
      badText(),
      "{}",
      asJson({ Serial: `x${oddName()}` }),
      asJson({ User: pick(["", 1, "x".repeat(65)]) }),
      asJson({ Serial: "1", ExpiresAt: "soon" }),
    ]),
  }),
  () => ({
    method: "DELETE",
    path: `/shoal/v1/revocations?${pick(["user", "serial"])}=${oddName()}`,
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/ingress/certificates",
    body: pick([
      badText(),
      "{}",
      asJson({ Certificate: oddName(), Name: oddName() }),
      asJson({
        Certificate: `-----BEGIN CERTIFICATE-----\n${oddName()}\n-----END CERTIFICATE-----`,
      }),
    ]),
  }),
  () => ({ method: "DELETE", path: `/shoal/v1/ingress/certificates?name=${oddName()}` }),
  () => ({ method: "DELETE", path: `/shoal/v1/ingress/zones?name=${oddName()}` }),
  () => ({
    method: "POST",
    path: "/shoal/v1/ingress/zones",
    body: pick([badText(), asJson({ Name: oddName(), Provider: "exec", Credentials: oddName() })]),
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/ingress/certificates/renew",
    body: pick([badText(), asJson({ Hostname: pick([1, "", oddName()]) })]),
  }),
  () => ({
    method: "GET",
    path: `/shoal/v1/stacks/${pick([`x${oddName()}/logs`, `shop/logs?${pick(["service", "since", "tail"])}=x${oddName()}x`])}`,
  }),
  () => ({
    method: "PUT",
    path: "/shoal/v1/ingress",
    body: pick([
      badText(),
      asJson({ Image: `${oddName()} x` }),
      asJson({ HTTPPort: pick([0, 443, 65_536, 1.5, "80"]) }),
      asJson({ ACME: pick([true, { Email: oddName() }, { Email: "a@b.test", CA: oddName() }]) }),
    ]),
  }),
  () => ({
    method: "PUT",
    path: `/shoal/v1/destinations/${pick(["ops", `x${oddName()}`])}`,
    body: pick([
      badText(),
      asJson({ type: oddName(), url: "http://127.0.0.1:1/" }),
      asJson({ type: "webhook", url: oddName() }),
      asJson({ type: "webhook", url: "https://127.0.0.1:1/", ca: oddName() }),
      asJson({ type: "slack", url: "http://127.0.0.1:1/", headers: { a: `${oddName()}\n` } }),
      asJson({ type: "heartbeat", url: "http://127.0.0.1:1/", intervalSeconds: pick([0, 1e99]) }),
    ]),
  }),
  () => ({ method: "POST", path: `/shoal/v1/destinations/x${oddName()}/test` }),
  () => ({
    method: "DELETE",
    path: `/shoal/v1/${pick(["destinations", "silences"])}/x${oddName()}`,
  }),
  () => ({
    method: "POST",
    path: "/shoal/v1/silences",
    body: pick([
      badText(),
      asJson({ durationSeconds: 60 }),
      asJson({ kind: "node-down", durationSeconds: pick([0, -1, 1.5, 1e99, "1h"]) }),
      asJson({ [pick(["kind", "node", "service", "stack"])]: `x${oddName()}`, durationSeconds: 1 }),
    ]),
  }),
  () => ({ method: "GET", path: `/shoal/v1/why/${oddName()}` }),
  () => ({ method: "GET", path: `/shoal/v1/alerts?wait=x${oddName()}` }),
  () => ({ method: "GET", path: `/shoal/v1/use?service=x${oddName()}` }),
  () => ({ method: "GET", path: `/shoal/v1/${pick(["nodes", "tasks"])}/x${oddName()}/use` }),
  () => ({
    method: "POST",
    path: `/shoal/v1/forward/${oddName()}/${encodeURIComponent(pick(BAD_NUMBERS))}`,
  }),
  () => ({
    method: "GET",
    path: `/shoal/v1/journal?${pick(["since", "until"])}=${pick(["soon", "1x", "-1h", "%00", "x".repeat(50_000)])}`,
  }),
  () => ({
    method: "GET",
    path: `/shoal/v1/journal/at/${pick(["soon", "1x", "-1h", "%00", "x".repeat(50_000)])}`,
  }),
  () => ({ method: "GET", path: `/shoal/v1/program?patch=${oddName()}` }),
  () => ({ method: "POST", path: "/shoal/v1/program/exchange", body: badText() }),
  () => ({
    method: "POST",
    path: `/shoal/v1/stacks/${pick(["shop", oddName()])}/builds`,
    body: badText(),
  }),
  () => ({
    method: "POST",
    path: `/shoal/v1/program/patches/${oddName()}?at=${encodeURIComponent(pick(BAD_NUMBERS))}`,
    body: badText(),
  }),
  () => ({ method: "GET", path: `/shoal/v1/${oddName()}/${oddName()}` }),
];

test(`${CASES} invalid requests are rejected with a message, and nothing is stored`, async () => {
  const before = stored();
  for (let count = 0; count < CASES; count += 1) {
    const call = pick(hostile)();
    expectRefusal(await send(lab, call), call);
    if (lab.ports.proposed.length > 0) throw new Error(`Proposed: ${asJson(call).slice(0, 300)}`);
  }
  expect(stored()).toBe(before);
  expect(bugs).toEqual([]);
});

test("a mutated request is rejected with a message, or its stack can be read, rolled back and removed", async () => {
  let refused = 0;
  const path = "/shoal/v1/stacks/mutated";
  const compose = COMPOSE.replace("8080:", "8081:");
  const good = { ...GOOD_REQUEST, Files: [{ Name: "compose.yaml", Text: compose }] };
  for (let count = 0; count < CASES / 2; count += 1) {
    const Text = asJson(input.mutated(parse(compose))) ?? "";
    const isFile = count % 2 === 0;
    const request = isFile ? { ...good, Files: [{ Name: "f", Text }] } : input.mutated(good);
    const call = { method: "PUT", path, body: asJson(request) ?? "" };
    const before = stored();
    const answer = await send(lab, call);
    if (answer.status !== 200) {
      expectRefusal(answer, call);
      expect(stored()).toBe(before);
      refused += 1;
      continue;
    }
    const uses = ["GET ", "GET /revisions/1", "POST /plan", "POST /rollback?revision=1", "DELETE "];
    for (const [method = "", more = ""] of uses.map((use) => use.split(" "))) {
      const body = more === "/plan" ? { body: call.body } : {};
      const used = await send(lab, { method, path: `${path}${more}`, ...body });
      if (used.status >= 300) throw new Error(`${method} ${more}: ${used.text} after ${call.body}`);
    }
  }
  expect(refused).toBeGreaterThan(CASES / 8);
  // Some mutations must be valid, or the code after validation is never tested.
  expect(refused).toBeLessThan((CASES / 2) * 0.97);
  expect([bugs, at({}, "polluted")]).toEqual([[], undefined]);
});

test("a body above the limit is rejected before it is read", async () => {
  const body = new Uint8Array(17 * MIB).fill(0x20);
  for (const type of ["application/yaml", "application/json"]) {
    const call = { method: "PUT", path: STACK, body, type };
    expectRefusal(await send(lab, call), { ...call, body: "" });
  }
});

test("a restore with an invalid parameter is rejected", async () => {
  const { local } = lab.ports;
  const call = { method: "POST", path: RESTORE, body: "x" };
  expect((await send(lab, call)).status).toBe(503);
  lab.ports.local = { ...local, state: "inactive", isManager: false };
  const odd = { ...call, path: `${RESTORE}?availability=${"x".repeat(5_000)}` };
  expectRefusal(await send(lab, odd), odd);
  lab.ports.local = local;
});

test("every documented path that takes a body or a parameter is fuzzed", () => {
  const calls = hostile.flatMap((make) => Array.from({ length: 50 }, () => make().path));
  const called = [...new Set([...calls, RESTORE].map((path) => path.replace(/\?.*/, "")))];
  // These take only a node reference, which is resolved outside the handler, or an ETag, which is only compared.
  const elsewhere = ["/shoal/v1/net/doctor", "/shoal/v1/nodes/{id}/program", "/shoal/v1/picture"];
  const open = Object.entries(buildOpenApi(ALL_ROUTES).paths).filter(([path, item]) => {
    const takes = /"(?:requestBody|parameters)":/.test(JSON.stringify(item));
    const shape = new RegExp(`^${path.replaceAll(/\{\w+\}/g, "[^/]+")}$`);
    return takes && !elsewhere.includes(path) && !called.some((one) => shape.test(one));
  });
  expect(open.map(([path]) => path)).toEqual([]);
});
