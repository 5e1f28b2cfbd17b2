import { entranceOf } from "../../../../../net/proxy/trust.ts";
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { routeAlertsOf } from "../../../../../agent/api/routes/monitoring/alerts.ts";
import { renderIngress } from "../../../../../agent/client/cli/ingress/ingress-list.ts";
import type { LeaderDeps } from "../../../../../agent/features/ingress/certificates/leader-deps.ts";
import { watchUsers } from "../../../../../agent/features/ingress/certificates/served-users.ts";
import { confirmationController } from "../../../../../agent/features/ingress/routes/confirm.ts";
import { problemsOf } from "../../../../../agent/features/ingress/routes/problems.ts";
import { ingressStatus } from "../../../../../agent/features/ingress/routes/status.ts";
import {
  proxyInfos,
  proxyProblems,
  type ProxyReport,
} from "../../../../../agent/features/ingress/routes/proxy-status.ts";
import { planAllocation } from "../../../../../core/allocator/allocate.ts";
import { protectionsOf } from "../../../../../core/allocator/confirmed-protection.ts";
import { assert } from "../../../../../core/assert.ts";
import { sharedItems } from "../../../../../core/dispatcher/assignments.ts";
import { routesDigest } from "../../../../../core/ingress/digest.ts";
import { STACK_LABEL } from "../../../../../core/objects/stack.ts";
import type { TaskStatus } from "../../../../../core/objects/task.ts";
import { CA_PEM, makeNode, makeTask, NODE_ID } from "../../fake-ports.ts";
import { type ApiLab, createLab, serviceSpec } from "../../lab.ts";
import type { IngressStatus } from "../../../../../agent/specs/ingress.ts";

const PATH = "/shoal/v1/ingress";
let lab: ApiLab;

beforeEach(() => {
  lab = createLab();
  setLevel(3);
});
afterEach(() => lab.engine.stop());

function setLevel(level: number): void {
  const cluster = lab.ports.rows.cluster();
  assert(cluster !== undefined, "no cluster");
  lab.ports.put("cluster", { ...cluster, level });
  lab.ports.put(
    "node",
    makeNode(NODE_ID, "alpha", {
      role: "manager",
      level,
      description: { ...makeNode("", "alpha").description!, knows: ["stack"] },
    }),
  );
}

function allocate(): void {
  const { rows: view, random } = lab.ports;
  const nowMs = lab.ports.nowMs();
  lab.ports.applyEach(planAllocation({ view, nowMs, random }).actions, nowMs);
}

async function create(Name: string, labels: Record<string, string>, rest = {}) {
  const [stack, short] = Name.split("_");
  const Labels = { ...labels, ...(short ? { [STACK_LABEL]: stack } : {}) };
  const answer = await lab.call("POST", "/services/create", serviceSpec({ Name, Labels, ...rest }));
  allocate();
  return answer;
}

const host = (name: string, path = "/") => ({
  "shoal.ingress.host": name,
  "shoal.ingress.path": path,
});
const enable = (body: object = {}) => lab.call("PUT", PATH, body);
const status = async () => (await lab.call("GET", PATH)).body as IngressStatus;
const proxy = () => lab.ports.rows.serviceByName("shoal-ingress");

