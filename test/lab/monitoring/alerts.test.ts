/** Alerts for real failures, as three managers report them. */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type {
  StackDetails,
  StackSummary,
} from "../../../agent/api/routes/deploy/stack-responses.ts";
import type { HealthReport, RootAlert } from "../../../agent/features/monitoring/health/alert.ts";
import { parseInterfaces } from "../../../net/mesh/kernel/observe.ts";
import { isBridgeName } from "../../../net/mesh/plan/names.ts";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import { waitAtMost } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { writeFiles } from "../../agent/client/project/project-dir.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { scaledDetectionMs } from "../support/swarm.ts";

const POLL_MS = 200;
const CRASH = ["sh", "-c", "sleep 2; exit 1"];

let lab: Lab;
/** The manager that the tests keep running. */
let observer: Host;
const docker = (line: string, ...more: string[]) => observer.docker(...line.split(" "), ...more);
const create = (name: string, flags: string, ...command: string[]) =>
  docker(
    `service create -d --no-resolve-image --restart-delay 1s --name ${name} ${flags} lab:latest`,
    ...command,
  );

async function get<T>(path: string): Promise<T> {
  const response = await fetch(`http://shoal/shoal/v1/${path}`, { unix: observer.agentSocket() });
  return (await response.json()) as T;
}
const report = () => get<HealthReport>("alerts");
const summary = ({ kind, subject }: Omit<RootAlert, "consequences">) => `${kind} ${subject.name}`;
const untilAlert = (text: string) =>
  waitAtMost(120_000, `the alert ${text}`, async () =>
    (await report()).alerts.find((alert) => summary(alert) === text),
  );
const untilHealthy = () =>
  waitAtMost(120_000, "no alerts and no unknown checks", async () => {
    const { alerts, unknown } = await report();
    return alerts.length + unknown.length === 0;
  });
const untilRunning = (name: string, replicas: string) =>
  waitFor(`${name} to have ${replicas}`, async () =>
    (await docker(`service ls -f name=${name} --format {{.Replicas}}`)).includes(replicas),
  );

/** Returns the root alerts of every poll during `run`, without repetitions. */
async function rootsDuring(run: () => Promise<unknown>): Promise<string[]> {
  const seen: string[] = [];
  const done = new AbortController();
  const poll = async () => {
    while (!done.signal.aborted) {
      const roots = (await report()).alerts.map(summary).join(", ");
      if (roots !== seen.at(-1)) seen.push(roots);
      await Bun.sleep(POLL_MS);
    }
    const roots = (await report()).alerts.map(summary).join(", ");
    if (roots !== seen.at(-1)) seen.push(roots);
  };
  await Promise.all([poll(), run().finally(() => done.abort())]);
  return seen;
}

