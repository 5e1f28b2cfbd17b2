/**
 * A stateful service on real engines, driven by the unmodified docker CLI. Each slot keeps its node, name, address and
 * volume. h1 is the manager, h2 and h3 are workers, and `db` has one slot on each. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { waitFor } from "../../../scripts/lab/command.ts";
import type { Lab } from "../../../scripts/lab/lab.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm } from "../support/lab.ts";

let lab: Lab;
const docker = (...args: string[]) => lab.host(1).docker(...args);

/** The task writes its slot and node to the volume only once, so a slot that gets the wrong volume is detected. */
const PROGRAM = `
trap 'exit 0' TERM
[ -e /data/identity ] || echo "$SLOT on $NODE" > /data/identity
echo "$(hostname) starts" >> /data/starts
while :; do sleep 1 & wait $!; done`;

type Task = {
  ID: string;
  Slot: number;
  NodeID: string;
  DesiredState: string;
  Status: { State: string; Err?: string; ContainerStatus?: { ContainerID: string } };
  NetworksAttachments?: { Addresses?: string[] }[];
};

/** Returns each slot's current task, that is, the one whose desired state is running or ready. */
async function currentTasks(): Promise<Map<number, Task>> {
  const filters = encodeURIComponent(JSON.stringify({ service: ["db"] }));
  const unix = lab.host(1).agentSocket();
  const answer = await fetch(`http://lab/tasks?filters=${filters}`, { unix });
  // The cast is safe: the API tests check the shape of this response.
  const tasks = (await answer.json()) as Task[];
  const wanted = tasks.filter(({ DesiredState }) => ["running", "ready"].includes(DesiredState));
  return new Map(wanted.map((task) => [task.Slot, task]));
}

const containerOf = (task: Task | undefined) => task?.Status.ContainerStatus?.ContainerID ?? "";
const errOf = (tasks: Map<number, Task>, slot: number) => tasks.get(slot)?.Status.Err ?? "";

/** Waits until `count` slots are running, and returns the node and address of each. */
async function waitForPlacements(count: number): Promise<Record<number, string>> {
  return waitFor(
    `${count} slots to run`,
    async () => {
      const tasks = await currentTasks();
      const all = [...tasks.values()];
      if (all.length === count && all.every(({ Status }) => Status.State === "running")) {
        const place = ({ Slot, NodeID, NetworksAttachments = [] }: Task) =>
          [Slot, `${NodeID} ${NetworksAttachments[0]?.Addresses?.[0]}`] as const;
        return Object.fromEntries(all.map(place));
      }
      throw new Error(
        all.map(({ Slot, Status }) => `${Slot} ${Status.State} ${Status.Err}`).join("; "),
      );
    },
    { intervalMs: 100 },
  );
}

async function hostOf(task: Task | undefined) {
  for (const host of lab.hosts) {
    const id = await host.docker("info", "--format", "{{.Swarm.NodeID}}");
    if (id === task?.NodeID) return host;
  }
  throw new Error(`No host has task ${task?.ID}`);
}

async function inSlot(slot: number, ...command: string[]): Promise<string> {
  const task = (await currentTasks()).get(slot);
  return (await hostOf(task)).engine("exec", containerOf(task), ...command);
}

/** Runs a `shoal slots` command that must fail, and returns its error message. */
async function refusalOf(...args: string[]): Promise<string> {
  const { code, stderr } = await lab.host(1).tryRun(["shoal", "slots", ...args]);
  expect(code).toBe(1);
  return stderr;
}

const nodeIs = (name: string, state: string) =>
  waitFor(
    `${name} to be ${state}`,
    async () =>
      (await docker("node", "ls", "--format", "{{.Hostname}} {{.Status}}"))
        .split("\n")
        .includes(`${name} ${state}`),
    { intervalMs: 200 },
  );