describe("rules", () => {
  const withRule = (field: string, value: string) => ({
    ...host("a.test"),
    [`shoal.ingress.${field}`]: value,
  });
  const createSecret = (Name: string, text: string) =>
    lab.call("POST", "/secrets/create", {
      Name,
      Data: btoa(text),
      Labels: { [STACK_LABEL]: "shop" },
    });

  test("trusting a node's address gets a warning", async () => {
    setLevel(4);
    const warns = async (range: string) =>
      (await enable({ TrustedProxies: [range] })).text.includes("proxies include alpha");
    expect([await warns("0.0.0.0/0"), await warns("203.0.113.0/24"), await warns("::/0")]).toEqual([
      true,
      false,
      true,
    ]);
  });

  test("the trusted proxies stay while a password depends on them", async () => {
    setLevel(4);
    await enable({ TrustedProxies: ["::1"] });
    await lab.call("POST", "/secrets/create", { Name: "admins", Data: btoa("ann:secret") });
    await create("web", { ...withRule("basic-auth", "admins"), "shoal.ingress.tls": "off" });
    expect((await enable({ TrustedProxies: [] })).text).toContain("remove its tls=off first");
  });

  test("a stack's status names the services that an earlier revision has protected", async () => {
    setLevel(4);
    for (const labels of [withRule("allow", "::1"), {}]) {
      const deploy = {
        labels: {
          ...labels,
          ...("shoal.ingress.host" in labels && { "shoal.ingress.port": "80" }),
        },
      };
      const Text = JSON.stringify({ services: { web: { image: "app", deploy } } });
      const Files = [{ Name: "compose.yaml", Text }];
      expect((await lab.call("PUT", "/shoal/v1/stacks/shop", { Files })).text).toContain("Changes");
    }
    const { body } = await lab.call("GET", `${PATH}?stack=shop`);
    expect(body).toMatchObject({ Routes: [], ProtectedServices: ["shop_web"] });
  });

  test("rules and trusted proxies need feature level 4", async () => {
    expect((await create("web", withRule("allow", "::1"))).text).toContain("feature level 4");
    expect((await enable({ TrustedProxies: ["::1"] })).text).toContain("feature level 4");
    setLevel(4);
    expect((await enable({ ProxyProtocol: true })).text).toContain("--trusted-proxy");
    expect((await enable({ TrustedProxies: ["::1 }"] })).text).toContain("not an address");
    const trust = { TrustedProxies: ["::1"], ProxyProtocol: true };
    await enable(trust);
    expect((await enable()).body).toMatchObject(trust);
    expect((await enable({ TrustedProxies: [] })).body).toMatchObject({ ProxyProtocol: false });
  });

  test.each([
    ["allow", "", "not an address"],
    ["allow", "10.0.0.0/33", "not an address"],
    ["allow", "010.0.0.1", "not an address"],
    ["basic-auth", "ann:password", "not the name of a secret"],
    ["basic-auth", "missing", "does not exist"],
    ["headers", "X-Robots-Tag: a\rb", "on each line"],
    ["headers", "X-Robots-Tag: none X-Frame-Options: DENY", "on each line"],
    ["headers", "Content-Length: 1", "not supported"],
    ["redirect-from", "a.test", "listed twice"],
    ["redirect-from", "https://b.test", "not a hostname"],
    ["strip-prefix", "true", "without a path"],
    ["strip-prefix", "/", "first segments"],
    ["strip-prefix", "/app", "first segments"],
  ])("%s=%j is refused", async (field, value, text) => {
    setLevel(4);
    expect(await create("web", withRule(field, value))).toMatchObject({
      status: 400,
      text: expect.stringContaining(text),
    });
  });

  test("users come only from a valid secret of the same stack, which then cannot be removed", async () => {
    setLevel(4);
    await createSecret("shop_users", "ann:1\n");
    await createSecret("shop_bad", "ann:1\nbob\n");
    expect((await create("bank_web", withRule("basic-auth", "shop_users"))).text).toContain(
      "has no secret",
    );
    expect((await create("shop_web", withRule("basic-auth", "bad"))).text).toContain(
      "line 2 is not USER:PASSWORD",
    );
    const labels = withRule("basic-auth", "users");
    expect((await create("shop_web", { ...labels, "shoal.ingress.tls": "off" })).text).toContain(
      "needs HTTPS",
    );
    expect((await create("shop_web", labels)).status).toBe(201);
    expect((await lab.call("DELETE", "/secrets/shop_users")).text).toContain("is in use");
  });

  test("the proxies get the users of a route that outlasts its label", async () => {
    setLevel(4);
    await createSecret("shop_users", "ann:1\n");
    await create("shop_web", withRule("basic-auth", "users"));
    const { rows, vault } = lab.ports;
    const service = rows.serviceByName("shop_web")!;
    const Labels = { ...host("a.test"), [STACK_LABEL]: "shop" };
    lab.ports.put("service", { ...service, spec: { ...service.spec, Labels } });
    const manager = { readLocal: (read: (view: unknown) => unknown) => read(rows) };
    const deps = { manager, vault, onChanges: () => undefined } as unknown as LeaderDeps;
    const served = watchUsers(deps, () => undefined)();
    expect([...(served?.values() ?? [])].map(({ auth }) => auth)).toEqual(["shop/users"]);
  });

  test("missing users are a problem of their own route", async () => {
    setLevel(4);
    await enable();
    await create("shop_web", host("a.test", "/admin"));
    await create("bank_web", host("b.test"));
    const { rows } = lab.ports;
    const report = { nodeId: NODE_ID, isServing: true, certificateIds: [], oldWorkers: 0 };
    const reports = [{ ...report, routesWithoutUsers: ["a.test/admin"] }];
    const problemsIn = (name: string) => {
      const input = { services: [rows.serviceByName(name)!], reports, isScoped: true, nowMs: 0 };
      return problemsOf(ingressStatus(rows, input)).join();
    };
    expect(problemsIn("shop_web")).toContain("Route a.test/admin answers with 503 on alpha");
    expect(problemsIn("bank_web")).not.toContain("users");
  });

  test("a node that is down is not said to have stopped serving", async () => {
    await enable();
    const node = lab.ports.rows.node(NODE_ID)!;
    lab.ports.put("node", { ...node, status: { ...node.status, state: "down" } });
    expect(proxyProblems(proxyInfos(lab.ports.rows, [])).join()).toMatch(
      /No proxy is up to date on alpha: .*serves without later routes and rules/,
    );
  });

  test.each([
    ["running", true],
    ["orphaned", true],
    ["shutdown", undefined],
  ] as const)(
    "the proxy of a drained node that is down may be stale unless it was shut down: %s",
    async (state, is) => {
      await enable();
      const { rows } = lab.ports;
      const node = rows.node(NODE_ID)!;
      const spec = { ...node.spec, Availability: "drain" } as const;
      lab.ports.put("node", { ...node, spec, status: { ...node.status, state: "down" } });
      const task = makeTask(rows.serviceByName("shoal-ingress")!, "proxy1", { nodeId: NODE_ID });
      lab.ports.put("task", {
        ...task,
        desiredState: "shutdown",
        status: { ...task.status, state },
      });
      expect(proxyInfos(rows, [])[0]?.MayBeStale).toBe(is);
      // A constraint cannot stop that proxy either.
      const proxy = structuredClone(rows.serviceByName("shoal-ingress")!);
      proxy.spec.TaskTemplate.Placement = { Constraints: ["node.hostname==other"] };
      lab.ports.put("service", proxy);
      expect(proxyInfos(rows, [])[0]?.MayBeStale).toBe(is);
    },
  );

  test("the proxy of a ready node may be stale if it does not report, or is behind", async () => {
    await enable();
    const { rows } = lab.ports;
    const task = makeTask(rows.serviceByName("shoal-ingress")!, "proxy1", { nodeId: NODE_ID });
    lab.ports.put("task", { ...task, status: { ...task.status, state: "running" } });
    const report = { nodeId: NODE_ID, isServing: true, certificateIds: [], oldWorkers: 0 };
    // The node may not have got the latest settings yet.
    const entrances = [entranceOf(rows.cluster()?.ingress), "80 443 7"];
    const states = entrances.map(
      (entrance) => proxyInfos(rows, [{ ...report, entrance }])[0]?.State,
    );
    expect(states).toEqual(["serving", "starting"]);
    const reports = [[report], [], [{ ...report, isBehind: true as const }]];
    expect(reports.map((it) => proxyInfos(rows, it)[0]?.MayBeStale)).toEqual([
      undefined,
      true,
      true,
    ]);
  });

  test("a stack's protection is confirmed from when all proxies have it until it changes", async () => {
    setLevel(4);
    await enable();
    await create("shop_web", withRule("allow", "::1"));
    const { rows } = lab.ports;
    const task = makeTask(proxy()!, "proxy1", { nodeId: NODE_ID });
    lab.ports.put("task", { ...task, status: { ...task.status, state: "running" } });
    const confirm = async (more: Partial<ProxyReport> = {}) => {
      const routes = rows
        .services()
        .map(({ spec, routing }) => ({ name: spec.Name, routes: routing?.routes ?? [] }));
      const report = { nodeId: NODE_ID, isServing: true, certificateIds: [], oldWorkers: 0 };
      const manager = {
        readLocal: (read: (view: unknown) => unknown) => read(rows),
        propose: (actions: never) => lab.ports.applyEach(actions, lab.ports.nowMs()),
      } as never;
      const askProxies = async () => [{ ...report, routesDigest: routesDigest(routes), ...more }];
      const pass = await confirmationController({ manager, askProxies }).start({} as never);
      await pass();
      return isConfirmed();
    };
    const isConfirmed = async () =>
      (await lab.call("GET", `${PATH}?stack=shop`)).text.includes("IsProtectionConfirmed");
    const allow = async (range: string) => {
      const { id, version, spec } = rows.serviceByName("shop_web")!;
      const Labels = { ...spec.Labels, "shoal.ingress.allow": range };
      await lab.call("POST", `/services/${id}/update?version=${version}`, { ...spec, Labels });
      expect(await isConfirmed()).toBe(false);
      allocate();
      allocate();
      return isConfirmed();
    };
    expect(await confirm({ routesDigest: routesDigest([]) })).toBe(false);
    expect(await confirm({ isBehind: true })).toBe(false);
    expect(await confirm()).toBe(true);
    // The node may have gone down with the version in between.
    expect([await allow("::/0"), await allow("::1"), await confirm()]).toEqual([
      false,
      false,
      true,
    ]);

    const node = rows.node(NODE_ID)!;
    lab.ports.put("node", { ...node, status: { ...node.status, state: "down" } });
    await create("bank_web", { ...host("b.test"), "shoal.ingress.allow": "::1" });
    await create("shop_blog", host("c.test"));
    expect(await isConfirmed()).toBe(true);
    await lab.call("DELETE", "/services/shop_web");
    expect([await isConfirmed(), await confirm()]).toEqual([false, false]);
  });

  test("a protected route that passes to another service needs a new confirmation", async () => {
    setLevel(4);
    await enable();
    await create("shop_old", withRule("allow", "::1"));
    const before = protectionsOf(lab.ports.rows).get("shop");
    await lab.call("DELETE", "/services/shop_old");
    await create("shop_web", withRule("allow", "::1"));
    expect(protectionsOf(lab.ports.rows).get("shop") ?? before).not.toBe(before);
  });

  test("a protected route needs a new confirmation once its service reaches the nodes", async () => {
    setLevel(4);
    await enable();
    await create("shop_web", withRule("allow", "::1"));
    const { endpoint: _, ...unallocated } = lab.ports.rows.serviceByName("shop_web")!;
    const after = protectionsOf(lab.ports.rows).get("shop");
    lab.ports.put("service", unallocated);
    expect(protectionsOf(lab.ports.rows).get("shop")).not.toBe(after);
  });

  test.each([
    [3, true],
    [4, false],
  ])("a change of protocol beside a proxy of level %d gets a warning: %p", async (level, warns) => {
    setLevel(4);
    await enable();
    const { rows } = lab.ports;
    const task = makeTask(rows.serviceByName("shoal-ingress")!, "proxy1", { nodeId: NODE_ID });
    lab.ports.put("task", { ...task, status: { ...task.status, state: "running" } });
    lab.ports.put("node", { ...rows.node(NODE_ID)!, level });
    expect((await create("web", host("a.test"))).text).not.toContain("can lose requests");
    const { id, version, spec } = rows.serviceByName("web")!;
    const Labels = { ...spec.Labels, "shoal.ingress.protocol": "h2c" };
    const { text } = await lab.call("POST", `/services/${id}/update?version=${version}`, {
      ...spec,
      Labels,
    });
    expect(text.includes("can lose requests")).toBe(warns);
  });

  test("a protected route gets a warning while a proxy's node is out of reach", async () => {
    setLevel(4);
    const cluster = lab.ports.rows.cluster() ?? expect.unreachable();
    lab.ports.put("cluster", { ...cluster, staleProxies: [{ nodeIds: [NODE_ID], addresses: [] }] });
    const closed = await create("web", { ...host("a.test"), "shoal.ingress.allow": "::1" });
    expect(closed.text).toContain("without the latest protection");
    expect((await create("other", host("b.test"))).text).not.toContain("latest protection");
    const update = (query: string) => {
      const { id, version, spec } = lab.ports.rows.serviceByName("web")!;
      const Labels = { ...spec.Labels, "shoal.ingress.allow": "::/0" };
      return lab.call("POST", `/services/${id}/update?version=${version}${query}`, {
        ...spec,
        Labels,
      });
    };
    await update("");
    lab.ports.put("cluster", { ...cluster, staleProxies: [{ nodeIds: [NODE_ID], addresses: [] }] });
    expect((await update("&rollback=previous")).text).toContain("without the latest protection");
  });

  test.each([
    ["false", "set its strip-prefix to /app"],
    ["true", "set its strip-prefix to /app"],
    ["/ap", "first segments"],
    ["/app/", undefined],
  ])("a protected path below a removed prefix, with strip-prefix=%s", async (value, advice) => {
    setLevel(4);
    await enable();
    const { text } = await create("web", {
      ...host("a.test", "/app"),
      "shoal.ingress.strip-prefix": "true",
      "shoal.ingress.x.host": "a.test",
      "shoal.ingress.x.path": "/app/admin",
      "shoal.ingress.x.allow": "::1",
      "shoal.ingress.x.strip-prefix": value,
    });
    if (advice) expect(text).toContain(advice);
    else expect(text).not.toMatch(/strip-prefix|is protected/);
  });

  test("the advice on a removed prefix follows the nearest route above", async () => {
    setLevel(4);
    await enable();
    const stripped = (name: string, path: string, prefix = "true") => ({
      [`shoal.ingress.${name}.host`]: "a.test",
      [`shoal.ingress.${name}.path`]: path,
      [`shoal.ingress.${name}.strip-prefix`]: prefix,
    });
    const { text } = await create("web", {
      ...stripped("a", "/app"),
      ...stripped("b", "/app/v2"),
      ...stripped("c", "/app/v2/admin", "/app/v2"),
      "shoal.ingress.c.allow": "::1",
    });
    expect(text).toContain("open at a.test/app/admin: protect or remove that too");
  });

  test("a way around a protected path gets a warning, and old proxies get no route of its hostname", async () => {
    setLevel(4);
    await create("other", host("a.test", "/other"));
    const admin = {
      "shoal.ingress.x.host": "a.test",
      "shoal.ingress.x.path": "/admin",
      "shoal.ingress.x.allow": "::1",
    };
    expect((await create("web", { ...host("a.test,b.test"), ...admin })).text).toContain(
      "open at b.test/admin",
    );
    const { rows } = lab.ports;
    const sent = [...sharedItems(rows).values()].flatMap(({ kind, body }) => {
      if (kind !== "service") return [];
      const target = rows.service(body.serviceId) ? "tasks" : "nothing";
      return (body.routes ?? []).map(({ host: name, path }) => `${name}${path} ${target}`);
    });
    expect(sent.sort()).toEqual([
      "a.test/ nothing",
      "a.test/.. tasks",
      "a.test/../admin tasks",
      "a.test/../other tasks",
      "a.test/admin nothing",
      "a.test/other nothing",
      "b.test/ tasks",
    ]);
  });
});

