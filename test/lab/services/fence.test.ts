/** Tasks that must never run twice append their node's name to one file, while their node fails in several ways. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { describeSystemdLab } from "../support/systemd-lab.ts";
import {
  createService,
  formSystemdSwarm,
  tasksOf,
  untilNodesReady,
  untilRunning,
} from "../support/systemd-swarm.ts";

const FENCED = "killed because its lease expired";
const replaceAfter = (duration: string) =>
  `--label shoal.stateful=true --label shoal.stateful.replace-after=${duration}`;
const LABELS = { slot: replaceAfter("10s"), once: "--label shoal.when-silent=stop:10s" };
const WRITER = "trap exit TERM; while :; do echo $NODE >> /shared/$NAME; sleep 0.1; done";

let lab: Lab;
const worker = () => lab.host(2);
const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);
const tasks = (name: string) =>
  docker(`service ps --no-trunc ${name} --format`, "{{.ID}} {{.CurrentState}} {{.Error}}");
const onWorker = (script: string) => worker().run(["sh", "-c", script]);
const leaseFiles = () => onWorker("ls /run/shoal/leases-*/ 2>/dev/null || true");
const untilReady = () =>
  waitFor("h2", async () => (await docker("node inspect -f {{.Status.State}} h2")) === "ready");
/** Returns the nodes that have written, with one entry for each uninterrupted run. */
function writers(name: string): string[] {
  const lines = readFileSync(join(lab.dir, "shared", name), { encoding: "utf8", flag: "a+" });
  return lines.split("\n").filter((line, at, all) => line !== "" && line !== all[at - 1]);
}
function signalAgent(signal: NodeJS.Signals): void {
  process.kill(worker().pid("agent") ?? expect.unreachable(), signal);
}

async function startOnWorker(services: Record<string, string>, ...command: string[]) {
  await docker("node update --availability pause h1");
  for (const [name, flags] of Object.entries(services)) {
    const mount = `--mount type=bind,source=${join(lab.dir, "shared")},target=/shared`;
    const env = `-e NODE={{.Node.Hostname}} -e NAME=${name}`;
    const create = `service create -d --no-resolve-image --name ${name} ${flags} ${mount} ${env}`;
    // Without the label, a slot counts as a new name of the last case's, and waits for the paused h1.
    await docker(`${create} --label shoal.host-directories=any lab:latest`, ...command);
  }
  for (const name of Object.keys(services))
    await waitFor(`${name} to run`, async () => (await tasks(name)).includes("Running"));
  await docker("node update --availability active h1");
}

async function removeAll(...names: string[]) {
  await docker("service rm", ...names);
  await waitFor("the last lease to go", async () => (await leaseFiles()) === "");
}

