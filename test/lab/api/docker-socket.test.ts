/**
 * Tools that run in containers and mount the host's Docker socket must see the cluster, as on a Swarm manager. The
 * tests connect to each container's mounted socket through /proc/PID/root.
 */
import { beforeAll, expect, test } from "bun:test";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

/** Common ways to mount the socket: the mount options, and the socket's resulting path in the container. */
const MOUNTS = {
  usual: [
    "source=/var/run/docker.sock,target=/var/run/docker.sock,readonly",
    "/var/run/docker.sock",
  ],
  short: ["source=/run/docker.sock,target=/docker.sock", "/docker.sock"],
  own: ["source=/run/shoal/docker.sock,target=/var/run/docker.sock", "/var/run/docker.sock"],
  folder: ["source=/var/run,target=/host/run,readonly", "/host/run/docker.sock"],
} as const;
const WORKER_ERROR =
  "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";

let lab: Lab;
const docker = (line: string) => lab.host(1).docker(...line.split(" "));

type Answer = { status: number; body: unknown };

/** Returns the path through which this process reaches a socket inside a container. */
async function socketIn(hostIndex: number, container: string, path: string): Promise<string> {
  const format = "{{.State.Pid}}";
  const pid = await lab.host(hostIndex).engine("inspect", "-f", format, container);
  return `/proc/${pid}/root${path}`;
}

async function call(socket: string, path: string): Promise<Answer> {
  const answer = await fetch(`http://tool${path}`, {
    unix: socket,
    // Avoid keep-alive: the server may close an idle connection at any time, and unlike Go's client this one does not
    // retry.
    headers: { connection: "close" },
    signal: AbortSignal.timeout(60_000),
  });
  const text = await answer.text();
  return { status: answer.status, body: text.startsWith("OK") ? text : JSON.parse(text) };
}

const serviceNames = async (socket: string) =>
  ((await call(socket, "/services")).body as { Spec: { Name: string } }[])
    .map(({ Spec }) => Spec.Name)
    .toSorted();

async function containerOf(hostIndex: number, service: string): Promise<string> {
  const filter = `label=com.docker.swarm.service.name=${service}`;
  return waitFor(
    `a container of ${service}`,
    async () =>
      (await lab.host(hostIndex).engine("ps", "-q", "--filter", filter)).split("\n")[0] ||
      undefined,
  );
}

describeLab("sockets in containers", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await docker(`swarm init --advertise-addr ${lab.host(1).address}`);
    const token = await docker("swarm join-token -q worker");
    await lab.host(2).docker("swarm", "join", "--token", token, `${lab.host(1).address}:2377`);
    for (const [name, [mount]] of Object.entries(MOUNTS)) {
      const where = "--detach --constraint node.hostname==h1";
      await docker(`service create ${where} --name ${name} --mount type=bind,${mount} lab`);
    }
    const [mount] = MOUNTS.usual;
    await docker(`service create --detach --mode global --name all --mount type=bind,${mount} lab`);
  });

  const names = [...Object.keys(MOUNTS), "all"].toSorted();

  test.each(Object.entries(MOUNTS))(
    "a service that mounts the socket sees the cluster: %s",
    async (name, [mount, path]) => {
      const container = await containerOf(1, name);
      expect(await serviceNames(await socketIn(1, container, path))).toEqual(names);
      const format = "{{json .Spec.TaskTemplate.ContainerSpec.Mounts}}";
      const shown = await lab.host(1).docker("service", "inspect", "-f", format, name);
      const [source] = mount.slice("source=".length).split(",");
      expect(JSON.parse(shown)).toMatchObject([{ Type: "bind", Source: source }]);
    },
  );

  test("a service on a worker gets the worker's responses", async () => {
    const socket = await socketIn(2, await containerOf(2, "all"), "/var/run/docker.sock");
    expect(await call(socket, "/services")).toEqual({
      status: 503,
      body: { message: WORKER_ERROR },
    });
    expect((await call(socket, "/containers/json")).status).toBe(200);
  });

  test("a `docker run` container sees the cluster by mounting the agent's socket", async () => {
    const mount = ["-v", "/run/shoal/docker.sock:/var/run/docker.sock"];
    await lab.host(1).engine("run", "-d", "--name", "tool", ...mount, "lab");
    expect(await serviceNames(await socketIn(1, "tool", "/var/run/docker.sock"))).toEqual(names);
  });

  test.each([
    ["a service's", "SIGTERM"],
    ["a service's", "SIGKILL"],
    ["docker run's", "SIGTERM"],
  ] as const)("no call fails while the agent restarts: %s, %s", async (whose, signal) => {
    const container = whose === "docker run's" ? "tool" : await containerOf(1, "usual");
    const socket = await socketIn(1, container, "/var/run/docker.sock");
    let isOver = false;
    const answers = new Set<string>();
    const calls = (async () => {
      while (!isOver) {
        for (const path of ["/services", "/containers/json", "/info"]) {
          const answer = await call(socket, path).then(
            ({ status, body }) => (status === 200 ? status : JSON.stringify(body)),
            String,
          );
          answers.add(`${path} ${answer}`);
        }
        await Bun.sleep(20);
      }
    })();
    await lab.host(1).killAgent(signal);
    await Bun.sleep(500);
    await lab.host(1).startAgent();
    await waitFor("the cluster", async () => (await serviceNames(socket)).length > 0);
    isOver = true;
    await calls;
    expect([...answers].toSorted()).toEqual(["/containers/json 200", "/info 200", "/services 200"]);
    expect(await lab.host(1).engine("ps", "-q", "--filter", "status=running")).toContain(
      (await lab.host(1).engine("inspect", "-f", "{{.Id}}", container)).slice(0, 12),
    );
  });
});

describeLab("shoal host-socket", { hosts: 1, agents: true }, (made) => {
  const names = async () => (await lab.host(1).engine("service", "ls", "-q")).split("\n").length;
  const take = (...more: string[]) => lab.host(1).run(["shoal", "host-socket", ...more]);

  test("makes the default socket serve the cluster, also in containers, and reach the engine while shoal is down", async () => {
    lab = made();
    const host = lab.host(1);
    await docker(`swarm init --advertise-addr ${host.address}`);
    await take();
    // The agent itself reaches the engine through this path, so this also checks that it does not loop.
    await host.engine("service", "create", "--name", "one", "lab");
    expect(await names()).toBe(1);
    const mount = ["-v", "/var/run/docker.sock:/var/run/docker.sock"];
    await host.engine("run", "-d", "--name", "tool", ...mount, "lab");
    const socket = await socketIn(1, "tool", "/var/run/docker.sock");
    expect(await serviceNames(socket)).toEqual(["one"]);

    await host.stopDockerd();
    await host.startDockerd();
    await waitFor("the cluster", async () => (await names()) === 1);
    expect(await serviceNames(socket)).toEqual(["one"]);
    await host.engine("service", "create", "--name", "two", "lab");

    await host.killAgent("SIGKILL");
    expect(await host.engine("ps", "-q", "--filter", "name=tool")).not.toBe("");
    await host.startAgent();
    expect(await serviceNames(socket)).toEqual(["one", "two"]);

    await take("--release");
    const refusal = await host.tryRun(["docker", "service", "ls"], { engine: true });
    expect(refusal.stderr).toContain("This node is not a swarm manager");
    expect(await host.engine("ps", "-q", "--filter", "name=tool")).not.toBe("");
    expect(await serviceNames(socket)).toEqual(["one", "two"]);
  });
});
