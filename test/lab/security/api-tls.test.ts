/** Remote API access with the docker CLI and curl over mutual TLS, using certificates from `shoal api-certs`. */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const PORT = 2_376;
let lab: Lab;

describeLab("the API over TLS", { hosts: 2 }, (made) => {
  /** Runs a command on h2, which is outside the cluster, with the certificates of `client`. */
  const remote = (client: string, ...args: string[]) =>
    lab
      .host(2)
      .tryRun([
        "env",
        `DOCKER_HOST=tcp://${lab.host(1).address}:${PORT}`,
        "DOCKER_TLS_VERIFY=1",
        `DOCKER_CERT_PATH=${join(lab.dir, client)}`,
        ...args,
      ]);
  const docker = async (line: string, ...more: string[]) => {
    const result = await remote("api/client-alice", "docker", ...line.split(" "), ...more);
    if (result.code !== 0) throw new Error(`docker ${line}: ${result.stderr}`);
    return result.stdout.trim();
  };
  beforeAll(async () => {
    lab = made();
    const [h1] = lab.hosts;
    if (!h1) throw new Error("no host");
    const dir = join(lab.dir, "api");
    const server = join(dir, `server-${h1.address}`);
    const certs = (...args: string[]) => h1.run(["shoal", "api-certs", ...args]);
    await certs(dir, "--host", h1.address, h1.name, "--client", "alice");
    await certs(dir, "--client", "bob", "--access", "steer", "--stack", "shop");
    await certs(dir, "--client", "carol", "--access", "run");
    await certs(join(lab.dir, "others"), "--client", "mallory");
    await h1.startAgent([
      `--api-listen=tcp://0.0.0.0:${PORT}`,
      `--tlscacert=${join(server, "ca.pem")}`,
      `--tlscert=${join(server, "cert.pem")}`,
      `--tlskey=${join(server, "key.pem")}`,
    ]);
    await h1.docker("swarm", "init", "--advertise-addr", h1.address);
  });

  test("a remote CLI runs services and containers, including streaming commands", async () => {
    await docker("service create -d --name web --replicas 2 lab:latest sleep 1000");
    await waitFor("two tasks", async () => (await docker("service ls")).includes("2/2"));
    expect(await docker("node ls --format", "{{.Hostname}} {{.ManagerStatus}}")).toBe("h1 Leader");
    const script = "echo over there | docker run -i --rm lab:latest cat";
    const echoed = await remote("api/client-alice", "sh", "-c", script);
    expect(echoed.stdout).toBe("over there\n");
    const task = (await docker("ps -q --filter name=web")).split("\n")[0] ?? "";
    expect(await docker(`exec ${task} hostname`)).toBe(task);
    // Transfer 3 MB over a hijacked connection.
    expect(await docker(`exec ${task} head -c 3000000 /dev/zero`)).toHaveLength(3_000_000);
    const events = await docker("events --since 5m --until 0s --filter type=service");
    expect(events).toContain("service create");
  });

  test("each user is limited to their role, and the event log records who acted", async () => {
    const as = async (user: string, ...args: string[]) => {
      const { stdout, stderr } = await remote(`api/client-${user}`, "docker", ...args);
      return `${stdout}${stderr}`.trim();
    };
    const words = (line: string) => line.split(" ");
    const file = "services: {db: {image: lab:latest, command: sleep 1000}}";
    const deploy = (user: string, stack: string, text: string) => {
      const command = `echo "$0" | docker stack deploy --resolve-image never -c - ${stack}`;
      return remote(`api/client-${user}`, "sh", "-c", command, `{version: "3.8", ${text}}`);
    };
    expect(await deploy("bob", "shop", file)).toMatchObject({ code: 0 });
    expect((await deploy("bob", "bank", file)).stderr).toContain("must name one of your stacks");
    const bound = file.replace("}}", ', volumes: ["/:/host"]}}');
    expect((await deploy("bob", "shop", bound)).stderr).toContain("--role admin");
    await waitFor("the task", async () => (await docker("service ls")).includes("1/1"));
    expect(await as("bob", ...words("exec shop_db.1 echo inside"))).toBe("inside");
    expect(await as("bob", ...words("exec --privileged shop_db.1 true"))).toContain("--role admin");
    expect(await as("bob", ...words("exec web.1 true"))).toContain("No such container: web.1");
    expect(await as("bob", ...words("run --rm lab:latest true"))).toContain("--role admin");
    expect(await as("carol", ...words("service scale -d shop_db=2"))).toContain("scaled to 2");
    expect(await as("carol", ...words("service update -d --image lab:2 shop_db"))).toContain(
      "--role deployer",
    );
    expect(await as("carol", ...words("exec shop_db.1 true"))).toContain("--role deployer");
    const said = await lab.host(1).run(["shoal", "events", "--since", "1h"]);
    expect(said).toMatch(/shop_db +created \(by bob\)/);
    expect(said).toMatch(/shop_db\.1 +exec session started \(by bob\)/);
    expect(said).toMatch(/shop_db +Replicated\.Replicas 1 → 2 \(by carol\)/);
  });

  test("a client without a certificate from the API's CA is rejected", async () => {
    const stranger = await remote("others/client-mallory", "docker", "service", "ls");
    expect(stranger.code).not.toBe(0);
    expect(stranger.stderr).toContain("certificate");
    const plain = await lab.host(2).tryRun(["curl", "-sk", `https://h1:${PORT}/services`]);
    expect(plain).toMatchObject({ stdout: "" });
    expect(plain.code).not.toBe(0);
    await waitFor("the log to say so", () =>
      lab.host(1).agentLog().includes("Refused API client 192.168.77.2"),
    );
    expect(await docker("service ls -q")).not.toBe("");
  });
});