describeLab("alerts", { agents: true, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    observer = lab.host(3);
    await formSwarm(lab, "manager", "manager");
  });

  test("normal operation raises no alert", async () => {
    const roots = await rootsDuring(async () => {
      await create("web", "--replicas 3 --update-monitor 3s --update-failure-action rollback");
      await create("db", "--constraint node.hostname==h1 -l shoal.stateful=true");
      await create("once", "--mode replicated-job", "true");
      await create("setup", "--restart-condition on-failure", "true");
      await create("off", "--replicas 0");
      await untilRunning("web", "3/3");
      await docker("service update --no-resolve-image --env-add A=1 web");
      await docker("service update -d --no-resolve-image --entrypoint false web");
      await waitFor(
        "the rollback",
        async () =>
          (await docker("service inspect -f {{.UpdateStatus.State}} web")) === "rollback_completed",
      );
      await docker("node update --availability drain h2");
      await waitFor("h2 to be empty", async () => (await lab.host(2).engine("ps", "-q")) === "");
      await untilRunning("web", "3/3");
      await docker("node update --availability active h2");
    });
    expect(roots).toEqual([""]);
    await untilHealthy();
    const { stdout, code } = await observer.tryRun(["shoal", "alerts", "--exit-code"]);
    expect([stdout.trim(), code]).toEqual(["No alerts.", 0]);
  });

  test("powering off the leader gives one root alert, which ends when the host returns", async () => {
    const leader = lab.host(1);
    const roots = await rootsDuring(async () => {
      await leader.powerOff();
      const offAtMs = performance.now();
      const alert = await untilAlert("node-down h1");
      expect(performance.now() - offAtMs).toBeLessThan(scaledDetectionMs(15_000));
      expect(alert.consequences.map(summary)).toContain("service-unavailable db");
      expect(alert.consequences.map(summary)).toContain("quorum-at-risk cluster");
      const { stdout, code } = await lab.host(2).tryRun(["shoal", "alerts", "--exit-code"]);
      expect(stdout).toMatch(/h1 is down.*\n.*└ db is not running/);
      expect(code).toBe(3);
      expect(
        await observer.run([
          "curl",
          "-s",
          "--unix-socket",
          observer.agentSocket(),
          "http://shoal/shoal/v1/metrics",
        ]),
      ).toContain('shoal_alerts{kind="node-down",severity="critical"} 1');
      // Long enough for the manager's absence from Raft and a pending task to become alerts of their own.
      await Bun.sleep(35_000);
      await leader.powerOn();
      await leader.startDockerd();
      await leader.startAgent();
      await untilRunning("db", "1/1");
      await untilHealthy();
    });
    expect(roots).toEqual(["", "node-down h1", ""]);
  });

  test("a stopped engine is the cause of its services' alerts", async () => {
    const roots = await rootsDuring(async () => {
      await lab.host(1).stopDockerd();
      const alert = await untilAlert("engine-down h1");
      expect(alert.consequences.map(summary)).toContain("service-unavailable db");
      await lab.host(1).startDockerd();
      await untilHealthy();
    });
    expect(roots).toEqual(["", "engine-down h1", ""]);
  });

  test("a crash loop does not flap", async () => {
    await create("crash", "--replicas 1", ...CRASH);
    const alert = await untilAlert("crash-loop crash");
    expect(alert).toMatchObject({
      severity: "critical",
      reason: expect.stringContaining("non-zero exit (1)"),
    });
    expect(await rootsDuring(() => Bun.sleep(12_000))).toEqual(["crash-loop crash"]);
    await docker("service scale -d crash=0");
    await untilHealthy();
  });

  test("an OOM kill is reported with the limit", async () => {
    await create("hungry", "--limit-memory 16M", "tail", "/dev/zero");
    expect((await untilAlert("oom-kill hungry")).reason).toContain("OOM killed (limit 16 MiB)");
    await docker("service rm hungry");
    await untilHealthy();
  });

  test("a failed job's alert lasts until a later run succeeds", async () => {
    await create(
      "report",
      "--mode replicated-job --restart-condition none",
      "sh",
      "-c",
      "sleep 3; exit ${CODE:-7}",
    );
    expect((await untilAlert("job-failed report")).reason).toContain("non-zero exit (7)");
    await docker("service update -d --no-resolve-image --env-add CODE=0 report");
    expect((await report()).alerts.map(summary)).toEqual(["job-failed report"]);
    await untilHealthy();
  });

  test("a failed deployment is the cause of its services' alerts", async () => {
    const input = `services: {app: {image: "lab:latest", command: ["false"], deploy: {restart_policy: {delay: 1s}}}}`;
    const deploy = "shoal stack deploy shop --resolve-image never -c -";
    await observer.tryRun(["sh", "-c", `echo '${input}' | ${deploy}`]);
    const alert = await untilAlert("deployment-failed shop_app");
    expect(alert.consequences.map(summary)).toEqual(["crash-loop shop_app"]);
    await docker("service rm shop_app");
    await untilHealthy();
  });

  test("without a quorum, the last manager says so", async () => {
    await Promise.all([lab.host(1).killAgent("SIGKILL"), lab.host(2).killAgent("SIGKILL")]);
    const alert = await untilAlert("quorum-lost cluster");
    expect(alert.consequences.map(summary)).toEqual(["node-down h1", "node-down h2"]);
    expect((await report()).unknown).toMatchObject([
      { reason: expect.stringContaining("no leader") },
    ]);
  });
});

