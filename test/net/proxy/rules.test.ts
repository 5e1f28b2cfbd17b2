/** Rules, trusted proxies and the health URL, on Debian's HAProxy in the oldest and newest supported release. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { Agent } from "node:http";
import { connect } from "node:net";
import { digestUsers } from "../../../agent/features/ingress/certificates/served-users.ts";
import { declaredRoutes } from "../../../core/ingress/labels.ts";
import { HEALTH_PATH, RESPONSE_HEADERS, type RouteRules } from "../../../core/objects/ingress.ts";
import { ROUTES_MAP } from "../../../net/proxy/render.ts";
import { RULES_MAP } from "../../../net/proxy/rules.ts";
import { run, waitFor } from "../../../scripts/lab/command.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { certificateFor, createProxy, type Echo, type Proxy, unpackHaproxy } from "./harness.ts";

const HTTPS = { "x-forwarded-proto": "https" };
const TRUST = { trustedProxies: ["127.0.0.1", "10.9.0.0/16"] };
const basic = (user: string) => ({
  ...HTTPS,
  authorization: `Basic ${Buffer.from(user).toString("base64")}`,
});
const usersOf = (name: string, ...users: string[]) => digestUsers(`/${name}`, `id-${name}`, users);
const echoOf = ({ body }: { body: string }) => JSON.parse(body) as Echo;

/** Routes to task 2 by labels, which are given without their prefix. */
function label(proxy: Proxy, labels: Record<string, string>) {
  const entries = Object.entries(labels).map(
    ([name, text]) => [`shoal.ingress.${name}`, text] as const,
  );
  const EndpointSpec = { Ports: [{ TargetPort: proxy.taskPort }] };
  const { routes, problems } = declaredRoutes({
    Labels: Object.fromEntries(entries),
    EndpointSpec,
  });
  expect(problems).toEqual([]);
  return proxy.route(proxy.service("web", routes, [2]));
}

/** Sends the request line as it is, which HTTP clients would normalize. */
function raw(proxy: Proxy, line: string, via = "127.0.0.1") {
  return new Promise<{ status: number; body: string; head: string }>((resolve) => {
    let text = "";
    const socket = connect(proxy.input.settings.httpPort, via);
    socket.write(`${line} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n`);
    socket.on("data", (chunk: Buffer) => (text += chunk.toString())).on("error", () => undefined);
    socket.on("close", () => {
      const [head = "", body = ""] = text.split("\r\n\r\n");
      resolve({ status: Number(head.slice(9, 12)), head, body });
    });
  });
}