describe("routes", () => {
  test("a route needs feature level 3, and warns while ingress is off", async () => {
    setLevel(2);
    expect((await create("web", host("a.example"))).text).toContain("feature level 3");
    expect((await enable()).text).toContain("feature level 3");
    setLevel(3);
    expect((await create("web", host("a.example"))).text).toContain("shoal ingress enable");
    expect((await lab.call("GET", "/shoal/v1/why/web")).text).toContain("Ingress is disabled");
  });

  test("a stack shares its hostname by path, and other stacks get neither it nor its owner's name", async () => {
    expect((await create("bank_web", host("x.e.test"))).status).toBe(201);
    expect((await create("bank_api", host("x.e.test", "/api"))).status).toBe(201);
    expect((await create("bank_two", host("X.e.test"))).text).toContain(
      "belongs to service bank_web",
    );
    for (const labels of [host("x.e.test", "/other"), host("*.e.test")]) {
      for (const name of ["shop_web", "loner"]) {
        const { status: code, text } = await create(name, labels);
        expect([code, text]).toEqual([400, expect.stringContaining("another stack")]);
        expect(text).not.toContain("bank");
      }
    }
  });

  test("labels in the wrong place, typos and unreachable networks are refused", async () => {
    const inContainer = { container: { Labels: host("a.example") } };
    expect((await create("web", {}, inContainer)).text).toContain("deploy.labels");
    expect((await create("web", { "shoal.ingres.host": "a" })).text).toContain(
      "shoal.ingress.host",
    );
    const onHost = { template: { Networks: [{ Target: "host" }] } };
    expect((await create("web", host("a.example"), onHost)).text).toContain(
      "use an overlay network",
    );
    expect(lab.ports.rows.serviceByName("web")).toBeUndefined();
  });

  test("one deployment can swap routes between its services, but not repeat one", async () => {
    const deploy = async (a: string, b: string) => {
      const service = (path: string) => ({
        image: "app",
        deploy: { labels: host("x.test", path) },
      });
      const Text = JSON.stringify({ services: { a: service(a), b: service(b) } });
      const body = { Files: [{ Name: "c.yaml", Text }], ResolveImage: "never" };
      const answer = await lab.call("PUT", "/shoal/v1/stacks/shop", body);
      allocate();
      return answer.text;
    };
    await deploy("/", "/api");
    await deploy("/api", "/");
    expect(await deploy("/", "/")).toContain("route x.test belongs to service");
    const { Routes } = await status();
    expect(Routes.map(({ URL, Service, IsActive }) => [URL, Service, IsActive])).toEqual([
      ["https://x.test/", "shop_b", true],
      ["https://x.test/api", "shop_a", true],
    ]);
  });
});

