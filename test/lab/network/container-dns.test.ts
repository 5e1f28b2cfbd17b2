/** How DNS queries of plain containers and tasks reach the cluster, whenever and however they joined a network. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { namespacePath } from "../../../scripts/lab/fabric.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const HOST_RESOLVER = "192.168.77.254";
const USER_RESOLVER = "203.0.113.1";
/** Answers `*.example` with the address that it listens on. */
const DNS_SERVER = [process.execPath, join(import.meta.dir, "../support/resolvers/outside.ts")];

let lab: Lab;
const servers: Bun.Subprocess[] = [];
const vips = new Map<string, string>();
const docker = (host: number, line: string, ...more: string[]) =>
  lab.host(host).docker(...line.split(" "), ...more);

/** Prints the address that the C library resolves a name to, or nothing. */
const LOOK_UP = `ping -c1 -W1 -w1 "$0" 2>/dev/null | sed -n '1s/.*(\\([0-9.]*\\)).*/\\1/p'`;
const resolve = (container: string, name: string, host = 2) =>
  docker(host, `exec ${container} sh -c`, LOOK_UP, name);
const addressOf = (container: string, network: string) =>
  docker(2, "inspect --format", `{{.NetworkSettings.Networks.${network}.IPAddress}}`, container);

async function serveDns(command: string[]): Promise<void> {
  const server = Bun.spawn(command, { stdout: "pipe" });
  servers.push(server);
  const { value } = await server.stdout.getReader().read();
  expect(Buffer.from(value ?? []).toString()).toContain("serves");
}

async function createTask(name: string, flags: string): Promise<string> {
  const create = `service create -d --init --name ${name} --constraint node.role==worker ${flags}`;
  await docker(1, create, "lab:latest", "sleep", "3600");
  const filter = `label=com.docker.swarm.service.name=${name}`;
  return waitFor(name, async () => (await docker(2, "ps -q --filter", filter)) || undefined);
}

