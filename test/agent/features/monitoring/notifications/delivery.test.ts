/** What receivers get, and what is kept secret. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createEntryBuilder } from "../../../../../agent/features/monitoring/event-log/entries.ts";
import { deliver } from "../../../../../agent/features/monitoring/notifications/deliver.ts";
import {
  DESTINATIONS_MAX,
  findDestination,
} from "../../../../../agent/features/monitoring/notifications/destinations.ts";
import { testMessage } from "../../../../../agent/features/monitoring/notifications/message.ts";
import { planReseal } from "../../../../../agent/platform/sealing/data-keys.ts";
import { type DataKey, openVault } from "../../../../../agent/platform/sealing/vault.ts";
import type { DestinationTest } from "../../../../../agent/specs/notifications.ts";
import { createRootCa, issueApiCertificate } from "../../../../../net/pki/issue.ts";
import { CLUSTER_ID } from "../../../api/fake-ports.ts";
import { createHarness, type Harness, nodeDown, unavailable } from "./harness.ts";

let h: Harness;
beforeEach(() => {
  h = createHarness();
});
afterEach(() => h.stop());

const PATH = "/shoal/v1/destinations";
const sendTest = async (name: string) =>
  (await h.lab.call("POST", `${PATH}/${name}/test`)).body as DestinationTest;
const lastBody = <T>({ requests }: { requests: { text: string }[] }) =>
  JSON.parse(requests.at(-1)?.text ?? "") as T;

function vaultWith(keys: DataKey[]) {
  const dir = mkdtempSync(join(tmpdir(), "shoal-vault-"));
  const vault = openVault(dir);
  vault.addKeys(keys);
  rmSync(dir, { recursive: true });
  return vault;
}

describe("users' text stays text", () => {
  const text =
    '<!channel> @everyone [a](http://b) &amp; "q" =?UTF-8?B?eA==?=\r\nX-Click: y\u001b[2J\ud800';
  const alert = unavailable("shop_web", { title: text, reason: text });

  test("for Slack", async () => {
    const slack = await h.add("slack", { type: "slack" });
    await h.pass(30, [alert]);
    const body = lastBody<{ text: string }>(slack);
    expect(body).toMatchObject({ mrkdwn: false, link_names: false, unfurl_links: false });
    expect(body.text).not.toMatch(/[<>]|@\w|\]\(/);
    expect(body.text).toContain("&lt;!channel&gt; @\u200beveryone [a]\u200b(http://b) &amp;amp;");
    expect(body.text.split("\n")).toHaveLength(2);
  });

  test("for ntfy, within its size limit", async () => {
    const ntfy = h.receiver();
    await h.put("ntfy", { type: "ntfy", url: `${ntfy.url}/base/ops?auth=x` });
    const consequences = Array(50).fill(unavailable("shop_db", { title: "€".repeat(500) }));
    await h.pass(30, [{ ...alert, consequences }]);
    const body = lastBody<{ title: string; message: string }>(ntfy);
    expect([ntfy.requests[0]?.path, ntfy.requests[0]?.headers.get("x-click")]).toEqual([
      "/base/?auth=x",
      null,
    ]);
    expect(body).toMatchObject({ topic: "ops", priority: 4 });
    expect(body.title).not.toMatch(/\p{Cc}|\p{Cs}|=\?/u);
    expect(Buffer.byteLength(body.message)).toBeWithin(2_000, 4_096);
  });
});

test("Alertmanager gets the same labels until the alert ends, and repetitions before it expires", async () => {
  type Posted = { labels: Record<string, string>; endsAt: string };
  const receiver = await h.add("am", { type: "alertmanager" });
  const endOf = new Map<string, number>();
  const passAndListActive = async (...args: Parameters<Harness["pass"]>) => {
    await h.pass(...args);
    for (const { text } of receiver.requests.splice(0))
      for (const { labels, endsAt } of JSON.parse(text) as Posted[])
        endOf.set(JSON.stringify(labels), Date.parse(endsAt));
    return [...endOf].filter(([, endMs]) => endMs > h.deps.nowMs()).map(([key]) => JSON.parse(key));
  };
  const web = unavailable("shop_web");
  const labels = {
    alertname: web.kind,
    alert_id: web.id,
    cluster_id: CLUSTER_ID,
    service: "shop_web",
    stack: "shop",
  };
  const both = ["warning", "critical"].map((severity) => ({ ...labels, severity }));
  expect(await passAndListActive(900, [web])).toEqual(both.slice(0, 1));
  const changed = { ...web, severity: "critical", subject: { ...web.subject, name: "x" } } as const;
  expect(await passAndListActive(900, [changed])).toEqual(both);
  h.changeLeader();
  expect(await passAndListActive(900, [web])).toEqual(both);
  expect(await passAndListActive(20, [])).toEqual([]);
  expect(endOf.size).toBe(2);
});

describe("requests", () => {
  test.each(["", "/", "/api/v2/alerts"])("to Alertmanager at %j use its API v2", async (path) => {
    const receiver = h.receiver();
    await h.put("am", { type: "alertmanager", url: receiver.url + path });
    await sendTest("am");
    expect(receiver.requests).toMatchObject([{ method: "POST", path: "/api/v2/alerts" }]);
  });

  test("carry the token, the headers and the URL's credentials", async () => {
    const receiver = await h.add("a", { token: "t0ken", headers: { "X-Team": "ops" } });
    await h.put("b", { type: "webhook", url: receiver.url.replace("//", "//al:p%40ss@") });
    expect(await sendTest("a")).toEqual({ name: "a", isDelivered: true, sentBy: "alpha" });
    await sendTest("b");
    expect(receiver.requests.map(({ headers }) => headers.toJSON())).toMatchObject([
      { authorization: "Bearer t0ken", "x-team": "ops", "content-type": "application/json" },
      { authorization: `Basic ${btoa("al:p@ss")}` },
    ]);
  });

  test("follow no redirect, read no endless response, and time out", async () => {
    const [receiver, target] = [await h.add("hook"), h.receiver()];
    receiver.respond = () => Response.redirect(target.url, 307);
    expect((await sendTest("hook")).error).toContain("redirects are not followed");
    expect(target.requests).toEqual([]);

    const closed = Promise.withResolvers<void>();
    const pull = async (stream: ReadableStreamDefaultController) => {
      await Bun.sleep(1);
      stream.enqueue(new Uint8Array(65_536));
    };
    receiver.respond = () =>
      new Response(new ReadableStream({ pull, cancel: () => closed.resolve() }));
    expect((await sendTest("hook")).isDelivered).toBe(true);
    await closed.promise;

    receiver.respond = () => new Promise(() => {});
    const destination = findDestination(h.lab.ports.rows, "hook");
    const message = testMessage("", { id: "", name: "" }, 0);
    expect(await deliver({ ...h.deps, requestTimeoutMs: 100 }, destination, message)).toBe(
      "No response within 0.1 s",
    );
    receiver.stop();
    expect((await sendTest("hook")).error).toStartWith("Cannot connect to the receiver");
  });

  test("fail if the monitor says that it has ignored the heartbeat", async () => {
    const monitor = await h.add("beat", { type: "heartbeat", intervalSeconds: 60 });
    const errorFor = async (body: string | ReadableStream) => {
      monitor.respond = () => new Response(body);
      return (await sendTest("beat")).error;
    };
    expect(await errorFor("OK")).toBeUndefined();
    expect(await errorFor("OK (not found)")).toContain("no check with this URL");
    expect(await errorFor("OK (rate limited)\n")).toContain("rate limit");
    const endless = new ReadableStream({ start: (stream) => stream.enqueue(new Uint8Array(100)) });
    expect(await errorFor(endless)).toBeUndefined();
    expect(monitor.requests[0]?.headers.get("accept-encoding")).toBeNull();
  });

  test.each([
    ["HTTPS_PROXY", "https", 403, "The outbound proxy responded with HTTP status 403"],
    ["HTTPS_PROXY", "https", 407, "407: check its user and password"],
    ["HTTP_PROXY", "http", 403, "check the outbound proxy's rules"],
    ["HTTP_PROXY", "http", 407, "check the outbound proxy's user and password"],
  ])("name the proxy in %s if it answers for %s with %d", async (name, scheme, status, text) => {
    using proxy = Bun.listen({
      hostname: "127.0.0.1",
      port: 0,
      socket: { data: (it) => void it.end(`HTTP/1.1 ${status} No\r\nContent-Length: 0\r\n\r\n`) },
    });
    await h.put("hook", { type: "webhook", url: `${scheme}://receiver.invalid/` });
    const before = process.env[name] ?? "";
    process.env[name] = `http://user:s3cret@127.0.0.1:${proxy.port}`;
    const { error } = await sendTest("hook").finally(() => (process.env[name] = before));
    expect(error).toContain(text);
    expect(error).not.toContain("s3cret");
  });

  test("verify the receiver's certificate", async () => {
    const nowMs = Date.now();
    const [ca, other] = [await createRootCa({ nowMs }), await createRootCa({ nowMs })];
    const serve = async (name: string) => {
      const issued = await issueApiCertificate({
        ca,
        kind: "server",
        names: [name],
        lifetimeMs: 3_600_000,
        nowMs,
      });
      return h.receiver({ cert: issued.certificatePem, key: issued.keyPem }).url;
    };
    const errorOf = async (url: string, pem?: string) => {
      await h.put("tls", { type: "webhook", url, ...(pem && { ca: pem }) });
      return (await sendTest("tls")).error;
    };
    const url = await serve("127.0.0.1");
    expect(await errorOf(url, ca.certificatePem)).toBeUndefined();
    expect(await errorOf(url)).toContain("not trusted");
    expect(await errorOf(url, other.certificatePem)).toContain("not trusted");
    expect(await errorOf(await serve("other.test"), ca.certificatePem)).toContain(
      "another hostname",
    );
  });
});

describe("the URL and credentials", () => {
  test("appear in no response, proposal or log, and survive a key rotation", async () => {
    const { ports } = h.lab;
    const receiver = h.receiver();
    receiver.respond = () => new Response("bad token s3cret", { status: 401 });
    const request = { type: "slack", url: `${receiver.url}/s3cret`, token: "s3cret" } as const;
    const responses = [await h.lab.call("PUT", `${PATH}/hook`, request), await sendTest("hook")];
    await h.pass(30, [nodeDown("h2")]);
    const seen = JSON.stringify([responses, await h.list(), ports.proposed, h.logLines]);
    expect(seen).toContain("check the credentials");
    expect(seen).not.toMatch(/s3cret|127\.0\.0\.1/);

    const sealedEndpoint = () => findDestination(ports.rows, "hook").sealedEndpoint;
    const newKey = {
      id: "new",
      createdAtMs: ports.nowMs(),
      key: Buffer.alloc(32, 1).toString("base64"),
    };
    const vault = vaultWith([...ports.vault.keys(), newKey]);
    await ports.propose(planReseal(ports.rows, vault, () => {}));
    expect(sealedEndpoint()).toStartWith("new.");
    const destination = findDestination(ports.rows, "hook");
    await deliver(
      { vault: vaultWith([newKey]) },
      destination,
      testMessage("", { id: "", name: "" }, 0),
    );
    expect(receiver.requests.at(-1)?.text).toContain("[TEST]");
    expect(receiver.requests.at(-1)?.headers.get("authorization")).toBe("Bearer s3cret");
  });

  const url = "http://127.0.0.1:1/s3cret";
  test.each([
    ['{"type":"slack","url":s3cret}', "not valid JSON"],
    [{ url: "s3cret" }, "Invalid URL"],
    [{ url: "file:///s3cret" }, "Invalid URL"],
    [{ url: `${url}\nx` }, "Invalid URL"],
    [{ url: `${url}#x` }, "%23"],
    [{ url: "http://a:s3cret%@127.0.0.1:1" }, "%25"],
    [{ url: "http://a:s3cret@127.0.0.1:1", token: "s3cret" }, "only one of"],
    [{ token: "Bearer s3cret" }, "Invalid token"],
    [{ headers: { "Bearer s3cret": "x" } }, "Invalid header name"],
    [{ headers: { A: "s3cret\r\nB: c" } }, "on one line"],
    [{ headers: { A: "s3cret", a: "s3cret" } }, "twice"],
    [{ headers: { Host: "s3cret" } }, "shoal sets it"],
    [{ ca: "s3cret" }, "requires an https"],
    [{ url: "https://127.0.0.1:1", ca: "s3cret" }, "Invalid CA"],
    [{ type: "ntfy", url: `${url}/` }, "ends with the topic"],
    [{ type: "heartbeat", stacks: ["shop"] }, "sends no alerts"],
    [{ type: "heartbeat", intervalSeconds: 9 }, "10 seconds to 24 hours"],
    [{ intervalSeconds: 60 }, "Only a heartbeat"],
    [{ severity: "critical" }, "severity"],
  ])("are not quoted when %j is rejected", async (fields, expected) => {
    const body = typeof fields === "string" ? fields : { type: "webhook", url, ...fields };
    const { status, text } = await h.lab.call("PUT", `${PATH}/hook`, body);
    expect([status, text]).toEqual([400, expect.stringContaining(expected)]);
    expect(text).not.toContain("s3cret");
  });
});

test("destinations and silences need feature level 3, and destinations are limited in number", async () => {
  const request = { type: "webhook", url: "http://127.0.0.1:1" } as const;
  for (let index = 0; index < DESTINATIONS_MAX; index += 1) await h.put(`d${index}`, request);
  await h.put("d0", { ...request, type: "slack" });
  expect((await h.lab.call("PUT", `${PATH}/more`, request)).text).toContain("limit of 20");
  await h.lab.ports.propose([
    { type: "update", table: "cluster", id: CLUSTER_ID, set: { level: 2 } },
  ]);
  expect((await h.lab.call("PUT", `${PATH}/d0`, request)).text).toContain("feature level 3");
  const silence = { kind: "node-down", durationSeconds: 1 };
  expect((await h.lab.call("POST", "/shoal/v1/silences", silence)).text).toContain(
    "feature level 3",
  );
});

test("the event log has the users' changes, and no deliveries", async () => {
  const { ports } = h.lab;
  const lines: string[] = [];
  const build = createEntryBuilder();
  ports.onChanges((changes = []) => {
    const by = ports.proposers.at(-1);
    for (const change of changes) {
      const entry = build(by === undefined ? change : { ...change, by });
      if (entry)
        lines.push(
          `${entry.type} ${entry.name}: ${entry.text.replace(/20\S+Z/, "T")} (${entry.by})`,
        );
    }
  });
  const asAlice = { "shoal-caller": encodeURIComponent('{"name":"alice","access":"all"}') };
  const call = (method: string, path: string, body?: object) =>
    h.lab.call(method, path, body, asAlice);
  const request = { type: "webhook", url: h.receiver().url };
  await call("PUT", `${PATH}/hook`, request);
  await call("PUT", `${PATH}/hook`, { ...request, minSeverity: "critical" });
  await call("POST", `${PATH}/hook/test`);
  await call("POST", "/shoal/v1/silences", { node: "alpha", durationSeconds: 9, comment: "a\nb" });
  await h.pass(60, [nodeDown("h2")]);
  await call("DELETE", `${PATH}/hook`);
  expect(lines).toEqual([
    "destination hook: created (webhook) (alice)",
    "destination hook: settings changed (alice)",
    "silence node alpha: silenced until T: a b (alice)",
    "silence node alpha: expired (undefined)",
    "destination hook: removed (alice)",
  ]);
});
