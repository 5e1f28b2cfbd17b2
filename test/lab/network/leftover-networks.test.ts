/** A leftover on a host that breaks its networks is named. */
import { expect, test } from "bun:test";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";

const POLL = { intervalMs: 1_000, timeoutMs: 180_000 };

describeLab("leftover networks", { hosts: 1, agents: true, isFullOnly: true }, (made) => {
  const docker = (line: string) =>
    made()
      .host(1)
      .docker(...line.split(" "));
  const doctor = async () => (await made().host(1).tryRun(["shoal", "net", "doctor"])).stdout;
  const errorOf = (name: string) =>
    waitFor(
      `an error of ${name}`,
      async () => (await docker(`service ps --no-trunc --format {{.Error}} ${name}`)) || undefined,
      POLL,
    );

  test("the VXLAN device of a former Docker Swarm", async () => {
    const host = made().host(1);
    await host.run("ip link add former type vxlan id 4096 dstport 4789".split(" "));
    await formSwarm(made());
    await docker("service create -d --name web -p 8080:80 --no-resolve-image lab:latest");
    const output = async (line: string) => (await host.tryRun(line.split(" "))).stdout;
    await waitFor(
      "the alert",
      async () => /CRITICAL.*VXLAN/is.test(await output("shoal alerts")),
      POLL,
    );
    expect(await doctor()).toContain("Docker Swarm has left behind");
    await host.run("ip link del former".split(" "));
    await waitFor("web", () => made().client.curl(`http://${host.address}:8080/`), POLL);
  });

  test("the bridge of an earlier cluster", async () => {
    await docker("network create -d overlay --attachable --subnet 10.99.1.0/24 old");
    await docker("run -d --name user --network old lab:latest");
    await docker("swarm leave --force");
    await formSwarm(made());
    await docker("network create -d overlay --subnet 10.99.1.0/24 new");
    await docker("service create -d --name app --network new --no-resolve-image lab:latest");
    expect(await errorOf("app")).toContain("that use old, a network of an earlier cluster");
    expect(await doctor()).toMatch(/networks of an earlier cluster.*: old\n/);
    expect(await docker("network ls -f name=old --format {{.Scope}}")).toBe("local");
    await docker("rm -f user");
    await waitFor("app", async () => (await docker("service ls")).includes("1/1"), POLL);
  });

  test("the tasks and devices of a cluster whose data directory was deleted", async () => {
    const host = made().host(1);
    const createDb = () =>
      docker(
        "service create -d --name db --mount source=data,target=/data --no-resolve-image lab:latest",
      );
    const isDbRunning = async () => (await docker("service ls -f name=db")).includes("1/1");
    await createDb();
    await waitFor("db", isDbRunning, POLL);
    await host.killAgent();
    await host.run("rm -r /var/lib/shoal".split(" "));
    await host.startAgent();
    expect(await docker("swarm init --force-new-cluster").catch(String)).toContain(
      "requires a manager's data",
    );
    await formSwarm(made());
    await createDb();
    const [, writer] =
      /earlier cluster is still.*"docker stop (.*?)"/.exec(
        (await errorOf("db")).replaceAll("\\", ""),
      ) ?? [];
    await docker(`stop ${writer}`);
    await waitFor("db", isDbRunning, POLL);
    await docker("service create -d --name web -p 8081:80 --no-resolve-image lab:latest");
    await waitFor("web", () => made().client.curl(`http://${host.address}:8081/`), POLL);
    const task = /tasks of an earlier cluster.*: (app\.1\.\w+)\n/.exec(await doctor())?.[1];
    await docker(`rm -f ${task}`);
    expect(await docker("network prune -f")).toContain("new");
    expect(await doctor()).not.toContain("earlier cluster");
  });
});