describeLab("DNS of containers", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    const router = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
    await serveDns([...router, ...DNS_SERVER, HOST_RESOLVER, USER_RESOLVER]);
    await formSwarm(lab, "worker");
    await docker(2, "network create project");
    const networks = { web: "front", db: "back", vault: "inside" };
    for (const [service, network] of Object.entries(networks)) {
      const internal = network === "inside" ? "--internal " : "";
      await docker(1, `network create -d overlay --attachable ${internal}${network}`);
      const create = `service create -d --name ${service} --network ${network}`;
      await docker(1, create, "--constraint", "node.role==manager", "lab:latest");
      const format = "{{(index .Endpoint.VirtualIPs 0).Addr}}";
      const vip = await waitFor("a VIP", () => docker(1, "service inspect -f", format, service));
      vips.set(service, vip.split("/")[0] ?? "");
    }
  });
  afterAll(() => {
    for (const server of servers) server.kill();
  });
  const vip = (service: string) => vips.get(service) ?? "no VIP";

  // This test must run first, while no other container on the node needs special DNS handling.
  test("an internal network hides outside names only while the container has no other network", async () => {
    await docker(2, "run -d --init --name inner --network inside lab:latest");
    expect([await resolve("inner", "vault"), await resolve("inner", "a.example")]).toEqual([
      vip("vault"),
      "",
    ]);
    await docker(2, "network connect project inner");
    expect(await resolve("inner", "a.example")).toBe(HOST_RESOLVER);
  });

  test("a running container resolves services after network connect, until it disconnects", async () => {
    await docker(2, "run -d --init --name late lab:latest");
    await docker(2, "network connect front late");
    expect(await resolve("late", "web")).toBe(vip("web"));
    expect(await resolve("late", "web.example")).toBe(HOST_RESOLVER);
    expect(await resolve("late", "db")).toBe("");
    await docker(2, "network connect back late");
    expect([await resolve("late", "web"), await resolve("late", "db")]).toEqual([
      vip("web"),
      vip("db"),
    ]);
    await docker(2, "network disconnect back late");
    expect([await resolve("late", "web"), await resolve("late", "db")]).toEqual([vip("web"), ""]);
    await docker(2, "network disconnect front late");
    expect(await docker(2, "exec late cat /etc/resolv.conf")).toContain("nameserver 127.0.0.11");
    expect(await resolve("late", "web.example")).toBe(HOST_RESOLVER);
  });

  test("a container connected before its start, as by Compose, resolves services in its first query", async () => {
    await docker(2, "create --name once --network project lab:latest sh -c", LOOK_UP, "web");
    await docker(2, "network connect front once");
    for (let start = 0; start < 3; start += 1) {
      expect(await docker(2, "start -a once")).toBe(vip("web"));
    }
  });

  test("a container on the same local network takes precedence over a service of the same name", async () => {
    await docker(2, "create --init --name app --network project lab:latest");
    await docker(2, "network connect back app");
    await docker(2, "start app");
    expect(await resolve("app", "db")).toBe(vip("db"));
    await docker(2, "run -d --name own-db --network project --network-alias db lab:latest");
    const own = await addressOf("own-db", "project");
    expect([await resolve("app", "db"), await resolve("app", "own-db")]).toEqual([own, own]);
    await docker(2, "stop own-db");
    expect(await resolve("app", "db")).toBe(vip("db"));
  });

  test("a container still resolves services after it and the agent restart", async () => {
    await lab.host(2).killAgent("SIGKILL");
    await lab.host(2).engine("restart", "-t", "0", "app");
    await lab.host(2).startAgent();
    await waitFor("the service's name", async () => (await resolve("app", "db")) === vip("db"));
    expect(await resolve("app", "db.example")).toBe(HOST_RESOLVER);
  });

  test("a container created on one overlay network resolves the names of a second, and only those after leaving the first", async () => {
    await docker(2, "run -d --init --name mover --network front lab:latest");
    await docker(2, "network connect back mover");
    expect([await resolve("mover", "web"), await resolve("mover", "db")]).toEqual([
      vip("web"),
      vip("db"),
    ]);
    await docker(2, "network disconnect front mover");
    expect([await resolve("mover", "web"), await resolve("mover", "db")]).toEqual(["", vip("db")]);
    expect(await resolve("mover", "db.example")).toBe(HOST_RESOLVER);
  });

  test("--dns and --dns-option of a plain container apply, and services still resolve", async () => {
    await docker(
      2,
      `run -d --init --name chosen --network front --dns ${USER_RESOLVER} lab:latest`,
    );
    expect(await resolve("chosen", "web")).toBe(vip("web"));
    expect(await resolve("chosen", "web.example")).toBe(USER_RESOLVER);
    await docker(2, "run -d --init --name dots --network front --dns-option ndots:2 lab:latest");
    expect(await resolve("dots", "web")).toBe(vip("web"));
  });

  test("a task may use a DNS server on its own loopback", async () => {
    const task = await createTask("hole", `--network front --dns 127.0.0.1 --dns ${USER_RESOLVER}`);
    expect(await resolve(task, "a.example")).toBe(USER_RESOLVER);
    const pid = await docker(2, "inspect --format {{.State.Pid}}", task);
    await serveDns(["nsenter", `--net=/proc/${pid}/ns/net`, ...DNS_SERVER, "127.0.0.1"]);
    expect([await resolve(task, "a.example"), await resolve(task, "web")]).toEqual([
      "127.0.0.1",
      vip("web"),
    ]);
  });

  test("port 53 of the host is free for a task in host mode, and for a server on the host", async () => {
    const ports = ["udp", "tcp"].map(
      (one) => `-p mode=host,published=53,target=53,protocol=${one}`,
    );
    const task = await createTask("dns", `--network front ${ports.join(" ")}`);
    expect(await docker(2, "port", task)).toContain("53/udp -> 0.0.0.0:53");
    expect([await resolve(task, "web"), await resolve("app", "db")]).toEqual([
      vip("web"),
      vip("db"),
    ]);
    await serveDns(lab.host(1).enter([...DNS_SERVER, "0.0.0.0"]));
    await docker(1, "run -d --init --name beside --network front lab:latest");
    expect(await resolve("beside", "web", 1)).toBe(vip("web"));
  });

  test("dns and dns-opts of daemon.json apply to tasks and plain containers, and services still resolve", async () => {
    await lab.host(2).stopDockerd();
    await lab.host(2).startDockerd({ dns: [USER_RESOLVER], "dns-opts": ["ndots:2"] });
    await docker(2, "run -d --init --name configured --network front lab:latest");
    for (const container of ["configured", await createTask("configured", "--network front")]) {
      expect(await resolve(container, "web")).toBe(vip("web"));
      expect(await resolve(container, "a.b.example")).toBe(USER_RESOLVER);
      expect(await docker(2, `exec ${container} cat /etc/resolv.conf`)).toContain("ndots:2");
    }
  });

  fullTest(
    "a fixed address can be reused as soon as its container is removed, on any node",
    async () => {
      await docker(1, "network create -d overlay --attachable --subnet 10.88.0.0/24 fixed");
      const run = "run -d --name fixed --network fixed --ip 10.88.0.50 lab:latest";
      for (const host of [2, 2, 1, 1]) {
        await docker(host, run);
        await docker(host, "rm -f fixed");
      }
      await docker(2, run);
      const taken = await lab.host(1).tryRun(["docker", ...run.split(" ")]);
      expect(taken.stderr).toContain("Address already in use: 10.88.0.50");
    },
  );

  test("containers report the network's own ID, in lists and inspections, also from another node", async () => {
    const id = await docker(1, "network inspect --format {{.Id}} front");
    const format = "{{.NetworkSettings.Networks.front.NetworkID}}";
    expect(await docker(2, "inspect --format", format, "chosen")).toBe(id);
    expect(await docker(1, "inspect --format", format, "beside")).toBe(id);
    expect(await docker(1, "container inspect --format", format, "hole.1")).toBe(id);
    expect(await docker(2, "container inspect --format", format, "/chosen")).toBe(id);
    const curl = ["curl", "-s", "--unix-socket", "/run/shoal/docker.sock"];
    const listed = await lab.host(2).run([...curl, "http://docker/containers/json"]);
    expect(listed).toContain(`"NetworkID":"${id}"`);
  });
});
