/** Which notifications are sent, and when. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import type { RootAlert } from "../../../../../agent/features/monitoring/health/alert.ts";
import { FIRING_MAX } from "../../../../../agent/features/monitoring/notifications/plan.ts";
import { STACK_LABEL } from "../../../../../core/objects/stack.ts";
import { createHarness, type Harness, nodeDown, unavailable } from "./harness.ts";

let h: Harness;
beforeEach(() => {
  h = createHarness();
});
afterEach(() => h.stop());

const [h2, web] = [nodeDown("h2"), unavailable("shop_web")];
const failing = () => new Response("no", { status: 503 });

describe("one notification per root cause", () => {
  test("has its consequences, and is followed by one resolved message", async () => {
    const hook = await h.add("hook");
    await h.pass(60, []);
    await h.pass(5, [web]);
    await h.pass(15, [nodeDown("h2", web)]);
    expect(hook.payloads()).toMatchObject([
      {
        version: 1,
        status: "firing",
        summary: "[CRITICAL] Node h2 is down",
        alerts: [{ id: h2.id, consequenceCount: 1, consequences: [{ id: web.id }] }],
      },
    ]);
    await h.pass(600);
    // The service needs a while to recover after the node has returned.
    await h.pass(30, [web]);
    await h.pass(600, []);
    expect(hook.lines()).toEqual(["firing h2", "resolved h2"]);
  });

  test("a consequence that outlasts its cause is sent by itself", async () => {
    const hook = await h.add("hook");
    await h.pass(30, [nodeDown("h2", web)]);
    await h.pass(90, [web]);
    expect(hook.lines()).toEqual(["firing h2", "resolved h2", "firing shop_web"]);
  });

  test("a root cause that becomes a consequence, and a root cause again, is not resolved", async () => {
    const hook = await h.add("hook");
    await h.pass(30, [web]);
    await h.pass(300, [nodeDown("h2", web)]);
    await h.pass(300, [web]);
    expect(hook.lines()).toEqual(["firing shop_web", "firing h2", "resolved h2"]);
    await h.pass(30, []);
    expect(hook.lines().slice(3)).toEqual(["resolved shop_web"]);
  });

  test("a warning that becomes critical is sent once more", async () => {
    const hook = await h.add("hook");
    const critical = unavailable("shop_web", { severity: "critical" });
    for (const alert of [web, critical, web, critical]) await h.pass(60, [alert]);
    await h.pass(60, []);
    expect(hook.payloads().map(({ summary }) => summary.split(" ")[0])).toEqual([
      "[WARNING]",
      "[CRITICAL]",
      "[RESOLVED]",
    ]);
  });

  test.each([
    [
      "of the subject",
      { alerts: [], unknown: [{ kinds: [h2.kind], subject: h2.subject, reason: "" }] },
    ],
    ["of the kind", { alerts: [], unknown: [{ kinds: [h2.kind], reason: "" }] }],
    ["that throws", new Error("no report")],
  ])("an unknown check %s neither fires nor resolves", async (_name, report) => {
    const hook = await h.add("hook");
    for (const alerts of [[], [h2]]) {
      await h.pass(30, alerts);
      h.state.report = report;
      await h.pass(600);
      h.changeLeader();
      await h.pass(600);
    }
    expect(hook.lines()).toEqual(["firing h2"]);
    h.state.report = {
      alerts: [],
      unknown: [{ kinds: [h2.kind], subject: nodeDown("h3").subject, reason: "" }],
    };
    await h.pass(60);
    expect(hook.lines()).toEqual(["firing h2", "resolved h2"]);
  });
});

describe("damping", () => {
  test("short problems send nothing, however many there are", async () => {
    const hook = await h.add("hook");
    for (let round = 0; round < 20; round += 1) {
      await h.pass(10, [h2]);
      await h.pass(30, []);
    }
    expect(hook.lines()).toEqual([]);
  });

  test.each([
    [5, 5, 2],
    [20, 40, 6],
  ])("an alert that is on for %d s and off for %d s sends %d messages", async (on, off, count) => {
    const hook = await h.add("hook");
    for (let round = 0; round < 30; round += 1) {
      await h.pass(on, [h2]);
      await h.pass(off, []);
    }
    await h.pass(500);
    expect(hook.lines()).toHaveLength(count);
    expect(hook.lines().at(-1)).toBe("resolved h2");
  });

  test("100 nodes that fail at once are one message", async () => {
    const hook = await h.add("hook");
    await h.pass(
      120,
      Array.from({ length: 100 }, (_, index) => nodeDown(`h${index}`, web)),
    );
    await h.pass(120, []);
    expect(hook.payloads().map(({ summary }) => summary)).toEqual([
      "[CRITICAL] 100 alerts",
      "[RESOLVED] 100 alerts",
    ]);
  });

  test("messages and stored state are bounded, and alerts beyond the bound follow later", async () => {
    const hook = await h.add("hook");
    const long = "x".repeat(5_000);
    const consequences = Array.from({ length: 30 }, () => unavailable(long, { id: "c" }));
    const alerts = Array.from({ length: FIRING_MAX + 1 }, (_, index) => ({
      ...nodeDown(`h${index}`, ...consequences),
      subject: consequences[0]?.subject ?? h2.subject,
      title: long,
      reason: long,
      remedy: long,
    }));
    await h.pass(200, alerts);
    expect(hook.requests).toHaveLength(10);
    expect(Math.max(...hook.requests.map(({ text }) => text.length))).toBeLessThan(2_000_000);
    expect(h.lab.ports.rows.destinations()[0]?.ledger.firing).toHaveLength(FIRING_MAX);
    await h.pass(60, alerts.slice(1));
    expect(hook.payloads().slice(10)).toMatchObject([
      { status: "resolved", alerts: [{ id: "node-down/h0" }] },
      { status: "firing", alerts: [{ id: `node-down/h${FIRING_MAX}` }] },
    ]);
  });
});

describe("a new leader", () => {
  test("sends no duplicate, tolerates incomplete first reports, and sends the resolved message", async () => {
    const hook = await h.add("hook");
    await h.pass(30, [h2]);
    h.changeLeader();
    await h.pass(20, []);
    await h.pass(120, [h2]);
    h.changeLeader();
    await h.pass(120, []);
    h.changeLeader();
    await h.pass(120);
    expect(hook.lines()).toEqual(["firing h2", "resolved h2"]);
    expect(h.state.resumed).toEqual([[], [h2.id], [h2.id], []]);
  });

  test("repeats a delivery that was not recorded, with the same ID", async () => {
    const hook = await h.add("hook");
    h.state.canWrite = false;
    await h.pass(120, [h2]);
    expect(hook.lines()).toEqual(["firing h2"]);
    h.changeLeader();
    await h.pass(60);
    // A record that fails is written later.
    h.state.canWrite = true;
    await h.pass(5);
    h.changeLeader();
    await h.pass(60);
    await h.pass(60, []);
    await h.pass(60, [h2]);
    expect(hook.lines()).toEqual(["firing h2", "firing h2", "resolved h2", "firing h2"]);
    const ids = hook.payloads().map(({ id }) => id);
    expect([ids[0] === ids[1], new Set(ids).size]).toEqual([true, 3]);
  });
});

describe("a failing receiver", () => {
  test("is retried less and less often, and gets the message when it recovers", async () => {
    const hook = await h.add("hook");
    hook.respond = failing;
    await h.pass(1_200, [h2]);
    expect(hook.requests.length).toBeWithin(10, 17);
    expect(new Set(hook.payloads().map(({ id }) => id)).size).toBe(1);
    expect(await h.list()).toMatchObject([
      { state: "failing", lastError: { message: "HTTP status 503" } },
    ]);
    expect(h.logLines).toHaveLength(1);
    hook.respond = () => new Response(null, { status: 204 });
    hook.requests.length = 0;
    await h.pass(600);
    expect(hook.lines()).toEqual(["firing h2"]);
    expect(await h.list()).toMatchObject([{ state: "ok", lastDeliveryAtMs: expect.any(Number) }]);
  });

  test("that hangs delays no other destination, and has one request at a time", async () => {
    const [hanging, hook] = [await h.add("a"), await h.add("b")];
    const { promise, resolve } = Promise.withResolvers<Response>();
    hanging.respond = () => promise;
    h.state.report = { alerts: [h2], unknown: [] };
    const deliveries: Promise<void>[] = [];
    for (let count = 0; count < 20; count += 1) deliveries.push(...(await h.poll()));
    while (hanging.requests.length === 0 || (await h.list())[1]?.state !== "ok") await Bun.sleep(5);
    expect([hook.lines(), hanging.lines()]).toEqual([["firing h2"], ["firing h2"]]);
    expect((await h.list())[0]?.state).toBe("unused");
    resolve(new Response("ok"));
    await Promise.all(deliveries);
  });
});

describe("destinations", () => {
  test("filter by severity and stack, and a stack's destination learns of the cause", async () => {
    const critical = await h.add("critical", { minSeverity: "critical" });
    const shop = await h.add("shop", { stacks: ["shop"] });
    await h.pass(60, [
      nodeDown("h1"),
      nodeDown("h2", web, unavailable("bank_db")),
      unavailable("bank_web"),
    ]);
    await h.pass(60, []);
    expect(critical.lines()).toEqual(["firing h1,h2", "resolved h1,h2"]);
    expect(shop.lines()).toEqual(["firing h2", "resolved h2"]);
    expect(JSON.stringify(shop.payloads())).not.toContain("bank");
  });

  test("keep their alerts when the token changes, and start again with another URL", async () => {
    const hook = await h.add("hook");
    await h.pass(30, [h2]);
    await h.put("hook", { type: "webhook", url: `${hook.url}/hook`, token: "new" });
    await h.pass(60);
    const other = await h.add("hook");
    await h.pass(30);
    await h.pass(30, []);
    expect([hook.lines(), other.lines()]).toEqual([["firing h2"], ["firing h2", "resolved h2"]]);
  });

  test("a heartbeat is requested at its interval, by the leader, and only with a quorum", async () => {
    const beat = await h.add("beat", { type: "heartbeat", intervalSeconds: 10 });
    const proposalCount = h.lab.ports.proposed.length;
    await h.pass(300, [h2]);
    expect(beat.requests.map(({ method, text }) => method + text)).toEqual(Array(30).fill("GET"));
    expect(h.lab.ports.proposed.length - proposalCount).toBeWithin(4, 7);
    h.state.hasQuorum = false;
    await h.pass(60);
    h.state.hasQuorum = true;
    h.lab.ports.raft.isLeader = false;
    await h.pass(60);
    expect(beat.requests).toHaveLength(30);
  });
});

describe("silences", () => {
  const silence = async (match: object, durationSeconds = 300) => {
    const { status, text } = await h.lab.call("POST", "/shoal/v1/silences", {
      ...match,
      durationSeconds,
    });
    if (status !== 200) throw new Error(text);
  };
  beforeEach(() => h.lab.createService({ Name: "shop_web", Labels: { [STACK_LABEL]: "shop" } }));

  test.each([
    [{ kind: "service-unavailable" }, "alpha"],
    [{ service: "shop_web" }, "alpha,bank_web"],
    [{ stack: "shop" }, "alpha,bank_web"],
    [{ stack: "shop", kind: "crash-loop" }, "alpha,shop_web,bank_web"],
    [{ node: "alpha" }, "shop_web,bank_web"],
  ])("%j leaves %s, and expires", async (match, left) => {
    const hook = await h.add("hook");
    await silence(match);
    await h.pass(280, [nodeDown("alpha", unavailable("shop_db")), web, unavailable("bank_web")]);
    expect(hook.lines()).toEqual([`firing ${left}`]);
    await h.pass(30);
    expect(hook.payloads().flatMap(({ alerts }) => alerts)).toHaveLength(3);
    expect(h.lab.ports.rows.silences()).toEqual([]);
  });

  test("an alert that was sent before its silence is resolved only when it ends", async () => {
    const hook = await h.add("hook");
    await h.pass(30, [web]);
    await silence({ stack: "shop" }, 3_600);
    await h.pass(120, [unavailable("shop_web", { severity: "critical" })]);
    expect(hook.lines()).toEqual(["firing shop_web"]);
    await h.pass(30, []);
    expect(hook.lines()).toEqual(["firing shop_web", "resolved shop_web"]);
  });
});

describe("without a quorum", () => {
  const lost: RootAlert = {
    ...nodeDown("default"),
    id: "quorum-lost",
    kind: "quorum-lost",
    subject: { type: "cluster", id: "c", name: "default" },
  };
  const setQuorum = (hasQuorum: boolean) => {
    h.state.hasQuorum = hasQuorum;
    h.lab.ports.raft.isLeader = hasQuorum;
  };

  test("only the loss is reported, and earlier alerts neither resolve nor expire", async () => {
    const [hook, alertmanager] = [await h.add("a"), await h.add("b", { type: "alertmanager" })];
    await h.pass(30, [h2]);
    setQuorum(false);
    alertmanager.requests.length = 0;
    await h.pass(600, [lost, web]);
    expect(hook.lines()).toEqual(["firing h2", "firing default"]);
    expect(alertmanager.requests.filter(({ text }) => text.includes(h2.id))).toHaveLength(10);
    setQuorum(true);
    await h.pass(120, [h2]);
    expect(hook.lines().slice(2)).toEqual(["resolved default"]);
  });

  test("only one of the remaining managers reports", async () => {
    const hook = await h.add("hook");
    setQuorum(false);
    const other = { nodeId: "a", addr: "", isLearner: false, isReachable: true };
    h.lab.ports.raft.members.push(other);
    await h.pass(60, [lost]);
    expect(hook.lines()).toEqual([]);
    other.isReachable = false;
    await h.pass(60);
    expect(hook.lines()).toEqual(["firing default"]);
  });
});
