/**
 * shoal beside a Docker Swarm on the same two hosts. Host 1 is Swarm's manager and host 2 its worker. Swarm's routing
 * mesh needs IPVS, so beside-swarm-ipvs.test.ts covers it.
 */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { BESIDE_SWARM, BESIDE_SWARM_FLAGS } from "../../../agent/platform/host/beside-swarm.ts";
import { problemsOf } from "../support/coexistence/common.ts";
import {
  createService,
  formBesideSwarm,
  formStockSwarm,
  RUNNING,
  untilServedBy,
  untilTasks,
} from "../support/coexistence/swarm.ts";
import { describeLab, waitFor } from "../support/lab.ts";

describeLab("beside Docker Swarm", { hosts: 2, agents: true }, (lab) => {
  const swarm = (line: string) =>
    lab()
      .host(1)
      .engine(...line.split(" "));
  const shoal = (line: string) =>
    lab()
      .host(1)
      .docker(...line.split(" "));
  const inSwarm = (flags: string) =>
    createService(lab().host(1).engine, "swarm", `--endpoint-mode dnsrr ${flags}`);
  const inShoal = (flags: string) => createService(lab().host(1).docker, "shoal", flags);
  const untilSwarm = (service: string) => untilTasks(lab().host(1).engine, service, RUNNING);
  const untilShoal = (service: string, pattern: RegExp) =>
    untilTasks(lab().host(1).docker, service, pattern);
  const errorOf = async (host: number, line: string) => {
    const { code, stderr } = await lab()
      .host(host)
      .tryRun(["docker", ...line.split(" ")]);
    expect(code).not.toBe(0);
    return stderr;
  };
  const ON_H2 = "--constraint node.hostname==h2";

  beforeAll(() => formStockSwarm(lab()));

  test("the installer accepts the host only with --beside-swarm", async () => {
    const script = join(import.meta.dir, "../../../scripts/install.sh");
    const check = (...flags: string[]) =>
      lab()
        .host(2)
        .tryRun(["sh", script, "--check", ...flags]);
    expect((await check()).stdout).toMatch(
      /MISSING .*--beside-swarm.*shoal import.*deletes its secrets/,
    );
    const { stdout } = await check("--beside-swarm", "--default-socket");
    expect(stdout).not.toMatch(/MISSING .*swarm/);
    expect(stdout).toMatch(/does not allow live-restore.*hides Swarm/s);
  });

  test("init names each collision and the flags that work, on a manager and on a worker", async () => {
    const onManager = await errorOf(1, "swarm init");
    expect(onManager).toMatch(/2377\/tcp.*4789\/udp.*10\.0\.0\.0\/24, which overlaps/);
    expect(onManager).toContain(BESIDE_SWARM_FLAGS.join(" "));
    expect(onManager).toMatch(/deletes its secrets.*shoal import/);
    const onWorker = await errorOf(2, "swarm init --data-path-port 4788");
    expect(onWorker).toContain("4789/udp, the port of encrypted networks");
    expect(onWorker).not.toContain("2377/tcp");
    expect(await shoal("info -f {{.Swarm.LocalNodeState}}")).toBe("inactive");
  });

  test("a Swarm manager joins with the printed command and can be promoted", async () => {
    await formBesideSwarm(lab(), lab().host(2));
    await lab().host(2).docker("node", "promote", "h1");
    await waitFor("h1 to be a manager", async () => {
      const status = await shoal(
        "node inspect h1 -f {{.ManagerStatus.Reachability}},{{.ManagerStatus.Addr}}",
      );
      return status === `reachable,${lab().host(1).address}:${BESIDE_SWARM.controlPort}`;
    });
  });

  test("a task waits for Swarm's volume, and a later Swarm task on the volume is reported", async () => {
    const flags = `--name db --mount source=data,target=/data ${ON_H2}`;
    await inSwarm(flags);
    await untilSwarm("db");
    await inShoal(flags);
    await untilShoal(
      "db",
      /^Starting .*waiting for Docker Swarm: its container db\.1\.\w+ uses volume data/,
    );
    const why = await lab().host(1).tryRun(["shoal", "why", "db"]);
    expect(why.stdout).toContain("on h2: waiting for Docker Swarm");
    const users = await lab().host(2).engine("ps", "-q", "--filter", "volume=data");
    expect(users.split("\n")).toHaveLength(1);
    await swarm("service rm db");
    await untilShoal("db", RUNNING);

    await inSwarm(flags);
    await untilShoal(
      "db",
      /^Running .*DATA AT RISK: Docker Swarm's container db\.1\.\w+ mounts volume data/,
    );
    expect(lab().host(2).agentLog()).toContain("A task shares a volume with Docker Swarm");
    expect(await problemsOf(lab())).toMatchObject([
      { check: "swarm", about: "volume data", node: "h2" },
    ]);
    await swarm("service rm db");
    await untilShoal("db", RUNNING);
  });

  test("a network name moves to shoal and back", async () => {
    await swarm("network create -d overlay --label com.docker.stack.namespace=app app_net");
    const flags = "--name app --network app_net --constraint node.hostname==h1";
    expect(await errorOf(1, `service create -d --no-resolve-image ${flags} lab:latest`)).toContain(
      "belongs to the Docker Swarm on this host",
    );
    await shoal("network create -d overlay app_net");
    await inShoal(flags);
    await untilShoal(
      "app",
      /^Preparing .*waiting for Docker Swarm: it has a network named app_net/,
    );
    await swarm("network rm app_net");
    await untilShoal("app", RUNNING);

    await shoal("service rm app");
    await waitFor("the network to be removed", () => shoal("network rm app_net"));
    await waitFor("Swarm to get the name back", () => swarm("network create -d overlay app_net"));
  });

  test("Swarm keeps its host port until it releases it, although both have an ingress network", async () => {
    const [h1, h2] = [lab().host(1), lab().host(2)];
    await inSwarm(`--name web --publish mode=host,published=8080,target=80 ${ON_H2}`);
    await untilServedBy(lab(), h2, 8080, "swarm");
    await inShoal("--name web --mode global --publish 8080:80");
    await untilShoal("web", /waiting for Docker Swarm: it publishes port 8080\/tcp/);
    await untilServedBy(lab(), h1, 8080, "shoal");
    expect(await lab().client.curl(`http://${h2.address}:8080/`)).toContain("task=swarm ");
    const problems = await problemsOf(lab());
    expect(problems).toMatchObject([{ node: "h2", check: "mesh" }]);
    expect(problems[0]?.seen).toContain("8080/tcp is already published by Docker Swarm");
    await swarm("service rm web");
    await untilServedBy(lab(), h2, 8080, "shoal");
    await untilTasks(h1.docker, "web", RUNNING, 2);
    expect(await problemsOf(lab())).toEqual([]);
  });

  test("removals through shoal leave Swarm's objects alone", async () => {
    await swarm("network create -d overlay --label com.docker.stack.namespace=old old_net");
    await inSwarm("--name keep --mount source=kept,target=/data --constraint node.hostname==h1");
    await untilSwarm("keep");
    const objects = () =>
      Promise.all([
        swarm("network ls -q --filter scope=swarm"),
        swarm("network ls -q --filter name=docker_gwbridge"),
        swarm("ps -q --filter name=keep"),
        swarm("volume ls -q --filter name=kept"),
      ]);
    const before = await objects();
    await shoal("network prune --force");
    await shoal("stack rm old");
    expect(await errorOf(1, "network rm old_net")).toContain("belongs to the Docker Swarm");
    expect(await shoal("network inspect ingress -f {{.IPAM.Config}}")).toContain("10.208.0.0/24");
    await shoal("swarm leave --force");
    expect(await objects()).toEqual(before);
  });

  test("a Swarm host cannot join a cluster that has Swarm's settings", async () => {
    const h2 = lab().host(2);
    await h2.docker("swarm", "leave", "--force");
    await h2.engine("swarm", "leave");
    await h2.docker("swarm", "init");
    const token = await h2.docker("swarm", "join-token", "-q", "worker");
    expect(await errorOf(1, `swarm join --token ${token} ${h2.address}:2377`)).toMatch(
      /Cannot join.*Docker Swarm.*4789\/udp/,
    );
    expect(await h2.docker("node", "ls", "--format", "{{.Hostname}}")).not.toContain("\n");
  });
});