describeLab("alerts on tunnels", { hosts: 2, agents: true, isFullOnly: true }, (made) => {
  fullTest(
    "a blocked tunnel fails deployments and raises an alert, but a lossy one does not",
    async () => {
      lab = made();
      observer = lab.host(1);
      await Promise.all([formSwarm(lab, "worker"), loadProxyImage(lab.hosts)]);
      await observer.run(["shoal", "ingress", "enable", `--image=${PROXY_IMAGE}`]);
      const deploy = async (version: number) => {
        const web = {
          image: "lab:latest",
          environment: { VERSION: `${version}` },
          stop_grace_period: "1s",
          deploy: {
            labels: {
              "shoal.ingress.host": "y.test",
              "shoal.ingress.tls": "off",
              "shoal.ingress.port": "80",
            },
            placement: { constraints: ["node.hostname==h1"] },
          },
        };
        writeFiles(join(lab.dir, "y"), { "compose.yaml": { services: { web } } });
        const command = ["shoal", "deploy", "--yes", "-f", join(lab.dir, "y", "compose.yaml")];
        const { code, stdout, stderr } = await observer.tryRun(command, { timeoutMs: 300_000 });
        return `${code} ${stdout}${stderr}`;
      };
      const drop = (host: number, flag: "-I" | "-D", match: string) =>
        lab.host(host).run(`iptables -t raw ${flag} PREROUTING ${match} -j DROP`.split(" "));
      const tunnel = "-p udp --dport 4789";

      await drop(2, "-I", tunnel);
      const cause = "no overlay traffic passes between h1 and h2 \\(UDP 4789\\)";
      expect(await deploy(1)).toMatch(new RegExp(`^1 [^]*y_web is cut off: ${cause}`));
      const alert = await untilAlert("node-network cluster");
      expect([alert.severity, alert.remedy]).toEqual([
        "critical",
        expect.stringContaining("shoal net doctor"),
      ]);
      expect(alert.consequences.map(summary)).toContain("service-unavailable y_web");
      await lab.host(2).killAgent();
      await lab.host(2).startAgent();
      await untilAlert("node-network cluster");
      await drop(2, "-D", tunnel);
      await waitAtMost(
        120_000,
        "the alert to end",
        async () => (await report()).alerts.length === 0,
      );

      // An unchanged deployment ends sooner than the periodic probes notice anything.
      expect(await deploy(1)).toMatch(/^0 [^]*is healthy/);
      const large = `${tunnel} -m length --length 1300:65535`;
      await drop(2, "-I", large);
      expect(await deploy(1)).toMatch(/^1 [^]*y_web is cut off: packets of \d+ bytes are lost/);
      await drop(2, "-D", large);

      // The peer's own firewall drops the probes of its address, and a tenth of the packets are lost.
      const logBefore = lab.host(2).agentLog().length;
      await observer.run("iptables -I INPUT -i shmesh -p tcp --dport 2378 -j DROP".split(" "));
      await drop(2, "-I", `${tunnel} -m statistic --mode nth --every 10 --packet 0`);
      expect(await deploy(1)).toMatch(/^0 [^]*is healthy/);
      await Bun.sleep(50_000);
      expect(lab.host(2).agentLog().slice(logBefore)).not.toContain("brokenTunnels");

      await drop(1, "-I", tunnel);
      expect(await deploy(2)).toMatch(new RegExp(`^1 [^]*${cause}[^]*Not rolled back`));
      await drop(1, "-D", tunnel);

      await observer.docker("node", "update", "--label-add=edge=1", "h1");
      await observer.run(["shoal", "ingress", "enable", "--constraint=node.labels.edge==1"]);
      await observer.docker("node", "update", "--label-rm=edge", "h1");
      expect(await deploy(3)).toMatch(/^1 [^]*no ingress proxy serves its routes/);
    },
  );
});