describe("settings", () => {
  test("a later request keeps other settings, and replaces the proxies only if it must", async () => {
    await enable({
      Image: "proxy:1",
      ACME: { Email: "a@b.test", Directory: "https://ca.test/d", CA: `junk\r\n${CA_PEM}` },
    });
    const first = proxy()?.specVersion;
    expect((await enable({ MaxOldWorkers: 3, ACME: { Email: "c@b.test" } })).body).toMatchObject({
      Image: "proxy:1",
      MaxOldWorkers: 3,
      ACME: {
        Email: "c@b.test",
        Directory: "https://ca.test/d",
        CA: expect.stringMatching(/^-----BEGIN/),
      },
    });
    expect(proxy()?.specVersion).toBe(first);
    expect((await enable({ ACME: { Directory: "https://other.test/" } })).text).not.toContain(
      "BEGIN",
    );
    expect((await enable({ ACME: false, Restart: true })).body).toMatchObject({ ACME: false });
    expect(proxy()?.spec.TaskTemplate.ForceUpdate).toBe(1);
  });

  test.each([
    [{ HTTPPort: 443 }, "cannot share port 443"],
    [{ Image: "Not An Image" }, "not a valid repository"],
    [{ Constraints: ["edge"] }, "constraint"],
    [{ ACME: { Directory: "https://ca.test/" } }, "--acme-email"],
    [{ ACME: { Email: "ops" } }, "not an email address"],
    [{ ACME: { Email: "a@b.test", Directory: "http://ca.test/" } }, "not an https:// URL"],
    [{ ACME: { Email: "a@b.test", CA: "hello" } }, "contains no certificate"],
    [{ ACME: { Email: "a@b.test", CA: CA_PEM.replace(/\n.{8}/, "\n") } }, "is damaged"],
    [{ Port: 80 }, "Port"],
  ])("%j is refused", async (body, text) => {
    const answer = await enable(body);
    expect([answer.status, answer.text]).toEqual([400, expect.stringContaining(text)]);
    expect(lab.ports.rows.cluster()?.ingress).toBeUndefined();
  });

  test("the proxy and the routing mesh never share a port", async () => {
    const publish = (PublishedPort: number) => ({
      EndpointSpec: { Ports: [{ TargetPort: 80, PublishedPort }] },
    });
    await create("old", {}, publish(80));
    expect((await enable()).text).toContain("service old publishes port 80");
    expect((await enable({ HTTPPort: 81 })).status).toBe(200);
    expect((await create("thief", {}, publish(443))).text).toContain("shoal-ingress");
  });

  test("only the ingress routes change the proxy's service", async () => {
    await enable();
    await enable({ Restart: true });
    const update = `/services/shoal-ingress/update?version=${proxy()?.version}`;
    const spec = serviceSpec({ Name: "shoal-ingress", Mode: { Global: {} } });
    for (const answer of [
      await lab.call("POST", update, spec),
      await lab.call("POST", `${update}&rollback=previous`, spec),
      await lab.call("DELETE", "/services/shoal-ingress"),
    ])
      expect(answer.text).toContain("managed by shoal");
    for (const _ of [1, 2]) expect((await lab.call("DELETE", PATH)).status).toBe(204);
    expect([proxy(), lab.ports.rows.cluster()?.ingress]).toEqual([undefined, undefined]);
  });

  test("a user's service cannot pass for the proxy", async () => {
    expect((await create("shoal-ingress", { "shoal.ingress-proxy": "true" })).status).toBe(400);
    await create("shoal-ingress", {});
    expect((await enable()).text).toContain("which is in use");
    await lab.call("DELETE", PATH);
    expect(proxy()).toBeDefined();
  });
});

