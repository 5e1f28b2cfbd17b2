/** A service that its label makes large: nodes get its endpoints without names, and balance over subsets. */
import { beforeAll, expect, test } from "bun:test";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";
import { hold, holdCommand } from "../support/traffic/start-hold.ts";
import { LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";

const PORT = 8_080;
const HOSTS = [1, 2, 3];
const SLOTS = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
/** Three nodes need two thirds of the nine tasks each to have at least five. */
const SUBSET_SIZE = 6;
/** Enough to miss one of nine tasks less than once in a million runs. */
const REQUESTS = 150;
let lab: Lab;

const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);
const containerOn = async (host: number, service: string) =>
  (await lab.host(host).engine("ps", "-q", "--filter", `name=${service}`)).split("\n")[0] ?? "";
/** Runs a script in the host's task of a service. */
const inTask = async (host: number, service: string, script: string) =>
  lab.host(host).engine("exec", await containerOn(host, service), "sh", "-c", script);
const resolve = async (host: number, name: string) => {
  const script = `nslookup -type=a ${name}. | sed -n '3,$s/^Address: //p'`;
  return (await inTask(host, "probe", script)).split("\n").filter(Boolean).sort();
};

/** Each response starts with the task's slot. */
const slotsIn = (text: string) =>
  [...new Set(text.split("\n").map((line) => line.split(" ")[0] ?? ""))].sort();
const repeat = (url: string) => `for i in $(seq ${REQUESTS}); do busybox wget -qO- ${url}; done`;
const slotsByVip = async (host: number) =>
  slotsIn(await inTask(host, "probe", repeat(`http://${(await resolve(host, "web")).join()}`)));
const slotsByPort = async (host: number) =>
  slotsIn(await lab.client.run(["sh", "-c", repeat(`http://${lab.host(host).address}:${PORT}`)]));

/** Returns a task of web that runs on the host. */
async function taskOn(host: number) {
  const format =
    "{{.Name}} {{.Config.Hostname}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
  const shortId = await containerOn(host, "web");
  const text = await lab.host(host).engine("inspect", "--format", format, shortId);
  const [name = "", hostname = "", address = ""] = text.slice(1).split(" ");
  return { name, hostname, shortId, address };
}

const untilAllListed = () =>
  Promise.all(
    HOSTS.map((host) =>
      waitFor("all tasks in DNS", async () => (await resolve(host, "tasks.web")).length === 9),
    ),
  );