describe.each(["stable", "newest"] as const)("HAProxy of Debian's %s release", (release) => {
  let root = "";
  beforeAll(async () => {
    root = await unpackHaproxy(release);
  });
  afterAll(() => rmSync(root, { recursive: true, force: true }));

  async function start(labels: Record<string, string>, settings = {}, noticeSeconds = 0) {
    const proxy = await createProxy(root, noticeSeconds);
    await proxy.startTasks(2);
    await proxy.certify(usersOf("users", "ann:pä ss:1", "bob:2"));
    await proxy.configure({ ...TRUST, ...settings });
    await proxy.start();
    await label(proxy, { host: "a.test", ...labels });
    return proxy;
  }

  test("takes the client and scheme only from trusted proxies, for each request", async () => {
    await using proxy = await start({});
    const agent = new Agent({ keepAlive: true, maxSockets: 1 });
    for (const method of ["GET", "POST"]) {
      const seen = async (chain: string, via = "127.0.0.1") => {
        const headers = chain ? { ...HTTPS, "x-forwarded-for": chain } : {};
        const echo = echoOf(await proxy.call("a.test", "/", { method, headers, agent, via }));
        return ["for", "proto", "port"]
          .map((name) => echo.headers[`x-forwarded-${name}`])
          .join(" ");
      };
      const { httpPort } = proxy.input.settings;
      expect(await seen("192.0.2.1, 198.51.100.7")).toBe("198.51.100.7 https 443");
      expect(await seen("192.0.2.1, 2001:db8::7, 10.9.0.1")).toBe("2001:db8::7 https 443");
      expect(await seen("198.51.100.8:4711")).toBe("198.51.100.8 https 443");
      expect(await seen("192.0.2.1, unknown")).toBe("127.0.0.1 https 443");
      expect(await seen('192.0.2.1, "a, 198.51.100.7, 10.9.0.1')).toBe("198.51.100.7 https 443");
      expect(await seen("")).toBe(`127.0.0.1 http ${httpPort}`);
      expect(await seen("198.51.100.7", "::1")).toBe(`::1 http ${httpPort}`);
    }
    agent.destroy();
    await proxy.certify(await certificateFor("a", "a.test"));
    expect(await proxy.taskOf("a.test", "/", { headers: HTTPS })).toBe(2);
    const { headers } = await proxy.call("a.test", "/x", {
      headers: { "x-forwarded-proto": "http" },
    });
    expect(headers.location).toBe("https://a.test/x");
    await waitFor("the log", () => proxy.output.includes("client=2001:db8::7 "));
    expect(proxy.output).not.toMatch(/WARNING.*(?:config|pars)/);
  });

  test("takes a WebSocket's scheme for that of its handshake", async () => {
    await using proxy = await start({});
    const call = (scheme: string) =>
      proxy.call("a.test", "/", { headers: { "x-forwarded-proto": scheme } });
    for (const [scheme, seen] of Object.entries({ ws: "http 80", WSS: "https 443" })) {
      const { headers } = echoOf(await call(scheme));
      expect(["proto", "port"].map((it) => headers[`x-forwarded-${it}`]).join(" ")).toBe(seen);
    }
    await proxy.certify(await certificateFor("a", "a.test"));
    expect([(await call("ws")).status, (await call("wss")).status]).toEqual([308, 200]);
  });

  test("takes both forms of an IPv4 address for the same client or proxy", async () => {
    await using proxy = await start(
      { allow: "192.0.2.1, ::ffff:198.51.100.0/120, ::/1" },
      { trustedProxies: [...TRUST.trustedProxies, "::ffff:10.8.0.1"] },
    );
    const expected = {
      "192.0.2.1, ::ffff:10.9.0.1": 2,
      "192.0.2.1, 10.8.0.1": 2,
      "192.0.2.1, ::ffff:10.7.0.1": 403,
      "::ffff:192.0.2.1": 2,
      "198.51.100.7": 2,
      "::ffff:198.51.100.7": 2,
      "203.0.113.7": 403,
      "::ffff:203.0.113.7": 403,
      "2001:db8::7": 2,
    };
    const results = Object.keys(expected).map(async (chain) => [
      chain,
      await proxy.taskOf("a.test", "/", { headers: { "x-forwarded-for": chain } }),
    ]);
    expect(Object.fromEntries(await Promise.all(results))).toEqual(expected);
  });

  test("expects the PROXY protocol only from trusted proxies", async () => {
    await using proxy = await start({}, { hasProxyProtocol: true });
    const header = "PROXY TCP6 2001:db8::7 2001:db8::1 4711 443\r\n";
    for (const method of ["GET", "POST"])
      expect(echoOf(await raw(proxy, `${header}${method} /`)).headers).toMatchObject({
        ...HTTPS,
        "x-real-ip": "2001:db8::7",
      });
    expect((await raw(proxy, `${header}GET /`, "::1")).status).toBe(400);
    expect(await proxy.taskOf("a.test", "/", { via: "::1", method: "POST" })).toBe(2);
  });

  test("fails the health URL before it stops, and serves meanwhile", async () => {
    await using proxy = await start({}, {}, 4);
    const health = async () => (await proxy.call("127.0.0.1", HEALTH_PATH)).status;
    expect(await health()).toBe(200);
    const stopped = proxy.kill("SIGUSR1");
    await waitFor("the notice", async () => (await health()) === 503);
    expect(await proxy.taskOf("a.test")).toBe(2);
    await stopped;
    await proxy.start();
    expect(await health()).toBe(200);
  });

  test("fails the health URL for the whole notice, although users are missing", async () => {
    await using proxy = await start({}, {}, 2);
    const labelled = label(proxy, { host: "a.test", "basic-auth": "absent" });
    const stopped = proxy.kill("SIGUSR1");
    const health = async () => (await proxy.call("127.0.0.1", HEALTH_PATH)).status;
    let status = await health();
    while (status === 200) status = await health();
    expect(status).toBe(503);
    await Promise.all([labelled, stopped]);
  });

  test("fails the health URL while its node is removed", async () => {
    await using proxy = await start({});
    for (const status of [503, 200]) {
      proxy.controller.setUnhealthy(status === 503);
      const health = () => proxy.call("127.0.0.1", HEALTH_PATH);
      await waitFor(`status ${status}`, async () => (await health()).status === status);
      expect(await proxy.taskOf("a.test")).toBe(2);
    }
  });

  test("keeps failing the health URL through reloads", async () => {
    await using proxy = await start({});
    const health = async () => (await proxy.call("127.0.0.1", HEALTH_PATH)).status;
    proxy.controller.setUnhealthy(true);
    await waitFor("the failure", async () => (await health()) === 503);
    const seen = new Set<number>();
    for (const reloadGraceMs of [11_000, 12_000, 13_000]) {
      const reloaded = proxy.configure({ reloadGraceMs });
      while (Bun.peek.status(reloaded) === "pending") seen.add(await health());
      await reloaded;
    }
    expect([...seen]).toEqual([503]);
    proxy.controller.setUnhealthy(false);
    await waitFor("the recovery", async () => (await health()) === 200);
  });

  test("redirects, strips a prefix, sets headers, and passes large ones", async () => {
    const policy = `default-src 'self'; x "%[src]" \\ # $HOME ${"a".repeat(3_800)}`;
    await using proxy = await start({
      "redirect-from": "www.a.test",
      headers: `Strict-Transport-Security: max-age=9\r\nContent-Security-Policy: ${policy}`,
      "api.host": "a.test",
      "api.path": "/api/v.1",
      "api.strip-prefix": "true",
    });
    for (const method of ["GET", "POST"]) {
      const call = (host: string, path: string) =>
        proxy.call(host, path, { method, headers: HTTPS });
      const headers = {
        "strict-transport-security": "max-age=9",
        "content-security-policy": policy,
      };
      expect(await call("a.test", "/")).toMatchObject({ status: 200, headers });
      expect(await call("www.a.test:8", "/x?y")).toMatchObject({
        status: 308,
        headers: { ...headers, location: "https://a.test:8/x?y" },
      });
      expect((await call("www.a.test", "/")).headers.location).toBe("https://a.test/");
      for (const [rest, url] of [
        ["", "/"],
        ["?q", "/?q"],
        ["//api/v.1/a:a?q", "/api/v.1/a:a?q"],
        ["/:x", "/:x"],
      ])
        expect(echoOf(await call("a.test", `/api/v.1${rest}`))).toMatchObject({
          url,
          headers: { "x-forwarded-prefix": "/api/v.1" },
        });
      for (const [count, length] of [
        [400, 10],
        [5, 4_400],
      ] as const)
        expect(
          (await raw(proxy, `${method} /cookies/${count}/${length}`)).head.match(/^set-cookie/gim),
        ).toHaveLength(count);
    }
    expect((await raw(proxy, "GET /")).head).not.toContain("strict-transport-security");
  });

  test("sets each header without the others, also for a route with other rules", async () => {
    await using proxy = await start({});
    const rulesOf = (name: string, at: number): RouteRules => ({
      headers: { [name]: name },
      ...(at % 2 === 1 && { stripsPrefix: true }),
    });
    const routes = RESPONSE_HEADERS.map((name, at) => ({
      host: "a.test",
      path: `/${name}`,
      rules: rulesOf(name, at),
    }));
    await proxy.route(proxy.service("web", routes, [2]));
    for (const name of RESPONSE_HEADERS) {
      const { headers } = await proxy.call("a.test", `/${name}`, { headers: HTTPS });
      expect(RESPONSE_HEADERS.flatMap((it) => headers[it] ?? [])).toEqual([name]);
    }
  });

  test("admits only the listed ranges", async () => {
    await using proxy = await start({ allow: "198.51.100.32/27, 2001:db8:8000::/33 32.0.0.0/8" });
    const expected = {
      "198.51.100.31": 403,
      "198.51.100.32": 2,
      "198.51.100.63": 2,
      "198.51.100.64": 403,
      "::ffff:198.51.100.40": 2,
      "2001:db8:ffff::1": 2,
      "2001:db8:7fff::1": 403,
    };
    for (const [address, result] of Object.entries(expected))
      for (const method of ["GET", "POST"])
        expect(
          await proxy.taskOf("a.test", "/", { method, headers: { "x-forwarded-for": address } }),
          address,
        ).toBe(result);
  });

  test("does not take a client that it cannot read for a listed proxy", async () => {
    await using proxy = await start({ allow: "127.0.0.1, 10.9.0.1" });
    const expected = {
      '", 198.51.100.7': 403,
      unknown: 403,
      "[2001:db8::7]:4711, 10.9.0.1": 403,
      "2001:db8:1:2:3:4:5:6:4711": 403,
      "::ffff:198.51.100.7:4711, 10.9.0.1": 403,
      [`198.51.100.7${", 10.9.0.1".repeat(4)}`]: 403,
      "10.9.0.1": 2,
    };
    for (const [chain, result] of Object.entries(expected))
      for (const method of ["GET", "POST"])
        expect(
          await proxy.taskOf("a.test", "/", { method, headers: { "x-forwarded-for": chain } }),
          chain,
        ).toBe(result);
    expect(await proxy.taskOf("a.test")).toBe(2);
  });

  test("asks for a password only over HTTPS, and keeps the users without the agent", async () => {
    await using proxy = await start({ "basic-auth": "users", tls: "optional" });
    const as = (user: string, method = "GET") =>
      proxy.taskOf("a.test", "/", { method, headers: basic(user) });
    expect(
      await Promise.all([as("ann:pä ss:1"), as("bob:2", "POST"), as("bob:1"), as("", "POST")]),
    ).toEqual([2, 2, 401, 401]);
    expect(
      (await proxy.call("a.test", "/", { headers: HTTPS })).headers["www-authenticate"],
    ).toStartWith("Basic ");
    expect(await proxy.taskOf("a.test", "/", { headers: basic("bob:2"), via: "::1" })).toBe(403);
    await proxy.certify(await certificateFor("a", "a.test"));
    expect([await proxy.taskOf("a.test"), await as("bob:2")]).toEqual([308, 2]);
    // The former users may also be withdrawn just before their route changes.
    expect(proxy.problems).toEqual([]);
    await label(proxy, { host: "a.test", "basic-auth": "missing" });
    expect(await as("bob:2")).toBe(503);
    expect(proxy.problems).toEqual([expect.stringMatching(/^Route a.test .* its users have not/)]);
    const { problem, routesWithoutUsers } = await proxy.controller.status();
    expect([problem, routesWithoutUsers]).toEqual([undefined, ["a.test"]]);
  });

  test("lets no other spelling reach a protected path", async () => {
    await using proxy = await start({
      "admin.host": "a.test",
      "admin.path": "/admin",
      "admin.allow": "192.0.2.1",
      "public.host": "a.test",
      "public.path": "/admin/public",
      "style.host": "a.test",
      "style.path": "/admin.css",
    });
    const refused = String.raw`/admin /admin/x /Admin /%61dmin /%2561dmin/%25 //admin /./admin /%2e/admin /;a/admin /admin;a /admin%2fx
      /\admin /admin\x /admin%5Cx /x/..\admin /x/..;/admin /x/%252e%252e/admin /admin. /admin.json /admin%20 /%09admin /admin%00x /admin#x
      /admin%3fx //x/admin admin admin/x http://a.test/admin http://a.test//admin /admin/public/..%5cx /%61dmin/PUBLIC /admin/PUBLIC /x%00/..%5cadmin`;
    for (const path of refused.split(/\s+/))
      for (const method of ["GET", "POST"])
        expect((await raw(proxy, `${method} ${path}`)).status, path).toBeOneOf([400, 403]);
    for (const path of "/ /?a=//b /administrator /x/admin /A%20b/100%25 /50%25%20off /a%2Fb//c.js /%C3%A4 /admin/public/A%20.js /admin.css".split(
      " ",
    ))
      expect((await raw(proxy, `GET ${path}`)).body, path).toContain(`"url":"${path}"`);
    expect(
      await proxy.taskOf("a.test", "/admin/A%20b", { headers: { "x-forwarded-for": "192.0.2.1" } }),
    ).toBe(2);
    for (const host of ["a.test/admin?", "a.test:80/admin#"])
      expect(await proxy.taskOf(host), host).toBe(400);

    await proxy.certify(await certificateFor("a", "a.test"));
    const curl = `curl -sk --http2 -o /dev/null -w %{http_code} --connect-to ::127.0.0.1:${proxy.input.settings.httpsPort}`;
    for (const [path, status] of Object.entries({ "/": "200", "/admin": "403", "/ADMIN": "400" }))
      expect(await run([...curl.split(" "), `https://a.test${path}`])).toBe(status);

    const rules = { future: true } as RouteRules;
    await proxy.route(
      proxy.service("web", ["b.test", { host: "b.test", path: "/new", rules }], [2]),
    );
    expect(
      await Promise.all(["/", "/new", "/NEW"].map((path) => proxy.taskOf("b.test", path))),
    ).toEqual([2, 403, 400]);
  });

  test("lets no letter whose other case is ASCII reach a protected path", async () => {
    await using proxy = await start({});
    const twins = Array.from({ length: 0x1_0000 - 0x80 }, (_, at) => String.fromCharCode(at + 0x80))
      .map(
        (it) => [it, it.toLowerCase().toUpperCase().toLowerCase().replace("\u0307", "")] as const,
      )
      .filter(([, ascii]) => /^[a-z]+$/.test(ascii));
    const paths = [...new Set(twins.map(([, ascii]) => `/x${ascii}`))];
    const routes = paths.map((path) => ({ host: "a.test", path, rules: { allow: ["192.0.2.1"] } }));
    await proxy.route(proxy.service("web", ["a.test", ...routes], [2]));
    for (const letter of [...twins.map(([it]) => it), "I\u0307"]) {
      const encoded = encodeURIComponent(letter);
      for (const text of [letter, encoded, encodeURIComponent(encoded)])
        expect((await raw(proxy, `GET /x${text}/a`)).status, text).toBe(400);
      expect((await raw(proxy, `GET /y${encoded}`)).status, letter).toBe(200);
    }
  });

  test("removes the headers that replace a path, in each spelling that CGI accepts", async () => {
    await using proxy = await start({ "x.host": "a.test", "x.path": "/x", "x.allow": "192.0.2.1" });
    const names = ["X-Original-URL", "x_original_url", "x-original_url", "X_Rewrite-URL"];
    const headers = Object.fromEntries(names.map((it) => [it, "/x"]));
    const seen = echoOf(await proxy.call("a.test", "/", { headers })).headers;
    expect(Object.keys(seen).filter((it) => it.endsWith("url"))).toEqual([]);
  });

  test("protects a path below a prefix that is removed", async () => {
    await using proxy = await start({
      path: "/app",
      "strip-prefix": "true",
      "admin.host": "a.test",
      "admin.path": "/app/admin",
      "admin.strip-prefix": "/app",
      "admin.allow": "192.0.2.1",
    });
    const headers = { "x-forwarded-for": "192.0.2.1" };
    expect(echoOf(await proxy.call("a.test", "/app/admin/x?y", { headers }))).toMatchObject({
      url: "/admin/x?y",
      headers: { "x-forwarded-prefix": "/app" },
    });
    const refused = String.raw`/app/admin /app//admin /app/\admin /app/Admin /app/%61dmin /app/./admin /app/;a/admin /app/admin.json`;
    for (const path of refused.split(" "))
      expect((await raw(proxy, `GET ${path}`)).status, path).toBeOneOf([400, 403]);
    expect((await raw(proxy, "GET /app/x")).body).toContain('"url":"/x"');
  });

  test("an open path does not lead into a protected site", async () => {
    await using proxy = await start({
      allow: "192.0.2.1",
      headers: "Cache-Control: max-age=9",
      "x.host": "a.test",
      "x.path": "/x",
    });
    const replies = await Promise.all(
      ["/x/a", "/x/..\\a", "/x/%252e%252e/a", "/"].map((path) => raw(proxy, `GET ${path}`)),
    );
    expect(replies.map(({ status }) => status)).toEqual([200, 400, 400, 403]);
    expect(replies.at(-1)?.head).not.toContain("max-age");
  });

  test("a protected path passes to another service without being open in between", async () => {
    await using proxy = await start({});
    await proxy.startTasks(3, 4);
    const web = proxy.service("web", ["a.test"], [2]);
    const admin = (task: number) =>
      proxy.service(
        `admin${task}`,
        [{ host: "a.test", path: "/x", rules: { allow: ["127.0.0.1"] } }],
        [task],
      );
    const backends = new Set<string | undefined>();
    for (const [services, result] of [
      [[admin(3)], 3],
      [[], 403],
      [[admin(4)], 4],
    ] as const) {
      await proxy.route(web, ...services);
      expect(await proxy.taskOf("a.test", "/x")).toBe(result);
      backends.add((await proxy.runtime.state()).maps[ROUTES_MAP].get("a.test/x/")?.split(":")[0]);
    }
    expect([backends.size, proxy.problems]).toEqual([3, []]);
  });

  test("a new agent keeps the protected path of a removed service closed", async () => {
    await using proxy = await start({});
    const web = proxy.service("web", ["a.test"], [2]);
    const routes = [{ host: "a.test", path: "/x", rules: { auth: "/users" } }, "b.test"];
    await proxy.route(web, proxy.service("admin", routes, [2]));
    await proxy.route(web);
    await proxy.restartAgent();
    expect(await Promise.all([proxy.taskOf("a.test", "/x"), proxy.taskOf("b.test")])).toEqual([
      403, 404,
    ]);
  });

  test("changes of rules lose no request, give no unprotected response, and leave no entries", async () => {
    const labelsOf = (at: number) => ({
      host: "a.test",
      "x.host": "a.test",
      "x.path": "/x",
      "x.headers": `X-Robots-Tag: ${at}`,
      ...(at % 3 !== 1 && { "x.allow": `192.0.2.1,10.1.${at}.0/24` }),
      ...(at % 3 !== 0 && { "x.basic-auth": `users${at}` }),
    });
    await using proxy = await start(labelsOf(0));
    const pid = await proxy.workerPid();
    const seen = new Set<string>();
    const done = new AbortController();
    const ask = async (who: string, path: string, headers: Record<string, string>) => {
      for (let count = 0; count < 20_000 && !done.signal.aborted; count++) {
        const reply = await proxy.call("a.test", path, {
          headers,
          method: count % 2 ? "POST" : "GET",
        });
        seen.add(`${who} ${reply.status} ${"x-robots-tag" in reply.headers}`);
      }
    };
    const clients = [
      ask("user", "/x", { ...basic("bob:2"), "x-forwarded-for": "192.0.2.1" }),
      ask("other", "/x", HTTPS),
      ask("other", "/X", HTTPS),
    ];
    for (let at = 1; at <= (IS_FULL ? 100 : 12); at++) {
      // The users may arrive before or after their route.
      const steps = [
        () => label(proxy, labelsOf(at)),
        () => proxy.certify(usersOf(`users${at}`, "bob:2")),
      ];
      await Promise.all([steps[at % 2]?.(), Bun.sleep(10).then(steps[1 - (at % 2)])]);
    }
    done.abort();
    await Promise.all(clients);
    expect([...seen].sort()).toEqual([
      "other 400 false",
      "other 401 true",
      "other 403 true",
      "user 200 true",
    ]);
    expect(await proxy.workerPid()).toBe(pid);
    await label(proxy, { host: "a.test" });
    await waitFor(
      "the cleanup",
      async () => (await proxy.runtime.state()).maps[RULES_MAP].size === 0,
    );
  });
});