describeLab("stateful services", { hosts: 3, agents: true }, (made) => {
  /** The node and address that each slot is expected to keep. */
  let homes: Record<number, string>;

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
    await Promise.all([nodeIs("h2", "Ready"), nodeIs("h3", "Ready")]);
    await docker("network", "create", "-d", "overlay", "--attachable", "net");
    const options =
      "--detach --no-resolve-image --name db --replicas 3 --label shoal.stateful=true --network net " +
      "--mount type=volume,source=data-{{.Task.Slot}},target=/data --env SLOT={{.Task.Slot}} " +
      "--env NODE={{.Node.Hostname}} --restart-delay 200ms --update-monitor 500ms lab:latest";
    await docker("service", "create", ...options.split(" "), "sh", "-c", PROGRAM);
  });

  test("three slots run on three nodes, with slot names as hostnames and DNS names", async () => {
    homes = await waitForPlacements(3);
    expect(new Set(Object.values(homes).map((home) => home.split(" ")[0])).size).toBe(3);
    for (const slot of [1, 2, 3]) {
      expect(await inSlot(slot, "hostname")).toBe(`db-${slot}`);
      expect(await inSlot(slot, "cat", "/data/identity")).toMatch(new RegExp(`^${slot} on h\\d$`));
      const address = homes[slot]?.split(" ")[1]?.split("/")[0] ?? "?";
      expect(await inSlot(1, "nslookup", `db-${slot}`)).toContain(address);
    }
  });

  test("a slot whose container dies restarts with the same node, address and volume", async () => {
    const before = (await currentTasks()).get(2);
    await (await hostOf(before)).engine("kill", containerOf(before));
    await waitFor("another task", async () => (await currentTasks()).get(2)?.ID !== before?.ID);
    expect(await waitForPlacements(3)).toEqual(homes);
    expect(await inSlot(2, "cat", "/data/starts")).toBe("db-2 starts\ndb-2 starts");
    expect(await inSlot(2, "cat", "/data/identity")).toStartWith("2 on ");
  });

  fullTest("an update goes from the highest slot to the lowest and moves none", async () => {
    const before = await currentTasks();
    await docker("service", "update", "--detach", "--env-add", "VERSION=2", "db");
    const order: number[] = [];
    await waitFor(
      "all slots to be updated",
      async () => {
        for (const [slot, { ID }] of await currentTasks()) {
          if (ID !== before.get(slot)?.ID && !order.includes(slot)) order.push(slot);
        }
        return order.length === 3;
      },
      { intervalMs: 50 },
    );
    expect(order).toEqual([3, 2, 1]);
    expect(await waitForPlacements(3)).toEqual(homes);
    expect(await inSlot(3, "cat", "/data/starts")).toBe("db-3 starts\ndb-3 starts");
  });

  fullTest(
    "after scaling from 3 to 1 and back, the slots have their previous nodes and data",
    async () => {
      await docker("service", "scale", "--detach", "db=1");
      expect(await waitForPlacements(1)).toEqual({ 1: homes[1] ?? "" });
      await docker("service", "scale", "--detach", "db=3");
      expect(await waitForPlacements(3)).toEqual(homes);
      expect(await inSlot(2, "cat", "/data/identity")).toStartWith("2 on ");
      expect(await inSlot(3, "cat", "/data/starts")).toBe("db-3 starts\ndb-3 starts\ndb-3 starts");
    },
  );

  test("a slot on a down node is not replaced, and keeps its container when the node returns", async () => {
    const before = await currentTasks();
    const away = lab.host(3);
    const id = await away.docker("info", "--format", "{{.Swarm.NodeID}}");
    const lost = [...before.values()].find(({ NodeID }) => NodeID === id);
    if (!lost) throw new Error("h3 has no slot");
    await away.killAgent("SIGKILL");
    await away.stopDockerd();
    await nodeIs("h3", "Down");
    // The other slots still work: kill one, and it restarts on its own node.
    const other = [...before.values()].find(({ NodeID }) => NodeID !== id);
    await (await hostOf(other)).engine("kill", containerOf(other));
    await waitFor("the other slot's next task", async () => {
      const task = (await currentTasks()).get(other?.Slot ?? 0);
      return task?.ID !== other?.ID && task?.Status.State === "running";
    });
    expect((await currentTasks()).get(lost.Slot)?.ID).toBe(lost.ID);
    await away.startDockerd();
    await away.startAgent();
    await nodeIs("h3", "Ready");
    expect(await waitForPlacements(3)).toEqual(homes);
    const back = (await currentTasks()).get(lost.Slot);
    expect([back?.ID, containerOf(back)]).toEqual([lost.ID, containerOf(lost)]);
    const running = await away.engine("ps", "--no-trunc", "--format", "{{.ID}}");
    expect(running.split("\n")).toContain(containerOf(lost));
  });

  fullTest(
    "a slot whose node is drained waits with an explanation, and restarts when the node is active again",
    async () => {
      const id = await lab.host(2).docker("info", "--format", "{{.Swarm.NodeID}}");
      const { Slot = 0 } =
        [...(await currentTasks()).values()].find((one) => one.NodeID === id) ?? {};
      await docker("node", "update", "--availability", "drain", "h2");
      const said = await waitFor("the slot to wait", async () => {
        const err = errOf(await currentTasks(), Slot);
        return err.includes("is pinned to") ? err : undefined;
      });
      expect(said).toStartWith(
        `slot ${Slot} is pinned to node h2, which is drained: activate it, or move the slot to another node (`,
      );
      expect((await currentTasks()).size).toBe(3);
      const other = String((Slot % 3) + 1);
      expect(await refusalOf("move", "db", other, "--node", "h2")).toContain(
        "cannot move to h2: its availability is drain",
      );
      await docker("node", "update", "--availability", "active", "h2");
      expect(await waitForPlacements(3)).toEqual(homes);
      expect(await inSlot(Slot, "cat", "/data/identity")).toBe(`${Slot} on h2`);
    },
  );

  test("a slot that is moved to another node keeps its name and address", async () => {
    const id = await lab.host(1).docker("info", "--format", "{{.Swarm.NodeID}}");
    const slot = [2, 3].find((number) => !homes[number]?.startsWith(id)) ?? 0;
    await lab.host(1).run(["shoal", "slots", "move", "db", String(slot), "--node", "h1"]);
    const address = homes[slot]?.split(" ")[1];
    homes = { ...homes, [slot]: `${id} ${address}` };
    await waitFor("the slot on h1", async () => (await currentTasks()).get(slot)?.NodeID === id);
    expect(await waitForPlacements(3)).toEqual(homes);
    expect(await inSlot(slot, "hostname")).toBe(`db-${slot}`);
    // The slot gets a new volume, because data is not moved.
    expect(await inSlot(slot, "cat", "/data/identity")).toBe(`${slot} on h1`);
  });

  test("shoal slots forget removes a slot only after it is scaled away", async () => {
    expect(await refusalOf("forget", "db", "3")).toContain("it is still in use");
    await docker("service", "scale", "--detach", "db=2");
    await waitFor("slot 3 to be gone", async () => {
      await lab.host(1).run(["shoal", "slots", "forget", "db", "3"]);
      return true;
    });
    expect(await lab.host(1).run(["shoal", "slots", "ls", "db"])).not.toContain("db-3");
  });

  fullTest(
    "a waiting slot keeps its reserved resources, and cannot move to a node that lacks them",
    async () => {
      const options =
        "--detach --no-resolve-image --stop-grace-period 100ms --publish mode=host,published=9999,target=9999";
      const create = (...args: string[]) =>
        docker("service", "create", ...options.split(" "), ...args, "lab:latest", "sleep", "600");
      const line = async (name: string) => {
        const format = "{{.Node}}|{{.CurrentState}}|{{.Error}}";
        const lines = await docker("service", "ps", "--no-trunc", "--format", format, name);
        const [node = "", state = "", error = ""] = lines.split("\n")[0]?.split("|") ?? [];
        return { node, isRunning: state.startsWith("Running"), error };
      };
      const runs = (name: string) =>
        waitFor(`${name} to run`, async () => {
          const { node, isRunning } = await line(name);
          return isRunning && node;
        });
      await create("--name", "solo", "--label", "shoal.stateful=true");
      const home = await runs("solo");
      await create("--name", "rival");
      expect(await refusalOf("move", "solo", "1", "--node", await runs("rival"))).toContain(
        "host port 9999/tcp is used by rival.1.",
      );
      const update = (...args: string[]) => docker("service", "update", "--detach", ...args);
      await update("--constraint-add", "node.labels.none==1", "solo");
      await waitFor("solo to wait", async () =>
        (await line("solo")).error.includes("is pinned to"),
      );
      await update("--constraint-add", `node.hostname==${home}`, "rival");
      const why = () => lab.host(1).run(["shoal", "why", "rival"]);
      const reason = "host port 9999/tcp is used by slot 1 of solo";
      await waitFor("rival to wait for the slot", async () => (await why()).includes(reason));
      await update("--constraint-rm", "node.labels.none==1", "solo");
      expect(await runs("solo")).toBe(home);
    },
  );
});