describeLab("a damaged host", { hosts: 2, agents: true, isFullOnly: true }, (made) => {
  const deploy = async (stack: string, host: string, more: object = {}, labels = {}) => {
    const placement = { constraints: [`node.hostname==${host}`] };
    const web = { image: "lab:latest", stop_grace_period: "1s", deploy: { labels, placement } };
    const networks = { default: { name: "shared", external: true } };
    const path = join(lab.dir, stack);
    writeFiles(path, { "compose.yaml": { services: { web: { ...web, ...more } }, networks } });
    const command = ["shoal", "deploy", "--yes", "--timeout=20", "-f", join(path, "compose.yaml")];
    const { code, stdout, stderr } = await observer.tryRun(command, { timeoutMs: 300_000 });
    return `${code} ${stdout}${stderr}`;
  };
  const route = {
    "shoal.ingress.host": "y.test",
    "shoal.ingress.tls": "off",
    "shoal.ingress.port": "80",
  };
  const hostPort = { ports: [{ target: 80, published: 8082, mode: "host" }] };
  const deployRouted = () => deploy("routed", "h1", {}, route);
  const deployDirect = () => deploy("direct", "h2", hostPort);
  const worker = () => lab.host(2);
  const serves = async (url: string) =>
    (await observer.tryRun(["curl", "-fsm2", "-H", "Host: y.test", url])).code === 0;
  const stateOf = async (name: string) =>
    (await get<StackSummary[]>("stacks")).find(({ Name }) => Name === name)?.State;
  const workerVeth = async () => {
    const links = parseInterfaces(await worker().run(["ip", "-j", "-d", "addr", "show"]));
    const { name = "", master = "" } = links.find((it) => isBridgeName(it.master ?? "")) ?? {};
    return { name, master };
  };
  const restartEngine = async () => {
    await worker().stopDockerd();
    await worker().startDockerd({ "userland-proxy": false, "live-restore": false });
    await waitAtMost(120_000, "the host port", () => serves(`${worker().address}:8082`));
    // The checks of routes are unknown for minutes after an agent's restart.
    await waitAtMost(120_000, "no alerts", async () => (await report()).alerts.length === 0);
  };

  beforeAll(async () => {
    lab = made();
    observer = lab.host(1);
    await worker().stopDockerd();
    await worker().startDockerd({ "userland-proxy": false, "live-restore": false });
    await Promise.all([formSwarm(lab, "worker"), loadProxyImage(lab.hosts)]);
    await observer.run(["shoal", "ingress", "enable", `--image=${PROXY_IMAGE}`]);
    await docker("network create -d overlay shared");
    for (const result of await Promise.all([deployRouted(), deployDirect()]))
      expect(result).toMatch(/^0 [^]*is healthy/);
  });

  test("a veth that is detached while no agent runs is put back", async () => {
    const { name } = await workerVeth();
    await worker().killAgent();
    await worker().run(["ip", "link", "set", name, "nomaster"]);
    expect(await serves(`${worker().address}:8082`)).toBe(false);
    await worker().startAgent();
    await waitAtMost(30_000, "the host port", () => serves(`${worker().address}:8082`));
  });

  test("a stack whose proxies all hang is not running", async () => {
    const signal = async (name: string) => {
      for (const host of lab.hosts) {
        const id = await host.engine("ps", "-qf", "name=shoal-ingress");
        const pids = (await host.engine("top", id, "-o", "pid")).split("\n").slice(1);
        for (const pid of pids) await host.run(["kill", `-${name}`, pid.trim()]);
      }
    };
    expect(await stateOf("routed")).toBe("running");
    await signal("STOP");
    try {
      expect([await stateOf("routed"), await stateOf("direct")]).toEqual(["starting", "running"]);
    } finally {
      await signal("CONT");
    }
    expect(await stateOf("routed")).toBe("running");
  });

  test("a deleted bridge fails a deployment at once, and stays reported by a new agent", async () => {
    await worker().run(["ip", "link", "del", (await workerVeth()).master]);
    const probed = await get<StackDetails>("stacks/direct?tunnels=1");
    // The proxy uses no bridge.
    expect(await deployRouted()).toMatch(/^0 [^]*is healthy/);
    expect(await serves(worker().address)).toBe(true);
    await worker().killAgent();
    await worker().startAgent();
    await Bun.sleep(10_000);
    expect(await serves(worker().address)).toBe(true);
    const state = await stateOf("direct");
    await restartEngine();
    expect([probed.Services[0]?.CutOff, state]).toEqual([
      expect.stringContaining("the bridge of network shared was deleted on h2"),
      "starting",
    ]);
  });

  test.each(["filter", "nat"])("a flushed %s table blocks a host port", async (table) => {
    await worker().run(["iptables", "-P", "FORWARD", "DROP"]);
    expect(await deployDirect()).toMatch(/^0 [^]*is healthy/);
    await worker().run(["iptables", "-t", table, "-F"]);
    await Bun.sleep(6_000);
    const [isServed, result] = [await serves(`${worker().address}:8082`), await deployDirect()];
    await restartEngine();
    expect([isServed, result]).toEqual([
      false,
      expect.stringMatching(/^1 [^]*port 8082 is blocked on h2/),
    ]);
  });
});

