/**
 * Canary deployments and automatic rollbacks on three managers. The tests share one lab and build on each other. They
 * use h3, because the leader h1 is killed.
 */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const PORT = 8_090;
const REQUESTS = 16;

let lab: Lab;
const host = () => lab.host(3);
const shoal = (...args: string[]) => host().tryRun(["shoal", ...args]);
const status = (service: string) =>
  host().docker(
    "service",
    "inspect",
    "-f",
    "{{.UpdateStatus.State}} {{.UpdateStatus.Message}}",
    service,
  );

async function succeed(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await shoal(...args);
  expect(code, stdout + stderr).toBe(0);
  return stdout;
}

/** Deploys three replicas that respond with `version`, and that each mount a secret with that text. */
function deploy(version: string, ...flags: string[]): Promise<string> {
  const dir = join(lab.dir, "shop");
  const web = {
    image: "lab:latest",
    environment: { TASK: version },
    secrets: ["key"],
    ports: [`${PORT}:80`],
    stop_grace_period: "1s",
    deploy: {
      replicas: 3,
      update_config: { parallelism: 0, monitor: "1s" },
      restart_policy: { delay: "200ms" },
    },
  };
  mkdirSync(dir, { recursive: true });
  writeFileSync(join(dir, "key.txt"), version);
  const file = { services: { web }, secrets: { key: { file: "./key.txt" } } };
  writeFileSync(join(dir, "compose.yaml"), JSON.stringify(file));
  return succeed("deploy", "-f", join(dir, "compose.yaml"), "--yes", ...flags);
}

/** Returns the IDs of a service's running tasks, by the value of TASK. */
async function tasksOf(service: string): Promise<Record<string, string[]>> {
  const ids = await host().docker("service", "ps", "-q", "-f", "desired-state=running", service);
  const format = "{{.Status.State}} {{index .Spec.ContainerSpec.Env 0}} {{.ID}}";
  const lines = await host().docker("inspect", "--type", "task", "-f", format, ...ids.split("\n"));
  const tasks: Record<string, string[]> = {};
  for (const [, version = "", id = ""] of lines.matchAll(/^running TASK=(\S+) (\S+)$/gm))
    tasks[version] = [...(tasks[version] ?? []), id].sort();
  return tasks;
}

const waitForCounts = (service: string, counts: Record<string, number>) =>
  waitFor(`the tasks ${JSON.stringify(counts)}`, async () => {
    const found = Object.entries(await tasksOf(service)).map(([key, ids]) => [key, ids.length]);
    return Bun.deepEquals(Object.fromEntries(found), counts);
  });

const waitForTraffic = (...versions: string[]) =>
  waitFor(`responses from exactly ${versions.join(" and ")}`, async () => {
    const seen = new Set<string | undefined>();
    for (let count = 0; count < REQUESTS; count += 1)
      seen.add(/task=(\S+)/.exec(await lab.client.curl(`http://${host().address}:${PORT}/`))?.[1]);
    return Bun.deepEquals(seen, new Set(versions));
  });

describeLab("canary deployments", { hosts: 3, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager", "manager");
    await deploy("v1");
  });

  test("a canary serves beside the old version, and says how to continue", async () => {
    expect(await deploy("v2", "--canary", "1")).toContain("updates 1 of 3 tasks as a canary");
    await waitForCounts("shop_web", { v1: 2, v2: 1 });
    await waitForTraffic("v1", "v2");
    expect(await status("shop_web")).toMatch(/^updating .*shoal stack promote shop/);
    expect((await shoal("why", "shop_web")).stdout).toContain("shoal stack promote shop");
  });

  test("after the leader is killed, an added task gets the old version and its secret", async () => {
    await lab.host(1).killAgent("SIGKILL");
    await waitFor("a new leader to scale the service", async () => {
      await host().docker("service", "scale", "-d", "shop_web=4");
      return true;
    });
    await lab.host(1).startAgent();
    await waitForCounts("shop_web", { v1: 3, v2: 1 });
    expect(await host().docker("exec", "shop_web.4", "cat", "/run/secrets/key")).toBe("v1");
    expect(await status("shop_web")).toContain("waiting for promotion");
  });

  test("promotion updates the other tasks", async () => {
    expect(await succeed("stack", "promote", "shop")).toContain("Promoted revision 2");
    expect((await tasksOf("shop_web"))["v2"]).toHaveLength(4);
    await waitForTraffic("v2");
    const again: unknown = JSON.parse(await succeed("stack", "promote", "shop", "--json", "-d"));
    expect(again).toEqual({ Name: "shop", Revision: 2, Services: [] });
  });

  test("a rollback replaces only the canary", async () => {
    await deploy("v3", "--canary", "1");
    const before = await tasksOf("shop_web");
    expect(before["v2"]).toHaveLength(2);
    await succeed("stack", "rollback", "shop");
    expect(await tasksOf("shop_web")).toEqual({ v2: expect.arrayContaining(before["v2"] ?? []) });
    await waitForTraffic("v2");
    const { code, stderr } = await shoal("stack", "promote", "shop");
    expect([code, stderr]).toEqual([1, expect.stringContaining("rolled back to revision 2")]);
  });

  fullTest(
    "a service that is scaled during a bad update rolls back to the good version",
    async () => {
      const check = '[ "$TASK" = good ]';
      const flags = `--name api --replicas 2 -e TASK=good --health-interval 1s --health-retries 5
      --update-order start-first --update-failure-action rollback --stop-grace-period 1s`;
      await host().docker(
        "service",
        "create",
        ...flags.split(/\s+/),
        "--health-cmd",
        check,
        "lab:latest",
      );
      const { good = [] } = await tasksOf("api");
      await host().docker("service", "update", "-d", "--env-add", "TASK=bad", "api");
      await host().docker("service", "scale", "-d", "api=3");
      await waitFor("the rollback", async () =>
        (await status("api")).startsWith("rollback_completed"),
      );
      await waitForCounts("api", { good: 3 });
      expect(await tasksOf("api")).toEqual({ good: expect.arrayContaining(good) });
    },
  );

  fullTest("docker logs shows the last run of a task in a crash loop", async () => {
    const flags = ["--name", "loop", "-d", "--restart-delay", "1h", "lab:latest"];
    await host().docker("service", "create", ...flags, "sh", "-c", "echo last words; exit 1");
    await waitFor("the next container", async () => {
      const states = await host().docker("service", "ps", "--format", "{{.CurrentState}}", "loop");
      return states.startsWith("Ready");
    });
    expect(await host().docker("logs", "loop.1")).toBe("last words");
  });
});