test("the status explains each proxy and each route that does not work", async () => {
  await enable({ HTTPSPort: 8443 });
  await create("web", { ...host("a.example"), "shoal.ingress.port": "81" });
  const run = (name: string, nodeId: string, set: Partial<TaskStatus> = {}) => {
    const service = lab.ports.rows.serviceByName(name);
    assert(service !== undefined, "no service");
    const task = makeTask(service, `${name}${nodeId}`, { nodeId });
    lab.ports.put("task", { ...task, status: { ...task.status, state: "running", ...set } });
  };
  for (const [offset, id] of ["busy", "pulling", "old"].entries()) {
    const place = { index: 10 + offset, meshAddress: `10.255.0.${10 + offset}` };
    lab.ports.put("node", makeNode(id, id, { ...place, level: id === "old" ? 2 : 3 }));
  }
  run("web", NODE_ID, { portsSeen: [{ port: "81/tcp", isOpen: false }] });
  run("shoal-ingress", NODE_ID);
  run("shoal-ingress", "busy");
  run("shoal-ingress", "pulling", { state: "rejected", err: "No such image" });
  const nodes: ProxyReport[] = [
    { nodeId: NODE_ID, isServing: true, certificateIds: [], oldWorkers: 0 },
    {
      nodeId: "busy",
      isServing: false,
      problem: "port 80 is in use",
      certificateIds: [],
      oldWorkers: 0,
    },
  ];
  lab.ports.callLeader = async () => ({ nodes: nodes.slice(0, 1) }) as never;
  expect(renderIngress(await status())).toContain("up to date; starting, or not updated yet: busy");
  lab.ports.callLeader = async () => ({ nodes }) as never;

  const listing = renderIngress(await status());
  expect(listing).toMatch(/https:\/\/a.example:8443\/ +web:81 +1 +none/);
  expect(listing).toContain("1 of 4 serving");
  const why = (await lab.call("GET", "/shoal/v1/why/web")).text;
  for (const text of [
    "on busy: port 80 is in use",
    "on pulling: No such image",
    "on old: the node's shoal is too old",
    "do not listen on port 81",
    "No certificate for a.example",
  ]) {
    expect(listing).toContain(text);
    expect(why).toContain(text);
  }
});

