/** Tasks follow their volumes on real engines. h1 is the manager. The tests build on each other. */
import { beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

let lab: Lab;
const docker = (...args: string[]) => lab.host(1).docker(...args);
const shoal = (...args: string[]) => lab.host(1).run(["shoal", ...args]);

/** Only the first task on a volume writes the file, so a task on the wrong volume is detected. */
const PROGRAM = `trap 'exit 0' TERM; [ -e /data/first ] || echo "$$TASK" > /data/first; while :; do sleep 1 & wait $$!; done`;

function writeStack(version: string, constraints: string[] = []): string {
  const service = (volume: string, deploy: object) => ({
    image: "lab:latest",
    command: ["sh", "-c", PROGRAM],
    environment: { TASK: "{{.Task.Name}}", VERSION: version },
    volumes: [`${volume}:/data`],
    deploy: { update_config: { monitor: "200ms", parallelism: 0 }, ...deploy },
  });
  const labels = { "shoal.stateful": "true", "shoal.stateful.on-node-removal": "wait" };
  const services = {
    db: service("data", { replicas: 3, labels }),
    app: service("files", { placement: { constraints } }),
    reader: service("files", {}),
  };
  const volumes = { data: { name: "shop_data-{{.Task.Slot}}" }, files: {} };
  const path = join(lab.dir, "compose.yaml");
  writeFileSync(path, JSON.stringify({ services, volumes }));
  return path;
}

const deploy = (version: string) => shoal("stack", "deploy", "-c", writeStack(version), "shop");

/** Returns the host of each running task and the content of its volume, by `service.slot`. */
function placements(count: number): Promise<Record<string, string>> {
  return waitFor(`${count} tasks to run`, async () => {
    const found: Record<string, string> = {};
    for (const host of lab.hosts) {
      const names = await host.engine("ps", "--format", "{{.Names}}");
      for (const name of names.split("\n").filter((line) => line.startsWith("shop_"))) {
        const first = await host.engine("exec", name, "cat", "/data/first");
        found[name.replace(/\.\w+$/, "")] = `${host.name} ${first}`;
      }
    }
    return Object.keys(found).length === count && found;
  });
}

const hostIn = (placement = "") => placement.split(" ")[0] ?? "";

const outputOf = (text: string, ...args: string[]) =>
  waitFor(`"${text}" in shoal ${args.join(" ")}`, async () => {
    const output = await shoal(...args);
    if (!output.includes(text)) throw new Error(output);
    return output;
  });

describeLab("placement follows volumes", { hosts: 3, agents: true }, (made) => {
  let first: Record<string, string>;

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
    await waitFor(
      "three nodes to be ready",
      async () =>
        (await docker("node", "ls", "--format", "{{.Status}}")).match(/Ready/g)?.length === 3,
    );
    await deploy("1");
    first = await placements(5);
  });

  test("services that share a volume run on one node, and slots spread", () => {
    expect(first["shop_reader.1"]).toBe(first["shop_app.1"] ?? "");
    expect(new Set([1, 2, 3].map((slot) => hostIn(first[`shop_db.${slot}`]))).size).toBe(3);
  });

  test("an update keeps every task on its volume", async () => {
    await deploy("2");
    expect(await placements(5)).toEqual(first);
  });

  test("stack rm and a new deployment put every slot back on its data", async () => {
    // Spreading alone would now avoid the nodes of slot 1 and of the shared volume.
    for (const host of new Set([hostIn(first["shop_db.1"]), hostIn(first["shop_app.1"])])) {
      const flags = `--detach --no-resolve-image --replicas 3 --constraint node.hostname==${host}`;
      await docker("service", "create", ...flags.split(" "), "lab:latest");
    }
    await shoal("stack", "rm", "shop");
    expect(await deploy("3")).not.toContain("warning: service");
    expect(await placements(5)).toEqual(first);
  });

  test("one slot can be stopped and started", async () => {
    await shoal("slots", "stop", "shop_db", "2");
    const host = lab.hosts.find(({ name }) => name === hostIn(first["shop_db.2"]));
    expect(await host?.engine("ps", "--format", "{{.Names}}")).not.toContain("shop_db.2");
    expect(await shoal("slots", "ls", "shop_db")).toMatch(/shop_db-2 .* stopped/);
    await shoal("slots", "start", "shop_db", "2");
    expect(await placements(5)).toEqual(first);
  });

  test("the plan, shoal why and the event log announce a start on a new volume", async () => {
    const home = hostIn(first["shop_app.1"]);
    const path = writeStack("3", [`node.hostname!=${home}`]);
    const { stdout } = await lab.host(1).tryRun(["shoal", "stack", "plan", "-c", path, "shop"]);
    expect(stdout).toContain(
      `service shop_app: volume shop_files is on ${home}, which fails the constraint`,
    );
    await shoal("stack", "deploy", "-c", path, "shop");
    await outputOf(`its data is on ${home}`, "why", "shop_app");
    await outputOf("starts on a new, empty volume shop_files", "events", "shop_app");
  });

  test("a slot waits for a decision after its node is removed", async () => {
    const slot = [1, 2, 3].find((number) => hostIn(first[`shop_db.${number}`]) === "h3");
    await lab.host(3).docker("swarm", "leave");
    await docker("node", "rm", "--force", "h3");
    await outputOf(`the node of slot ${slot} was removed`, "why", "shop_db");
    await shoal("slots", "move", "shop_db", String(slot), "--node", "h2");
    await outputOf("its data is on the removed node h3", "why", "shop_db");
  });
});