describeLab("a large service", { hosts: 3, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
    await docker("network create -d overlay shop");
    await Promise.all([
      docker("service create --name probe --network shop --mode global lab:latest"),
      docker(
        `service create --name web --network shop --replicas 9 --publish ${PORT}:80 --label shoal.subset=5` +
          " --hostname w{{.Task.Slot}} --env VERSION={{.Task.Slot}}" +
          " --update-parallelism 3 --update-delay 0s --update-monitor 100ms",
        ...bunMounts(),
        "lab:latest",
        "/bin/bun",
        "/traffic/server.ts",
      ),
    ]);
    await untilAllListed();
  });

  test("rejects an invalid label", async () => {
    const errorOf = (label: string) =>
      docker(`service update --detach --label-add ${label} web`).catch(String);
    expect(await errorOf("shoal.subset=0")).toContain("not a valid subset size");
    expect(await errorOf("shoal.balance.affinity=client")).toContain("conflicts with");
  });

  test("each node balances over its subset, and every task is in two subsets", async () => {
    const subsets = await Promise.all(HOSTS.map(slotsByVip));
    expect(subsets.map((subset) => subset.length)).toEqual(HOSTS.map(() => SUBSET_SIZE));
    expect(subsets.flat().sort()).toEqual([...SLOTS, ...SLOTS].sort());
    expect(await Promise.all(HOSTS.map(slotsByPort))).toEqual(subsets);
  });

  test("every task is reachable by its address, and reaches other tasks", async () => {
    const addresses = await resolve(2, "tasks.web");
    const script = `for address in ${addresses.join(" ")}; do wget -qO- http://$address; done`;
    for (const host of HOSTS) expect(slotsIn(await inTask(host, "web", script))).toEqual(SLOTS);
  });

  test("names and addresses of remote tasks resolve", async () => {
    const { name, hostname, shortId, address } = await taskOn(3);
    for (const host of [1, 2]) {
      for (const wanted of [name, hostname, shortId, `${hostname}.shop`]) {
        expect([wanted, await resolve(host, wanted)]).toEqual([wanted, [address]]);
      }
      expect(await inTask(host, "probe", `nslookup ${address}`)).toContain(`${name}.shop`);
    }
    expect(await resolve(2, "w10")).toEqual([]);
  });

  test("shoal net doctor finds no problem", async () => {
    const report = await lab.host(1).run(["shoal", "net", "doctor"]);
    expect(report).toContain("web: 9 ready tasks accept connections");
  });

  test("an open connection is counted for its task, and survives turning subsets off and on", async () => {
    const tasks = await docker("service ps -q --no-trunc web");
    const release = await hold(lab.client.enter(holdCommand(lab.host(2).address, PORT)));
    const counted = await waitFor("the connection to be counted", async () => {
      const unix = lab.host(1).agentSocket();
      const text = await (await fetch("http://agent/shoal/v1/net/use", { unix })).text();
      return /"taskId":"([^"]*)"/.exec(text)?.[1];
    });
    for (const [label, size] of [
      ["off", 9],
      ["5", SUBSET_SIZE],
    ] as const) {
      await docker(`service update --detach --label-add shoal.subset=${label} web`);
      await waitFor(`${size} targets`, async () => (await slotsByPort(2)).length === size);
    }
    const { failure, answers } = await release();
    expect([failure, answers.length]).toEqual([undefined, 1]);
    expect(tasks).toContain(counted);
    expect(await docker("service ps -q --no-trunc web")).toBe(tasks);
  });

  test("a rolling update loses no request", async () => {
    const before = await taskOn(3);
    const load = startLoad(lab.client.enter(LOAD_COMMAND), {
      targets: lab.hosts.map(({ address }) => ({ host: address, port: PORT })),
      users: 6,
      requestsMin: 2_000,
      requestsMax: 1_000_000,
    });
    try {
      await docker("service update --env-add VERSION=new{{.Task.Slot}} web");
      await waitFor("responses from all new tasks", async () => {
        const slots = slotsIn(Object.keys((await load.soFar()).answers).join("\n"));
        return SLOTS.every((slot) => slots.includes(`new${slot}`));
      });
      expect((await load.stop()).failures).toEqual([]);
    } finally {
      load.kill();
    }
    expect(await resolve(2, before.name)).toEqual([]);
  });

  test("a disconnected node keeps balancing, and resolves the names that it has cached", async () => {
    await untilAllListed();
    const { name, hostname, shortId, address } = await taskOn(3);
    for (const wanted of [name, hostname]) expect(await resolve(2, wanted)).toEqual([address]);
    await lab.host(1).killAgent();
    await waitFor("both workers to exchange task health", () =>
      [2, 3].every((host) => lab.host(host).agentLog().includes("exchanging task health")),
    );
    // Outlast the time for which a cached name counts as current.
    await Bun.sleep(3_000);
    for (const wanted of [name, hostname]) expect(await resolve(2, wanted)).toEqual([address]);
    expect(await resolve(2, shortId)).toEqual([]);
    expect(await resolve(2, "tasks.web")).toHaveLength(9);
    expect(await slotsByVip(2)).toHaveLength(SUBSET_SIZE);

    // Without its image, the task cannot be restarted. h2 learns of its exit only from h3's report.
    await lab.host(3).engine("rmi", "--force", "lab:latest");
    await lab.host(3).engine("rm", "--force", shortId);
    await waitFor("h2 to drop the task", async () => (await resolve(2, "tasks.web")).length === 8);
    expect(await resolve(2, hostname)).toEqual([]);
  });
});