test.each([true, false])("why agrees with the alert on clients' errors: %p", async (isFailing) => {
  await enable();
  const labels = { ...host("a.example"), "shoal.ingress.port": "81" };
  await create("web", labels, { Mode: { Replicated: { Replicas: 1 } } });
  const task = makeTask(lab.ports.rows.serviceByName("web") ?? expect.unreachable(), "web1", {
    nodeId: NODE_ID,
  });
  lab.ports.put("task", { ...task, status: { ...task.status, state: "running" } });
  const failing = { serviceName: "web", route: "a.example/", errorCount: 12, ageMs: 0 };
  lab.ports.use = async () => [
    { nodeId: NODE_ID, tasks: [], failingRoutes: isFailing ? [failing] : [] },
  ];
  const { body, text } = await lab.call("GET", "/shoal/v1/why/web");
  expect(body).toMatchObject({ isHealthy: !isFailing });
  expect(text.includes("answers only with errors")).toBe(isFailing);
});

test("a stack's state agrees with the alert on clients' errors", async () => {
  await enable();
  const web = {
    image: "app",
    deploy: { labels: { ...host("a.example"), "shoal.ingress.port": "81" } },
  };
  const Files = [{ Name: "c.yaml", Text: JSON.stringify({ services: { web } }) }];
  await lab.call("PUT", "/shoal/v1/stacks/shop", { Files, ResolveImage: "never" });
  allocate();
  const service = lab.ports.rows.serviceByName("shop_web") ?? expect.unreachable();
  const task = makeTask(service, "web1", { nodeId: NODE_ID });
  lab.ports.put("task", { ...task, status: { ...task.status, state: "running" } });
  const failing = { serviceName: "shop_web", route: "a.example/", errorCount: 12, ageMs: 0 };
  lab.ports.use = async () => [{ nodeId: NODE_ID, tasks: [], failingRoutes: [failing] }];
  const read = async (path: string) => (await lab.call("GET", `/shoal/v1/stacks${path}`)).body;
  expect([await read(""), await read("/shop?alerts=1"), await read("/shop")]).toMatchObject([
    [{ State: "starting" }],
    { State: "starting", Services: [{ HasFailingRoute: true }] },
    { State: "running" },
  ]);
});

