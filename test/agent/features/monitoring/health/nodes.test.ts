import { describe, expect, test } from "bun:test";
import { FIREWALL_PROBLEM } from "../../../../../agent/platform/engine/firewall.ts";
import { ALERT_KINDS } from "../../../../../agent/features/monitoring/health/alert.ts";
import {
  CLUSTER_SUBJECT,
  serviceSubject,
} from "../../../../../agent/features/monitoring/health/check.ts";
import { assessHealth } from "../../../../../agent/features/monitoring/health/model.ts";
import { groupAlerts } from "../../../../../agent/features/monitoring/health/report.ts";
import type { OverviewNode, OverviewTask } from "../../../../../agent/specs/overview.ts";
import { STATUS_TEXTS } from "../../../../../core/frozen.ts";
import {
  createPoller,
  DAY,
  evaluate,
  failure,
  MINUTE,
  NOW,
  node,
  outline,
  service,
  type Situation,
  task,
  titles,
  usage,
} from "./fixtures.ts";

const managers = (...reachable: boolean[]) =>
  reachable.map((isReachable, index) => ({ nodeId: `h${index + 1}`, isReachable }));

describe("nodes", () => {
  test("a wrong clock and a blocking firewall are separate alerts", () => {
    const [clock, firewall] = [
      "its clock is 2 days ahead: set it",
      `${FIREWALL_PROBLEM}; fix that`,
    ];
    expect(titles({ nodes: [node("h1", { message: clock })] })).toEqual([
      "warning: The clock of h1 is wrong",
    ]);
    expect(titles({ nodes: [node("h1", { message: firewall })] })).toEqual([
      "critical: Other nodes cannot reach the tasks on h1",
    ]);
    const { alerts } = evaluate({ nodes: [node("h1", { message: `${firewall}; ${clock}` })] });
    expect(alerts.map(({ reason }) => reason)).toEqual([firewall, `h1: ${clock}`]);
  });

  test("a host that has lost forwarding is not said to be cut off from other nodes", () => {
    expect(titles({ nodes: [node("h1", { message: "net.ipv4.ip_forward is 0" })] })).toEqual([
      "critical: The host h1 drops traffic of its tasks",
    ]);
  });

  test("a node that cannot fence its tasks raises an alert once an upgrade would have ended", () => {
    const poll = createPoller();
    const situation = { nodes: [node("h1", { fenceProblem: "its watchdog does not start" })] };
    expect(outline(poll(situation))).toEqual([]);
    expect(outline(poll(situation, 2 * MINUTE))).toEqual(["warning: Tasks on h1 could run twice"]);
  });

  test("a full pool raises an alert, and a missing one once its agent would have mounted it", () => {
    const poll = createPoller();
    const situation: Situation = {
      nodes: [node("h1"), node("h2"), node("h3")],
      pools: [
        { nodeId: "h1", state: "full" },
        { nodeId: "h2", state: "unmounted" },
        { nodeId: "h3", state: "ready" },
      ],
    };
    expect(outline(poll(situation))).toEqual(["warning: The pool of h1 is full"]);
    expect(outline(poll(situation, MINUTE))).toContain("warning: The pool of h2 is unmounted");
  });

  test("a drained node, a paused node and a node that has left raise no alert", () => {
    const nodes = [
      node("h1", { availability: "drain" }),
      node("h2", { availability: "pause" }),
      node("h3", { state: "down", message: STATUS_TEXTS.nodeLeft }),
    ];
    expect(evaluate({ nodes })).toEqual({ alerts: [], unknown: [] });
  });

  test("a stateful task on a node that has left is an alert of its own", () => {
    const { alerts } = evaluate({
      nodes: [node("h1", { state: "down", message: STATUS_TEXTS.nodeLeft })],
      services: [service("db", { running: 0, wanted: 1 })],
      tasks: [task("db.1", "running", { nodeId: "h1" })],
    });
    expect(alerts).toMatchObject([
      { id: "service/db", reason: "db.1 is on h1, which has left the cluster" },
    ]);
  });

  test("a restarting agent is unknown, and neither healthy nor down", () => {
    const nodes = [node("h1", { state: "unknown", message: STATUS_TEXTS.agentRestarting })];
    const { alerts, unknown } = evaluate({ nodes, managers: managers(false) });
    expect(alerts).toEqual([]);
    expect(unknown.flatMap(({ kinds }) => kinds)).toContainValues(["node-down", "manager-problem"]);
    expect(unknown.every(({ subject }) => subject?.id === "h1")).toBe(true);
  });

  test("a brief engine restart is no alert, and neither are its tasks", () => {
    const situation = {
      nodes: [node("h1", { state: "unknown", isEngineDown: true, changedAtMs: NOW })],
      services: [service("db", { running: 0, wanted: 1 })],
      tasks: [task("db.1", "running", { nodeId: "h1" })],
    };
    const poll = createPoller();
    expect(outline(poll(situation, 5_000))).toEqual([]);
    expect(outline(poll(situation, 11_000))).toEqual([
      "critical: The Docker Engine of h1 is down",
      "  critical: The state of db is unknown",
    ]);
  });

  test.each<[OverviewTask["state"], number, string]>([
    ["running", 1, "warning: db has 1 of 2 tasks known to be running"],
    ["failed", 0, "critical: db is not running"],
  ])(
    "a task that is %s without its engine is reported as far as known",
    (state, running, title) => {
      const report = evaluate({
        nodes: [node("h1", { state: "unknown", isEngineDown: true, changedAtMs: NOW - MINUTE })],
        services: [service("db", { running, wanted: running + 1 })],
        tasks: [task("db.1", state, { nodeId: "h1" })],
      });
      expect(outline(report)).toContain(`  ${title}`);
    },
  );
});