const oldObstacle = await commitObstacle(releaseCommit("0.3.0"));
describeLab(
  "a worker of 0.3.0",
  { hosts: 2, isFullOnly: true, ...(oldObstacle ? { obstacle: oldObstacle } : {}) },
  (made) => {
    test("fails a deployment if it cannot reach a published port's task", async () => {
      lab = made();
      observer = lab.host(1);
      const released = await buildCommit(releaseCommit("0.3.0"));
      for (const host of lab.hosts) {
        await host.install(released);
        await host.startAgent();
      }
      await formSwarm(lab, "worker");
      await observer.killAgent();
      await observer.install(DEFAULT_BINARY);
      await observer.startAgent();
      await untilHealthy();
      const placement = { constraints: ["node.hostname==h1"] };
      const web = { image: "lab:latest", ports: ["8080:80"], deploy: { placement } };
      writeFiles(join(lab.dir, "y"), { "compose.yaml": { services: { web } } });
      const file = join(lab.dir, "y", "compose.yaml");
      const deploy = () =>
        observer.tryRun(["shoal", "deploy", "--yes", "--timeout=20", "-f", file]);
      expect(await deploy()).toMatchObject({ code: 0 });
      await lab.host(2).run("iptables -t raw -I PREROUTING -p udp --dport 4789 -j DROP".split(" "));
      expect(await deploy()).toMatchObject({
        code: 1,
        stderr: expect.stringContaining("no overlay traffic passes between h1 and h2 (UDP 4789)"),
      });
    });
  },
);

const obstacle = await commitObstacle(releaseCommit("0.2.0"));
describeLab(
  "alerts of 0.2.0",
  { hosts: 2, isFullOnly: true, ...(obstacle ? { obstacle } : {}) },
  (made) => {
    test("a new client evaluates an old manager's overview", async () => {
      lab = made();
      observer = lab.host(1);
      const released = await buildCommit(releaseCommit("0.2.0"));
      for (const host of lab.hosts) {
        await host.install(released);
        await host.startAgent();
      }
      await formSwarm(lab, "worker");
      await create("db", "--constraint node.hostname==h2");
      await create("once", "--mode replicated-job --constraint node.hostname==h1", "true");
      await create("crash", "--constraint node.hostname==h1", "false");
      await untilRunning("db", "1/1");
      await lab.host(2).powerOff();
      const { alerts, unknown } = await waitFor("two alerts", async () => {
        const found = JSON.parse(
          await observer.run([DEFAULT_BINARY, "alerts", "--json"]),
        ) as HealthReport;
        return found.alerts.length >= 2 && found;
      });
      expect(alerts.map(summary)).toEqual(["node-down h2", "crash-loop crash"]);
      expect(alerts[0]?.consequences.map(summary)).toEqual(["service-unavailable db"]);
      expect(unknown.flatMap(({ kinds }) => kinds)).toContain("backup-overdue");
    });
  },
);