test("a request for probes shows in the stack until its route has answered", async () => {
  setLevel(4);
  await enable();
  const labels = { ...host("a.example"), "shoal.ingress.port": "81" };
  const Text = JSON.stringify({ services: { web: { image: "app", deploy: { labels } } } });
  const path = "/shoal/v1/stacks/shop";
  await lab.call("PUT", path, { Files: [{ Name: "c.yaml", Text }], ResolveImage: "never" });
  allocate();
  const { rows } = lab.ports;
  const stack = rows.stackByName("shop") ?? expect.unreachable();
  const { supervision: _, ...ended } = stack.revisions[0] ?? expect.unreachable();
  const set = { revisions: [ended] };
  await lab.ports.propose([{ type: "update", table: "stack", id: stack.id, set }]);
  const service = rows.serviceByName("shop_web") ?? expect.unreachable();
  const task = makeTask(service, "web1", { nodeId: NODE_ID });
  const portsSeen = ["81/tcp", "81/http"].map((port) => ({ port, isOpen: true }));
  lab.ports.put("task", { ...task, status: { ...task.status, state: "running", portsSeen } });
  expect((await lab.call("POST", `${path}/probe`)).status).toBe(200);
  expect((await lab.call("GET", path)).body).toMatchObject({
    Services: [{ Probe: { Unanswered: expect.stringContaining("a.example/") } }],
  });
});