describe("a dead manager host", () => {
  const backup = {
    subject: serviceSubject({ id: "db", name: "db", stack: "shop" }),
    isRunning: false,
  };
  const loop = { firstAtMs: NOW + 5_000, lastAtMs: NOW + 20_000, replicas: 2 };
  const outage = (set: Partial<OverviewNode>): Situation => ({
    nodes: [node("h1"), node("h2", { changedAtMs: NOW, ...set }), node("h3")],
    managers: managers(true, false, true),
    services: [
      service("db", { stack: "shop", running: 0, wanted: 1 }),
      service("web", { stack: "shop", repeatedExits: loop }),
      service("api", { stack: "bank", running: 1 }),
      service("moved", { running: 1 }),
    ],
    tasks: [
      task("db.1", "running", { nodeId: "h2" }),
      task("api.1", "running", { nodeId: "h1" }),
      task("api.2", "running", { nodeId: "h2" }),
      task("api.2", "pending", { sinceMs: NOW }),
      task("moved.2", "running", { nodeId: "h2" }),
      task("moved.2", "preparing", { nodeId: "h1", sinceMs: NOW }),
    ],
    backups: [{ ...backup, failure: { atMs: NOW, message: "h2 is down" } }],
  });
  const returned: Situation = {
    ...outage({}),
    managers: managers(true, true, true),
    services: outage({}).services?.slice(0, 3) ?? [],
    tasks: [task("db.1", "pending", { sinceMs: NOW }), task("api.2", "starting", { nodeId: "h2" })],
  };

  test("is one root alert, whose ID and start survive every phase", () => {
    const poll = createPoller();
    const phases: Partial<OverviewNode>[] = [
      { state: "disconnected" },
      { state: "down", changedAtMs: NOW + 30_000 },
      { state: "unknown", isEngineDown: true, changedAtMs: NOW + 40_000 },
    ];
    for (const [index, phase] of phases.entries()) {
      const { alerts } = poll(outage(phase), 20_000 + index * 10_000);
      expect(alerts.map(({ id, sinceMs, severity }) => [id, sinceMs, severity])).toEqual([
        ["node/h2", NOW, "critical"],
      ]);
    }
  });

  test("explains the quorum, services, crashes in the same stack, and backups", () => {
    const report = createPoller()(outage({ state: "down" }), 30_000);
    expect(outline(report)).toEqual([
      "critical: h2 is down",
      "  critical: db is not running",
      "  critical: web is in a crash loop",
      "  warning: The cluster loses quorum if one more manager fails",
      "  warning: api has 1 of 2 tasks running",
      "  warning: The backup of db failed",
    ]);
    expect(report.alerts[0]?.consequences[0]?.reason).toBe("db.1 is on h2, which is down");
  });

  test("that is removed leaves its services as alerts of their own at once", () => {
    const poll = createPoller();
    poll(outage({ state: "down" }), MINUTE);
    const nodes = returned.nodes?.filter(({ id }) => id !== "h2") ?? [];
    const tasks = [task("db.1", "pending", { sinceMs: NOW + MINUTE })];
    const report = poll(
      {
        ...returned,
        nodes,
        tasks,
        managers: managers(true, true, true).filter(({ nodeId }) => nodeId !== "h2"),
      },
      MINUTE + 1_000,
    );
    expect(outline(report)).toEqual(
      expect.arrayContaining([
        "critical: db is not running",
        "warning: The cluster loses quorum if either manager fails",
      ]),
    );
  });

  test("that is removed does not make a later pause of a recovered service an outage", () => {
    const poll = createPoller();
    const nodes = [node("h1"), node("h3")];
    const down = [service("db", { running: 0, wanted: 1 })];
    const dead = node("h2", { state: "down", changedAtMs: NOW });
    const tasks = [task("db.1", "running", { nodeId: "h2" })];
    expect(outline(poll({ nodes: [...nodes, dead], services: down, tasks }, MINUTE))).toHaveLength(
      2,
    );
    const services = [service("db", { running: 1, wanted: 1 })];
    poll({ nodes, services, tasks: [task("db.1", "running", { nodeId: "h1" })] }, 1.5 * MINUTE);
    const held = task("db.1", "pending", { nodeId: "h1", isIdle: true, sinceMs: NOW + 2 * MINUTE });
    const paused = [service("db", { running: 0, wanted: 1, idle: 1 })];
    expect(outline(poll({ nodes, services: paused, tasks: [held] }, 2 * MINUTE))).toEqual([]);
  });

  test("is not resolved while its services are down, and leaves them time to recover, but not forever", () => {
    const poll = createPoller();
    poll(outage({ state: "down" }), MINUTE);
    const recovering = ["critical: Recovering: h2 is down", "  critical: db is not running"];
    expect(outline(poll(returned, MINUTE + 1_000))).toEqual([
      ...recovering,
      "  critical: web is in a crash loop",
    ]);
    expect(outline(poll(returned, 3 * MINUTE))).toEqual(recovering);
    expect(outline(poll(returned, 4.1 * MINUTE))).toEqual([
      "critical: db is not running",
      "warning: api has 1 of 2 tasks running",
      "warning: The backup of db failed",
    ]);
  });

  test("does not say that a service is not running if only its crash loop is left", () => {
    const poll = createPoller();
    poll(outage({ state: "down" }), MINUTE);
    const reasonOf = (names: string[], atMs: number) => {
      const services = (returned.services ?? []).filter(({ name }) => names.includes(name));
      return JSON.stringify(poll({ ...returned, services }, atMs));
    };
    expect(reasonOf(["db", "web"], MINUTE + 1_000)).toContain("are not running again yet");
    expect(reasonOf(["web"], MINUTE + 2_000)).toContain("have not stayed up for long enough yet");
  });

  test("gives no time to recover to a service that its restart policy has given up", () => {
    const poll = createPoller();
    poll(outage({ state: "down" }), MINUTE);
    const up = [service("db", { running: 1, wanted: 1 })];
    poll({ ...returned, services: up, tasks: [task("db.1", "running")] }, MINUTE + 1_000);
    const failures = [failure(0, { name: "db.1" })];
    const services = [service("db", { running: 0, wanted: 1, failures })];
    expect(outline(poll({ ...returned, services, tasks: [] }, MINUTE + 40_000))).toEqual([
      "critical: db is not running",
    ]);
  });

  test("is not called recovering while its service needs a user", () => {
    const failures = [failure(0, { name: "db.1" })];
    const message = "no suitable node (insufficient resources on 3 nodes)";
    const unplaced = [task("db.1", "pending", { sinceMs: NOW, message })];
    const after = (tasks: typeof unplaced, delayMs: number) => {
      const poll = createPoller();
      poll(outage({ state: "down" }), MINUTE);
      const services = [service("db", { running: 0, wanted: 1, failures })];
      return outline(poll({ ...returned, services, tasks }, MINUTE + delayMs));
    };
    expect(after(unplaced, 1_000)[0]).toBe("critical: Recovering: h2 is down");
    expect([after([], 1_000), after(unplaced, 40_000)].flat()).toEqual([
      "critical: db is not running",
      "critical: db is not running",
    ]);
  });

  test("does not come back with a later outage of a service that has recovered", () => {
    const poll = createPoller();
    poll(outage({ state: "down" }), MINUTE);
    expect(outline(poll({ ...returned, services: [], tasks: [] }, MINUTE + 1_000))).toEqual([]);
    expect(outline(poll(returned, 2 * MINUTE)).join()).not.toContain("h2 is down");
  });

  test("does not hide a problem that began earlier", () => {
    const poll = createPoller();
    const backups = outage({}).backups ?? [];
    expect(outline(poll({ backups }))).toEqual(["warning: The backup of db failed"]);
    poll(outage({ state: "down" }), 1_000);
    expect(outline(poll({ backups }, 2_000))).toEqual(["warning: The backup of db failed"]);
  });

  test("is shown to a stack's users with only that stack's consequences", () => {
    const report = createPoller()(outage({ state: "disconnected" }), 30_000, ["bank"]);
    expect(outline(report)).toEqual([
      "warning: h2 is disconnected",
      "  warning: api has 1 of 2 tasks running",
    ]);
    expect(JSON.stringify(report)).not.toMatch(/shop|db|web/);
    expect(createPoller()(outage({ state: "down" }), 0, ["other"])).toEqual({
      alerts: [],
      unknown: [],
    });
  });

  test("is unknown while only Raft misses it", () => {
    const situation = { nodes: outage({}).nodes ?? [], managers: managers(true, false, true) };
    const poll = createPoller();
    expect(poll(situation)).toMatchObject({
      alerts: [],
      unknown: [{ kinds: ["manager-problem"] }],
    });
    expect(poll(situation, 19_000).alerts).toEqual([]);
    expect(outline(poll(situation, 21_000))).toEqual([
      "critical: Manager h2 does not take part in Raft",
      "  warning: The cluster loses quorum if one more manager fails",
    ]);
  });

  test("stays down when a new leader has no opinion on it yet", () => {
    const { nodes = [] } = outage({ state: "down" });
    expect(titles({ nodes, managers: managers(true, true, true) })).toHaveLength(2);
  });
});

