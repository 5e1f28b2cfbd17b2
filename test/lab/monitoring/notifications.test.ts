/** Notifications from a real cluster with default timeouts, to a webhook, Alertmanager and a receiver that hangs. */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { HealthReport } from "../../../agent/features/monitoring/health/alert.ts";
import type { WebhookPayload } from "../../../agent/features/monitoring/notifications/formats.ts";
import type { DestinationInfo } from "../../../agent/specs/notifications.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { type Receivers, startReceivers } from "../../../scripts/lab/receivers.ts";
import { fullTest } from "../../fixtures/full.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const TOKEN = "s3cret-token";
/** Longer than an alert must last to be sent, plus a poll. */
const QUIET_MS = 16_000;
/** Longer than a new leader needs to send or resolve an alert. */
const NEW_LEADER_QUIET_MS = 45_000;

type AlertmanagerPayload = { alerts: { status: string; labels: Record<string, string> }[] };

describeLab("notifications", { agents: true, tools: ["prometheus-alertmanager"] }, (made) => {
  let lab: Lab;
  let receivers: Receivers;
  /** Every message that both receivers should have got so far. */
  const expected: string[] = [];

  const shoal = (host: Host, ...args: string[]) => host.run(["shoal", ...args]);
  const bodies = <T>(path: string) =>
    receivers.requests(path).map(({ text }) => JSON.parse(text) as T);
  const payloads = () =>
    bodies<WebhookPayload>("/webhook").filter(({ status }) => status !== "test");
  const webhookLines = () =>
    payloads().flatMap(({ status, alerts }) =>
      alerts.map(
        ({ kind, subject }) => `${status} ${kind} ${subject.type === "node" ? subject.name : "-"}`,
      ),
    );
  const alertmanagerLines = () =>
    bodies<AlertmanagerPayload>("/alertmanager")
      .flatMap(({ alerts }) => alerts)
      .filter(({ labels }) => labels["alertname"] !== "test")
      .map(({ status, labels }) => `${status} ${labels["alertname"]} ${labels["node"] ?? "-"}`);
  const expectNothingElse = () =>
    expect({ webhook: webhookLines(), alertmanager: alertmanagerLines() }).toEqual({
      webhook: expected,
      alertmanager: expected,
    });
  const expectNext = async (line: string) => {
    expected.push(line);
    await waitFor(line, () =>
      [webhookLines(), alertmanagerLines()].every(({ length }) => length >= expected.length),
    );
    expectNothingElse();
  };
  const leaderSeenBy = (host: Host) =>
    waitFor("a leader", async () => {
      const nodes = await host.docker("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}");
      return lab.hosts.find(({ name }) => nodes.includes(`${name} Leader`));
    });
  const otherThan = (...hosts: Host[]) =>
    lab.hosts.find((host) => !hosts.includes(host)) ?? lab.host(1);
  const powerOffAndExpectAlert = async (host: Host) => {
    const startMs = performance.now();
    await host.powerOff();
    await expectNext(`firing node-down ${host.name}`);
    const tookMs = performance.now() - startMs;
    console.log(`${host.name} was reported ${Math.round(tookMs)} ms after it lost power`);
    expect(tookMs).toBeLessThan(scaledForLoad(30_000));
  };
  const boot = async (host: Host) => {
    await host.powerOn();
    await host.startDockerd();
    await host.startAgent();
  };

  beforeAll(async () => {
    lab = made();
    receivers = await startReceivers(lab);
    const first = lab.host(1);
    await first.docker("swarm", "init", "--advertise-addr", first.address);
    const token = await first.docker("swarm", "join-token", "-q", "manager");
    for (const host of lab.hosts.slice(1))
      await host.docker("swarm", "join", "--token", token, `${first.address}:2377`);
    const { recorderUrl: url, alertmanagerUrl } = receivers;
    const script = `
      add="shoal alerts destination add"
      $add hanging --type slack ${url}/hang
      shoal alerts silence --kind delivery-failed
      echo ${TOKEN} | $add webhook --type webhook ${url}/webhook --token-file -
      echo ${alertmanagerUrl} | $add alertmanager --type alertmanager --url-file -
      $add watchdog --type heartbeat --interval 10s ${url}/heartbeat`;
    await lab.host(2).run(["sh", "-ec", script]);
  });

  test("a healthy cluster with a finished job and a completed rollback sends nothing", async () => {
    const first = lab.host(1);
    const create = ["service", "create", "--quiet", "--no-resolve-image", "--stop-grace-period=0s"];
    const sleep = ["lab:latest", "sleep", "100000"];
    const fast = ["--update-monitor=1s", "--rollback-monitor=1s"];
    await Promise.all([
      first.docker(...create, "--name=job", "--mode=replicated-job", "lab:latest", "true"),
      first.docker(...create, "--name=everywhere", "--mode=global", ...fast, ...sleep),
      first.docker(...create, "--name=web", "--update-failure-action=rollback", ...fast, ...sleep),
    ]);
    await first.docker("service", "update", "--detach", "--args", "false", "web");
    await waitFor("the rollback", async () => {
      const state = await first.docker(
        "service",
        "inspect",
        "-f",
        "{{.UpdateStatus.State}}",
        "web",
      );
      return state === "rollback_completed";
    });
    const [tested] = await Promise.all([
      first.tryRun(["shoal", "alerts", "test"]),
      Bun.sleep(QUIET_MS),
    ]);
    expect(tested).toMatchObject({
      code: 1,
      stdout: expect.stringMatching(/to alertmanager.*to watchdog.*to webhook/s),
      stderr: expect.stringContaining(
        "Failed to deliver to hanging from h1: No response within 10 s",
      ),
    });
    const report = JSON.parse(await shoal(first, "alerts", "--json")) as HealthReport;
    expect(report.alerts).toEqual([]);
    expectNothingElse();
    expect(receivers.requests("/heartbeat").length).toBeGreaterThan(2);
  });

  test("a host that loses power sends one notification, and one when it returns", async () => {
    const leader = await leaderSeenBy(lab.host(1));
    const victim = otherThan(leader);
    await powerOffAndExpectAlert(victim);
    expect(payloads()[0]?.alerts[0]?.consequences).toContainEqual(
      expect.objectContaining({ kind: "quorum-at-risk" }),
    );
    await boot(victim);
    await expectNext(`resolved node-down ${victim.name}`);

    const listed = await shoal(victim, "alerts", "destination", "ls", "--json");
    const states = (JSON.parse(listed) as DestinationInfo[]).map(
      ({ name, state }) => `${name} ${state}`,
    );
    expect(states).toEqual(["alertmanager ok", "hanging failing", "watchdog ok", "webhook ok"]);
    expect(receivers.requests("/hang").length).toBeGreaterThan(1);
    expect(receivers.requests("/webhook").at(-1)?.authorization).toBe(`Bearer ${TOKEN}`);
    const events = await shoal(leader, "events");
    expect(events).toMatch(/webhook.*created \(webhook\) \(by root\)/);
    for (const text of [listed, events, ...lab.hosts.map((host) => host.agentLog())])
      for (const secret of [TOKEN, receivers.recorderUrl]) expect(text).not.toContain(secret);
  });

  fullTest(
    "so does the leader, with a key rotation and another leader change in between",
    async () => {
      const victim = await leaderSeenBy(lab.host(1));
      await shoal(victim, "vault", "rotate");
      await powerOffAndExpectAlert(victim);
      const second = await leaderSeenBy(otherThan(victim));
      await second.killAgent();
      await second.startAgent();
      await Bun.sleep(NEW_LEADER_QUIET_MS);
      expectNothingElse();
      await boot(victim);
      await expectNext(`resolved node-down ${victim.name}`);
      await Bun.sleep(QUIET_MS);
      expectNothingElse();
    },
  );

  fullTest("the last manager reports the loss of quorum, and the heartbeat stops", async () => {
    const survivor = await leaderSeenBy(lab.host(1));
    const victims = lab.hosts.filter((host) => host !== survivor);
    await Promise.all(victims.map((host) => host.killAgent("SIGKILL")));
    await expectNext("firing quorum-lost -");
    const beatCount = receivers.requests("/heartbeat").length;
    await Bun.sleep(QUIET_MS);
    expect(receivers.requests("/heartbeat")).toHaveLength(beatCount);
    await Promise.all(victims.map((host) => host.startAgent()));
    await expectNext("resolved quorum-lost -");
    expect(receivers.requests("/heartbeat").length).toBeGreaterThan(beatCount);
  });

  fullTest("destinations and silences are restored from a backup", async () => {
    const [first, backup] = [lab.host(1), join(lab.dir, "cluster.backup")];
    await shoal(first, "alerts", "silence", "--kind", "node-down", "--comment", "restoring");
    await shoal(first, "backup", "--output", backup);
    await Promise.all(lab.hosts.slice(1).map((host) => host.powerOff()));
    await first.docker("swarm", "leave", "--force");
    const beatCount = receivers.requests("/heartbeat").length;
    await shoal(first, "restore", backup);
    expect(await shoal(first, "alerts", "silences")).toContain("restoring");
    await shoal(first, "alerts", "test", "webhook");
    expect(receivers.requests("/webhook").at(-1)?.authorization).toBe(`Bearer ${TOKEN}`);
    await waitFor("a heartbeat", () => receivers.requests("/heartbeat").length > beatCount);
  });
});