test.each([
  ["No ingress proxy responds", 1],
  ["An ingress proxy does not respond", 0],
])("the alert %j takes %d services down", async (title, count) => {
  await enable();
  const { rows } = lab.ports;
  const id = `route/${rows.serviceByName("shoal-ingress")?.id}`;
  const report = async () => ({ alerts: [{ id, title, severity: "critical", consequences: [] }] });
  const deps = {
    health: async () => ({ report }),
    logs: { readLocal: (read: (view: typeof rows) => unknown) => read(rows) },
  };
  expect((await routeAlertsOf(deps as never, ["web"])).size).toBe(count);
});

test.each([
  ["critical", ["closed"]],
  ["warning", []],
])("a %s alert for old proxies takes down the services %j", async (severity, names) => {
  const routing = (rules?: object) => ({ routing: { routes: [{ rules }] } });
  const services: Record<string, object> = { open: routing(), closed: routing({ allow: ["::1"] }) };
  await enable();
  const { rows } = lab.ports;
  const view: unknown = Object.create(rows, { service: { value: (id: string) => services[id] } });
  const id = `old-proxy/${rows.serviceByName("shoal-ingress")?.id}`;
  const deps = {
    health: async () => ({
      report: async () => ({ alerts: [{ id, severity, consequences: [] }] }),
    }),
    logs: { readLocal: (read: (it: unknown) => unknown) => read(view) },
  };
  expect([...(await routeAlertsOf(deps as never, ["open", "closed"])).keys()]).toEqual(names);
});

test.each<[string, object[], number, number]>([
  ["serve", [{ isServing: true }, { isServing: true }], 0, 1],
  ["all hang", [{ isHung: true }, { isHung: true }], 1, 3],
  ["are slow once", [{ isHung: true }, { isHung: true }, { isServing: true }], 0, 3],
  ["do not all hang", [{ isHung: true }, { isServing: true }], 0, 2],
  ["cannot be asked", [{}, {}], 0, 2],
])("proxies that %s, before any alert", async (_title, reports, downCount, callCount) => {
  await enable();
  const { rows } = lab.ports;
  const nodes = [NODE_ID, "n2"].map((nodeId, at) => ({ nodeId, problem: "why", ...reports[at] }));
  lab.ports.put("node", makeNode("n2", "beta"));
  for (const { nodeId } of nodes) {
    const task = makeTask(proxy() ?? expect.unreachable(), `p-${nodeId}`, { nodeId });
    lab.ports.put("task", { ...task, status: { ...task.status, state: "running" } });
  }
  let calls = 0;
  const deps = {
    health: async () => ({ report: async () => ({ alerts: [] }) }),
    logs: { readLocal: (read: (view: typeof rows) => unknown) => read(rows) },
    callLeader: async (_: string, { nodeId }: { nodeId?: string }) => {
      calls += 1;
      if (calls > 2 && reports[2]) return { nodes: [reports[2]] };
      return { nodes: nodeId === undefined ? nodes : nodes.slice(0, 1) };
    },
  };
  expect([(await routeAlertsOf(deps as never, ["web"])).size, calls]).toEqual([
    downCount,
    callCount,
  ]);
});