describe("quorum", () => {
  const nodes = [1, 2, 3, 4, 5].map((number) => node(`h${number}`));

  test("is not at risk while another manager may fail", () => {
    const five = nodes.with(4, node("h5", { state: "down" }));
    expect(titles({ nodes: five, managers: managers(true, true, true, true, false) })).toEqual([
      "critical: h5 is down",
    ]);
    expect(titles({ nodes, managers: managers(true) })).toEqual([]);
  });

  test("a manager that stays down is reported as soon as the quorum is back", () => {
    const poll = createPoller();
    poll({ nodes, managers: managers(true, false, false), leaderLostMs: 12_000 });
    const after = {
      nodes: nodes.with(2, node("h3", { state: "down" })),
      managers: managers(true, true, false),
    };
    expect(poll(after, 5_000).alerts.map(({ id }) => id)).toEqual(["node/h3"]);
  });

  test("an election makes everything unknown, and a long one is a lost quorum", () => {
    const situation = { nodes, managers: managers(true, false, false), usage: [usage("h1", 0.88)] };
    const poll = createPoller();
    poll({ nodes, usage: [usage("h1", 0.91)] });
    expect(poll({ ...situation, leaderLostMs: 3_000 }).unknown).toMatchObject([
      { kinds: [...ALERT_KINDS] },
    ]);
    const lost = poll({ ...situation, leaderLostMs: 12_000 });
    expect(outline(lost)).toEqual([
      "critical: Quorum lost: the cluster cannot be changed",
      "  critical: Manager h2 is unreachable",
      "  critical: Manager h3 is unreachable",
    ]);
    expect(lost.unknown.flatMap(({ kinds }) => kinds)).toContain("disk-full");
    // The disk's alert was unknown and not resolved, so it continues below its starting threshold.
    expect(outline(poll({ ...situation, managers: managers(true, true, true) }))).toEqual([
      "warning: The disk of h1 is nearly full",
    ]);
  });
});

