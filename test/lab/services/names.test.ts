/**
 * DNS names that containers resolve across two hosts. test/differential covers the names that Docker Swarm also has.
 */
import { beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

let lab: Lab;
/** Runs docker on h1 with `line` split at spaces, followed by `more` unsplit. */
const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);

const on = (host: number) => ({ placement: { constraints: [`node.hostname==h${host}`] } });

async function deploy(name: string, services: Record<string, object>): Promise<void> {
  const common = { image: "lab:latest", stop_grace_period: "1s" };
  const file = {
    version: "3.8",
    services: Object.fromEntries(
      Object.entries(services).map(([key, service]) => [key, { ...common, ...service }]),
    ),
    networks: { proxy: { external: true } },
  };
  const path = join(lab.dir, `${name}.json`);
  writeFileSync(path, JSON.stringify(file));
  await docker(`stack deploy --resolve-image never -c ${path} ${name}`);
}

/** Waits for a container whose name starts with `prefix`, and returns its ID. */
const containerOf = (host: number, prefix: string) =>
  waitFor(`a container ${prefix} on h${host}`, async () => {
    const id = await lab.host(host).docker("ps", "-q", "--filter", `name=^${prefix}`);
    return id === "" ? undefined : id;
  });

async function addressOf(host: number, prefix: string, network: string): Promise<string> {
  const format = `{{(index .NetworkSettings.Networks "${network}").IPAddress}}`;
  return lab.host(host).docker("inspect", "-f", format, await containerOf(host, prefix));
}

/** Returns the sorted addresses that service `shop_app` on h1 gets for the name. */
async function lookUp(name: string): Promise<string[]> {
  const script = `nslookup -type=a ${name}. | sed -n '3,$s/^Address: //p'`;
  const text = await docker(`exec ${await containerOf(1, "shop_app")} sh -c`, script);
  return text.split("\n").filter(Boolean).sort();
}

async function expectAddresses(name: string, addresses: string[]): Promise<void> {
  const expected = addresses.toSorted().join();
  await waitFor(`${name} to resolve to [${expected}]`, async () => {
    const found = (await lookUp(name)).join();
    return found === expected;
  });
}

describeLab("names across hosts", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker");
    await docker("network create -d overlay --attachable proxy");
    await deploy("blog", { db: { networks: ["proxy"], deploy: on(2) } });
    await deploy("shop", {
      app: { networks: ["default", "proxy"], deploy: on(1) },
      db: { deploy: { ...on(2), endpoint_mode: "dnsrr", labels: { "shoal.stateful": "true" } } },
      peer: { hostname: "member-{{.Task.Slot}}", deploy: { ...on(2), replicas: 2 } },
    });
  });

  test("a templated hostname, the short container ID and tasks.<alias> resolve", async () => {
    const first = await addressOf(2, "shop_peer.1", "shop_default");
    const second = await addressOf(2, "shop_peer.2", "shop_default");
    await expectAddresses("member-1", [first]);
    await expectAddresses("member-2.shop_default", [second]);
    await expectAddresses(await containerOf(2, "shop_peer.1"), [first]);
    await expectAddresses("tasks.peer", [first, second]);
  });

  test("a short name and its slot names lead to the caller's own stack", async () => {
    const own = await addressOf(2, "shop_db", "shop_default");
    await expectAddresses("tasks.db.proxy", [await addressOf(2, "blog_db", "proxy")]);
    for (const name of ["db", "tasks.db", "db-1", "shop_db-1"]) await expectAddresses(name, [own]);
  });

  test("shoal.stateful gives slot names to tasks that already run", async () => {
    const first = await addressOf(2, "shop_peer.1", "shop_default");
    await docker("service update -d --label-add shoal.stateful=true shop_peer");
    await expectAddresses("shop_peer-1", [first]);
    await expectAddresses("peer-1", [first]);
  });

  test("a plain container resolves by its generated name and after a rename or a connect", async () => {
    const worker = (line: string) => lab.host(2).docker(...line.split(" "));
    const id = await worker("run -d --network proxy lab:latest");
    const generated = (await worker(`inspect -f {{.Name}} ${id}`)).slice(1);
    const address = await addressOf(2, generated, "proxy");
    await expectAddresses(generated, [address]);
    await worker(`rename ${id} renamed`);
    await expectAddresses("renamed", [address]);
    await worker("run -d --name late --hostname late-host lab:latest");
    await worker("network connect proxy late");
    await expectAddresses("late-host", [await addressOf(2, "late", "proxy")]);
  });

  test("tasks find each other before they listen, and get no traffic until then", async () => {
    // Portainer's agent looks up its peers and only then listens; the label keeps the wait from timing out.
    await docker(
      "service create -d --name agent --mode global --network proxy --label shoal.listen=10m lab:latest sh -c",
      "until [ -e /tmp/go ]; do sleep 0.2; done; exec serve",
    );
    const addresses = [await addressOf(1, "agent", "proxy"), await addressOf(2, "agent", "proxy")];
    await expectAddresses("tasks.agent", addresses);
    expect(await docker("service ls --filter name=agent --format {{.Replicas}}")).toBe("0/2");
    await docker(`exec ${await containerOf(1, "agent")} touch /tmp/go`);
    const app = await containerOf(1, "shop_app");
    const requests = (count: number) =>
      docker(
        `exec ${app} sh -c`,
        `for i in $(seq ${count}); do timeout 10 wget -q -O /dev/null http://agent/ && echo ok; done; true`,
      );
    await waitFor("the listening task to get traffic", async () => (await requests(1)) === "ok");
    expect((await requests(10)).split("\n")).toHaveLength(10);
  });

  test("a task that its node restarts without a manager finds itself before it listens", async () => {
    const agent = await containerOf(2, "agent");
    const address = await addressOf(2, "agent", "proxy");
    const inAgent = (script: string) => lab.host(2).docker("exec", agent, "sh", "-c", script);
    await lab.host(1).killAgent("SIGKILL");
    await lab.host(2).docker("kill", agent);
    await waitFor("the restarted task to be listed", async () => {
      const response = await inAgent("sleep 1; nslookup -type=a tasks.agent.");
      return response.split("\n").includes(`Address: ${address}`);
    });
  });
});
