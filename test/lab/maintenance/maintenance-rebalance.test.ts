/** `shoal rebalance` with replacements that fail or hang. lossless.test.ts covers rebalancing under traffic. */
import { beforeAll, expect, test } from "bun:test";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

let lab: Lab;
/** Runs docker on h1 with `line` split at spaces, followed by `more` unsplit. */
const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);
const shoal = (line: string) => lab.host(1).tryRun(["shoal", ...line.split(" ")]);
const tasksOf = (service: string) =>
  docker("service ps --filter desired-state=running --format", "{{.ID}} {{.Node}}", service);

/** Creates a service whose tasks see their node's name as $NODE. */
const create = (flags: string, script: string, ...more: string[]) =>
  docker(
    `service create --detach --no-resolve-image --stop-grace-period 0s --env NODE={{.Node.Hostname}} ${flags}`,
    ...more,
    "lab:latest",
    "sh",
    "-c",
    script,
  );

describeLab("rebalancing", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker");
    await docker("node update --availability pause h2");
    const health = ["--health-interval", "500ms", "--health-cmd", "test $NODE = h1"];
    await create("--name failing --replicas 2", "sleep 1000", ...health);
    await create("--name hanging --replicas 2 --health-start-period 1h", "sleep 1000", ...health);
    await create("--name db --label shoal.stateful=true", "sleep 1000");
    for (const name of ["a", "b", "c"]) await create(`--name ${name}`, "sleep 1000");
    await waitFor("all tasks", async () => !/\b(0\/|1\/2)/.test(await docker("service ls")));
    await docker("node update --availability active h2");
  });

  test("a replacement that is unhealthy leaves the old task running", async () => {
    const before = await tasksOf("failing");
    const { code, stderr } = await shoal("rebalance --yes failing");
    expect(code).toBe(1);
    expect(stderr).toMatch(/failing\.\d did not start on h2: .*unhealthy/);
    expect(await tasksOf("failing")).toBe(before);
  });

  test("a cancellation after a restart of the leader stops the replacement", async () => {
    const before = await tasksOf("hanging");
    const id = (await shoal("rebalance --yes --detach hanging")).stdout.trim();
    await waitFor("the replacement", async () => (await tasksOf("hanging")).includes("h2"));
    expect((await shoal("node retire --yes h2")).stderr).toContain(
      "another operation is in progress",
    );
    await lab.host(1).killAgent("SIGKILL");
    await lab.host(1).startAgent();
    await waitFor(
      "the nodes",
      async () => (await docker("node ls --format {{.Status}}")) === "Ready\nReady",
    );
    expect((await shoal(`operation cancel ${id}`)).stdout).toContain("Moved 0 tasks");
    expect(await tasksOf("hanging")).toBe(before);
  });

  test("single replicas are spread, and a stateful service is refused", async () => {
    await docker("service rm failing hanging");
    expect((await shoal("rebalance db")).stderr).toContain(
      "cannot rebalance service db: it is stateful",
    );
    expect((await shoal("rebalance --yes")).stdout).toContain("Moved 2 tasks");
    expect((await shoal("rebalance")).stdout).toStartWith("No task has to move");
  });

  test("a retirement moves a stateful slot without volumes, and refuses the last manager", async () => {
    await shoal("slots move db 1 --node h2");
    await waitFor(
      "the slot",
      async () => (await shoal("slots ls db")).stdout.match(/h2 +ready +running/) !== null,
    );
    expect((await shoal("node retire --yes h1")).stderr).toContain("h1 is the last manager");
    const { stdout } = await shoal("node retire --yes h2");
    expect(stdout).toContain("1. Move db.1 to h1, with no volumes");
    expect(stdout).toContain("Removed h2");
    await waitFor("all tasks", async () => !(await docker("service ls")).includes("0/1"));
    expect(await lab.host(2).engine("ps", "-q")).toBe("");
  });
});