describe("disks and memory", () => {
  test("alerts start and end at different thresholds", () => {
    const poll = createPoller();
    const at = (disk: number, memory = 0) =>
      poll({ nodes: [node("h1")], usage: [usage("h1", disk, memory)] })
        .alerts.map(({ severity }) => severity)
        .join();
    expect([0.89, 0.9, 0.86, 0.97, 0.96, 0.94, 0.84, 0.89].map((disk) => at(disk))).toEqual([
      "",
      "warning",
      "warning",
      "critical",
      "critical",
      "warning",
      "",
      "",
    ]);
    expect([0.94, 0.96, 0.91, 0.89].map((memory) => at(0, memory))).toEqual([
      "",
      "warning",
      "warning",
      "",
    ]);
  });

  test("a node that does not report is unknown", () => {
    const { unknown } = evaluate({
      nodes: [node("h1")],
      usage: [{ nodeId: "h1", problem: "too old" }],
    });
    expect(unknown).toMatchObject([
      {
        kinds: ["disk-full", "memory-full", "certificate"],
        subject: { id: "h1" },
        reason: expect.stringContaining("too old"),
      },
    ]);
  });

  test("a manager's full data directory explains its absence from Raft", () => {
    const status = { disk: { state: "critical", freeBytes: 1 } };
    const situation = {
      nodes: [node("h1")],
      managers: [{ nodeId: "h1", isReachable: false, status }],
    };
    expect(evaluate(situation).alerts.map(({ kind }) => kind)).toEqual(["disk-full"]);
  });
});