describeLab("the fence", { hosts: 2, agents: true, isFullOnly: true, tools: ["nft"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    mkdirSync(join(lab.dir, "shared"));
    await formSwarm(lab, "worker");
  });

  test("a restart of the agent within the lease disturbs nothing", async () => {
    await startOnWorker({ calm: replaceAfter("20s") }, "sh", "-c", WRITER);
    const [id] = (await tasks("calm")).split(" ");
    for (const signal of ["SIGTERM", "SIGKILL"] as const) {
      await worker().killAgent(signal);
      await Bun.sleep(10_000);
      const leases = () => onWorker("grep -rs . /run/shoal/leases-*/ || true");
      const before = await leases();
      await worker().startAgent();
      await untilReady();
      // Otherwise the two outages would add up.
      await waitFor("a renewal", async () => (await leases()) !== before);
    }
    await Bun.sleep(12_000);
    expect(await tasks("calm")).toMatch(new RegExp(`^${id} Running[^\n]*$`));
    expect(writers("calm")).toEqual(["h2"]);
    await removeAll("calm");
  });

  const faults: Record<string, [fail: () => unknown, repair: () => unknown]> = {
    "link-down": [() => worker().cutOff(), () => worker().reconnect()],
    killed: [() => worker().killAgent("SIGKILL"), () => worker().startAgent()],
    stopped: [() => worker().killAgent("SIGTERM"), () => worker().startAgent()],
    frozen: [() => signalAgent("SIGSTOP"), () => signalAgent("SIGCONT")],
  };
  for (const [fault, [fail, repair]] of Object.entries(faults)) {
    test(`${fault}: there are never two writers`, async () => {
      const services = Object.entries(LABELS).map(([name, flags]) => [`${name}-${fault}`, flags]);
      const names = services.map(([name = ""]) => name);
      await startOnWorker(Object.fromEntries(services), "sh", "-c", WRITER);
      await fail();
      try {
        const hasMoved = () => names.every((name) => writers(name).includes("h1"));
        await waitFor("both replacements", hasMoved);
        await Bun.sleep(1_000);
      } finally {
        await repair();
      }
      await untilReady();
      if (fault !== "link-down") expect(await tasks(`once-${fault}`)).toContain(FENCED);
      await waitFor("the leases to go", async () => (await leaseFiles()) === "");
      for (const name of names) expect(writers(name)).toEqual(["h2", "h1"]);
      await removeAll(...names);
    });
  }

  test("the kernel stops a task's traffic without the watchdog, and not once the label is gone", async () => {
    await startOnWorker({ web: `${replaceAfter("10s")} --constraint node.hostname==h2` });
    const container = await worker().engine("ps", "-q", "--filter", "name=web");
    const format = "{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    const [pid, address] = (await worker().engine("inspect", "-f", format, container)).split(" ");
    const answers = async () =>
      (await worker().tryRun(["curl", "-sf", "-m", "1", `http://${address}/`])).code === 0;
    const tables = () => onWorker(`nsenter -t ${pid} -n nft list tables`);
    await waitFor("the rule", async () => (await tables()).includes("shoal_fence"));
    await docker("service update -d --label-rm shoal.stateful.replace-after web");
    await waitFor("no rule", async () => !(await tables()).includes("shoal_fence"));
    expect(await leaseFiles()).toBe("");
    await docker("service update -d --label-add shoal.stateful.replace-after=10s web");
    await waitFor("the rule", async () => (await tables()).includes("shoal_fence"));
    await waitFor("an answer", answers);

    const watchdog = await waitFor("the watchdog", async () =>
      Number(await onWorker("cat /run/shoal/leases-*/watchdog.pid || true")),
    );
    await worker().killAgent("SIGKILL");
    process.kill(watchdog, "SIGSTOP");
    try {
      await Bun.sleep(11_000);
      expect(await answers()).toBe(false);
      expect(await worker().engine("ps", "-q", "--filter", "name=web")).toBe(container);
    } finally {
      process.kill(watchdog, "SIGCONT");
    }
    const hasExited = async () => (await worker().engine("ps", "-q", "-f", "name=web")) === "";
    await waitFor("the kill", hasExited);
    // The start fails if the watchdog is quick enough.
    await worker().tryRun(["docker", "start", container], { engine: true });
    await waitFor("another kill", hasExited);

    await worker().startAgent();
    await waitFor("a new task", async () => !(await hasExited()));
    expect(await tasks("web")).toContain(FENCED);
    await worker().docker("swarm", "leave");
    expect(await leaseFiles()).toBe("");
  });
});

describeSystemdLab(
  "the fence with systemd",
  { hosts: 1, agents: true, isFullOnly: true },
  (made) => {
    test("the watchdog outlives a restart, a freeze and a stop of the agent's unit", async () => {
      const host = made().host(1);
      const systemctl = (...args: string[]) => host.run(["systemctl", ...args]);
      const units = () => systemctl("list-units", "--plain", "--no-legend", "shoal-fence-*");
      const containers = () =>
        host.run([
          "docker",
          "-H",
          "unix:///run/docker.sock",
          "ps",
          "-q",
          "--filter=label=shoal.task.id",
        ]);
      await formSystemdSwarm(made(), "worker");
      await createService(host, "db", ...replaceAfter("15s").split(" "), "lab:latest");
      let running = await untilRunning(host, "db", 1);
      const unit = await units();
      expect(unit).toContain("running");
      await systemctl("restart", "shoal");
      await untilNodesReady(host);
      expect([await units(), await untilRunning(host, "db", 1)]).toEqual([unit, running]);

      for (const [fail, repair] of [
        ["freeze", "thaw"],
        ["stop", "start"],
      ] as const) {
        await systemctl(fail, "shoal");
        await waitFor("the kill", async () => (await containers()) === "");
        await systemctl(repair, "shoal");
        const [before] = running;
        running = await untilRunning(host, "db", 1, running);
        expect((await tasksOf(host, "db")).find(({ id }) => id === before?.id)?.error).toContain(
          FENCED,
        );
      }
      await host.docker("service", "rm", "db");
      await waitFor("the watchdog to exit", async () => (await units()) === "");
    });
  },
);
