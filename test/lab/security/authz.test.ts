/** Roles and stack scope with real certificates, the docker CLI and a real engine. */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const PORT = 2_376;
const SLEEPER = 'image: "lab:latest", command: "sleep 1000", stop_grace_period: 0s';
let lab: Lab;

describeLab("roles and stack scope", { hosts: 1 }, (made) => {
  /** Runs a shell command with the user's certificate; returns its output and errors. */
  const as = async (user: string, command: string, argument = "") => {
    const host = lab.host(1);
    const { stdout, stderr } = await host.tryRun([
      "env",
      `DOCKER_HOST=tcp://${host.address}:${PORT}`,
      "DOCKER_TLS_VERIFY=1",
      `DOCKER_CERT_PATH=${join(lab.dir, "api", `client-${user}`)}`,
      "sh",
      "-c",
      command,
      argument,
    ]);
    return `${stdout}${stderr}`.trim();
  };
  const deploy = (user: string, stack: string, service: string, volumes: string[]) => {
    const mounts = volumes.map((name) => `"${name}:/${name}"`).join(", ");
    const declared = volumes.map((name) => `${name}: {}`).join(", ");
    const file = `{version: "3.8", services: {${service}: {${SLEEPER}, volumes: [${mounts}]}}, volumes: {${declared}}}`;
    return as(user, `echo "$0" | docker stack deploy --resolve-image never -c - ${stack}`, file);
  };
  const running = (service: string) =>
    waitFor(
      `a task of ${service}`,
      async () => (await as("admin", `docker exec ${service}.1 echo up`)) === "up",
    );

  beforeAll(async () => {
    lab = made();
    const host = lab.host(1);
    const dir = join(lab.dir, "api");
    const server = join(dir, `server-${host.address}`);
    const certs = (line: string) => host.run(["shoal", "api-certs", dir, ...line.split(" ")]);
    await certs(`--host ${host.address} --client admin`);
    await certs("--client viewer --access look");
    await certs("--client operator --access run");
    await certs("--client shopper --access steer --stack shop");
    await host.startAgent([
      `--api-listen=tcp://0.0.0.0:${PORT}`,
      `--tlscacert=${join(server, "ca.pem")}`,
      `--tlscert=${join(server, "cert.pem")}`,
      `--tlskey=${join(server, "key.pem")}`,
    ]);
    await host.docker("swarm", "init", "--advertise-addr", host.address);
    await host.docker(..."run -d --name plain -e P=value lab:latest sleep 1000".split(" "));
    await deploy("admin", "shop_eu", "db", ["data"]);
    await deploy("shopper", "shop", "web", ["data", "cache"]);
    await running("shop_eu_db");
    await running("shop_web");
  });

  test("a viewer sees tasks but not the manager's plain containers", async () => {
    const containers = await as("viewer", "docker ps --format {{.Names}}");
    expect(containers).toContain("shop_eu_db.1");
    expect(containers).not.toContain("plain");
    await lab.host(1).docker("create", "--name", "newest", "lab:latest", "true");
    expect(await as("viewer", "docker ps --latest --format {{.Names}}")).toMatch(/^shop_\S+$/);
    expect(await as("viewer", "docker container inspect plain")).toContain("No such container");
    expect(await as("viewer", "docker logs plain")).toContain("No such container");
    expect(await as("admin", "docker network inspect bridge")).toContain("plain");
    expect(await as("viewer", "docker network inspect bridge")).not.toContain("plain");
    expect(await as("viewer", "docker inspect -f {{.Spec.Name}} shop_web")).toBe("shop_web");
  });

  test("lists, events and reports show a scoped user only their stack", async () => {
    const curl = (path: string) =>
      `cd $DOCKER_CERT_PATH && curl -sS --cacert ca.pem --cert cert.pem --key key.pem https://${lab.host(1).address}:${PORT}/shoal/v1/${path}`;
    for (const command of [
      "docker ps",
      "docker events --since 10m --until 0s --filter type=container",
      "docker events --since 10m --until 0s --filter type=service",
      "docker network ls",
      "docker stack ls",
      curl("net/use"),
    ]) {
      expect(await as("admin", command), command).toContain("shop_eu");
      const output = await as("shopper", command);
      expect(output, command).toContain("shop");
      expect(output, command).not.toMatch(/shop_eu|plain|denied/);
    }
    const report = await as("shopper", curl("net/doctor"));
    expect(report).toContain('"checks"');
    expect(report).not.toContain("shop_eu");
    expect(await as("shopper", "docker network inspect -v shop_default")).toContain("shop_web.1");
    expect(await as("shopper", "docker network inspect -v shop_eu_default")).toMatch(
      /No such network|not found/,
    );
  });

  test("a wrong name is not found, and another stack's name cannot be claimed", async () => {
    for (const name of ["shop_web", "shop_eu_db", "shop_eu_db.1", "plain"]) {
      const output = await as("shopper", `docker exec ${name} true`);
      expect(output).toContain(`No such container: ${name}`);
      expect(output).not.toContain("--role");
    }
    expect(await as("shopper", "docker inspect nothing")).toMatch(/no such object/i);
    const create = "docker service create -d --no-resolve-image -l com.docker.stack.namespace=shop";
    expect(await as("shopper", `${create} --name shop_eu_new lab:latest`)).toContain(
      "reserved for another stack",
    );
  });

  test("an operator restarts and scales a service whose mounts the CLI reorders", async () => {
    expect(await as("operator", "docker service update -d --force shop_web")).toBe("shop_web");
    expect(await as("operator", "docker service update -d --replicas 0 shop_web")).toBe("shop_web");
  });

  test("an operator cannot bring a bind mount back by a rollback", async () => {
    await as(
      "admin",
      "docker service create -d --no-resolve-image --name bound --replicas 0 --mount type=bind,src=/etc,dst=/e lab:latest",
    );
    expect(await as("admin", "docker service update -d --mount-rm /e bound")).toBe("bound");
    expect(await as("operator", "docker service rollback -d bound")).toContain(
      "bind mount of /etc",
    );
    expect(await as("admin", "docker service rollback -d bound")).toBe("bound");
  });

  test("a scoped user cannot mount another stack's volume, even after that stack is removed", async () => {
    expect(await as("admin", "docker exec shop_eu_db.1 touch /data/private")).toBe("");
    expect(await deploy("shopper", "shop", "report", ["eu_data"])).toContain("Permission denied");
    await as("admin", "docker stack rm shop_eu");
    // The manager accepts the service once the last task and network of the other stack are gone.
    await waitFor("shop_eu to be gone", async () => {
      const left = await as("admin", "docker ps -a; docker network ls; docker node ps");
      return !left.includes("shop_eu");
    });
    expect(await deploy("shopper", "shop", "report", ["eu_data"])).not.toContain("denied");
    await waitFor("the node to reject the task", async () =>
      (await as("shopper", "docker service ps --no-trunc shop_report")).includes(
        "belongs to another stack",
      ),
    );
    expect(await as("admin", "docker ps -aq --filter name=shop_report")).toBe("");
  });
});