test("certificates are reported before they expire", () => {
  const certificate = { notAfterMs: NOW + DAY };
  expect(
    titles({
      nodes: [node("h1"), node("h2")],
      usage: [
        { ...usage("h1"), certificate },
        { ...usage("h2"), certificate: { ...certificate, failure: "the CA refuses" } },
      ],
      managers: [{ nodeId: "h1", isReachable: true, status: { apiCertificateEndMs: NOW - DAY } }],
      certificates: {
        rootEndMs: NOW + 60 * DAY,
        ingress: [
          { host: "shop.test", isUsable: true, message: "" },
          { host: "soon.test", isUsable: true, expiresAtMs: NOW + DAY, message: "" },
        ],
      },
    }),
  ).toEqual([
    "critical: The remote API certificate of h1 has expired",
    "critical: The node certificate of h2 expires soon",
    "critical: The certificate for soon.test needs attention",
    "warning: The cluster's root CA expires soon",
    "warning: The certificate for shop.test needs attention",
  ]);
});

test("a backup is overdue 15 minutes after its time", () => {
  const dueAgo = (ms: number) =>
    titles({ backups: [{ subject: CLUSTER_SUBJECT, dueAtMs: NOW - ms, isRunning: true }] });
  expect(dueAgo(14 * MINUTE)).toEqual([]);
  expect(dueAgo(16 * MINUTE)).toEqual(["warning: The backup of the cluster state is overdue"]);
});

test("missing observations are unknown checks", () => {
  const kindsOf = (observations: Parameters<typeof assessHealth>[0]) =>
    [
      ...new Set(
        groupAlerts(assessHealth(observations, NOW)).unknown.flatMap(({ kinds }) => kinds),
      ),
    ].sort();
  expect(kindsOf({})).toEqual(ALERT_KINDS.toSorted());
  expect(
    kindsOf({
      overview: { nodes: [], services: [service("web", { failures: [failure(1)] })], tasks: [] },
    }),
  ).toEqual([
    "backup-overdue",
    "certificate",
    "deployment-failed",
    "disk-full",
    "image-lost",
    "manager-problem",
    "memory-full",
    "quorum-at-risk",
    "repository-check",
    "volume-data",
  ]);
});
