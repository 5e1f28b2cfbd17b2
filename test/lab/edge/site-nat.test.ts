/**
 * Sites with outbound connectivity only. Their hosts change addresses, with and without reachable managers, and must
 * find each other again. Behind NAT, their tasks must still reach, and be reached by, tasks on other nodes.
 */
import { beforeAll, expect, test } from "bun:test";
import { NAT_ADDRESS } from "../../../scripts/lab/fabric.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const SITE = [2, 3, 4] as const;

describeLab(
  "a site whose hosts change addresses",
  { hosts: 4, agents: true, isFullOnly: true },
  (made) => {
    let lab: Lab;
    const docker = (line: string) => lab.host(1).docker(...line.split(" "));
    const running = async (service: string) => {
      const filter = `label=com.docker.swarm.service.name=${service}`;
      const lists = await Promise.all(
        SITE.map((host) => lab.host(host).engine("ps", "-q", "--no-trunc", "--filter", filter)),
      );
      return lists.flatMap((list) => list.split("\n").filter((id) => id !== "")).sort();
    };
    /**
     * Returns true if, on every site host, the service responds both by name from a container and on the published
     * port.
     */
    const isWhole = async () => {
      const ask = async (host: number) => {
        const one = lab.host(host);
        const filter = "label=com.docker.swarm.service.name=web";
        const [id = ""] = (await one.engine("ps", "-q", "--filter", filter)).split("\n");
        const command = "for n in 1 2 3 4 5 6; do timeout 2 wget -qO- http://web/ || exit 1; done";
        const inside = await one.tryRun(["docker", "exec", id, "sh", "-c", command], {
          engine: true,
        });
        const port = `http://${one.address}:8080/`;
        const answers = await Promise.all(
          [1, 2, 3, 4, 5, 6].map(() => one.tryRun(["curl", "-sSf", "--max-time", "2", port])),
        );
        return inside.code === 0 && answers.every(({ code }) => code === 0);
      };
      return (await Promise.all(SITE.map(ask))).every(Boolean);
    };
    const setAddresses = (...last: number[]) =>
      Promise.all(SITE.map((host, at) => lab.host(host).setAddress(`192.168.77.${last[at]}`)));
    const knownAddresses = async () => {
      const nodes = await docker("node inspect h2 h3 h4 --format {{.Status.Addr}}");
      return nodes.split("\n");
    };

    beforeAll(async () => {
      lab = made();
      await formSwarm(lab, "worker", "worker", "worker");
      const there = "--constraint node.role==worker --no-resolve-image -d";
      await docker("network create -d overlay shop");
      await docker(
        `service create ${there} --name web --network shop --replicas 3 --replicas-max-per-node 1 --publish 8080:80 lab:latest`,
      );
      await waitFor("all tasks", async () => (await running("web")).length === 3);
      await waitFor("all answers", isWhole);
    });

    test("with reachable managers, the other nodes learn the new addresses and no container is replaced", async () => {
      const before = await running("web");
      await setAddresses(32, 33, 34);
      await waitFor("the managers to know", async () =>
        Bun.deepEquals(await knownAddresses(), ["192.168.77.32", "192.168.77.33", "192.168.77.34"]),
      );
      await waitFor("all answers", isWhole);
      expect(await running("web")).toEqual(before);
    });

    test("without managers the hosts find each other, also after a power cut", async () => {
      await lab.host(1).cutOff();
      await waitFor("the hosts to be on their own", async () =>
        SITE.every((host) =>
          lab.host(host).agentLog().includes("exchanging task health with peers"),
        ),
      );
      const before = await running("web");
      // h2 takes over h3's previous address.
      await setAddresses(33, 42, 44);
      const movedMs = performance.now();
      await waitFor("all answers", isWhole);
      console.log(`all answers ${Math.round(performance.now() - movedMs)} ms after the change`);
      expect(await running("web")).toEqual(before);

      await Promise.all(SITE.map((host) => lab.host(host).powerOff()));
      await Promise.all(
        SITE.map(async (host) => {
          await lab.host(host).powerOn();
          if (host === 4) await lab.host(host).setAddress("192.168.77.45");
          await lab.host(host).startDockerd();
          await lab.host(host).startAgent();
        }),
      );
      const startMs = performance.now();
      await waitFor("all answers", isWhole);
      console.log(`all answers ${Math.round(performance.now() - startMs)} ms after the start`);
      expect(await running("web")).toEqual(before);
      const [victim = ""] = before;
      const its = SITE.map((host) =>
        lab
          .host(host)
          .engine("kill", victim)
          .catch(() => undefined),
      );
      await Promise.all(its);
      await waitFor("it runs again", async () => (await running("web")).length === 3);
      await waitFor("all answers", isWhole);
    });

    test("when the WAN link returns, the managers learn the new addresses and no container is replaced", async () => {
      const before = await running("web");
      await lab.host(1).reconnect();
      await waitFor("the managers to know", async () =>
        Bun.deepEquals(await knownAddresses(), ["192.168.77.33", "192.168.77.42", "192.168.77.45"]),
      );
      await waitFor("the nodes", async () =>
        (await docker("node ls --format {{.Status}}")).split("\n").every((one) => one === "Ready"),
      );
      expect(await isWhole()).toBe(true);
      expect(await running("web")).toEqual(before);
    });
  },
);

describeLab("a site behind NAT", { hosts: 4, agents: true }, (made) => {
  let lab: Lab;
  const docker = (line: string) => lab.host(1).docker(...line.split(" "));
  const containerOf = (host: number) =>
    lab.host(host).engine("ps", "-q", "--no-trunc", "--filter", `name=on-h${host}`);
  /** Returns true if the task on host `from` reaches the service that runs only on host `to`. */
  const reaches = async (from: number, to: number) => {
    const ask = ["timeout", "3", "wget", "-qO-", `http://on-h${to}/`];
    const [id = ""] = (await containerOf(from)).split("\n");
    const answer = await lab.host(from).tryRun(["docker", "exec", id, ...ask], { engine: true });
    return answer.code === 0;
  };
  const areAllReached = async (...pairs: [number, number][]) =>
    (await Promise.all(pairs.map(([from, to]) => reaches(from, to)))).every(Boolean);
  const fromOutside = (port: number) =>
    lab.client.curl(`http://${lab.host(1).address}:${port}/`, "--max-time", "3");

  beforeAll(async () => {
    lab = made();
    await lab.startNat();
    for (const host of [2, 3]) await lab.host(host).moveBehindNat();
    await formSwarm(lab, "worker", "worker", "worker");
    await docker("network create -d overlay shop");
    for (const host of [2, 3, 4]) {
      await docker(
        `service create -d --no-resolve-image --constraint node.hostname==h${host} --name on-h${host} --network shop --publish ${8080 + host}:80 lab:latest`,
      );
    }
    await waitFor("all tasks", async () =>
      (await docker("service ls --format {{.Replicas}}"))
        .split("\n")
        .every((replicas) => replicas === "1/1"),
    );
  });

  test("tasks behind NAT and outside reach each other through tunnels that the site opens", async () => {
    await waitFor("all answers", () => areAllReached([2, 3], [3, 2], [2, 4], [4, 2], [4, 3]));
    expect(await fromOutside(8082)).toContain(`client=${lab.client.address}`);
    expect(await docker("node inspect h2 --format {{.Status.Addr}}:{{.Status.Message}}")).toBe(
      `${NAT_ADDRESS}:behind NAT; local address 10.77.0.2`,
    );
    // A node reopens its session when it notices a new address, and cannot respond to the doctor meanwhile.
    const report = await waitFor("every node to respond", async () => {
      const { stdout } = await lab.host(1).tryRun([DEFAULT_BINARY, "net", "doctor"]);
      return !stdout.includes("did not respond") && stdout;
    });
    expect(report).toContain("0 errors");
    expect(report).toContain("h2: 10.77.0.2 is behind NAT");
  });

  test("packets larger than the link's MTU get through, even without ICMP from the router", async () => {
    const [id = ""] = (await containerOf(2)).split("\n");
    const large = ["ping", "-c", "3", "-W", "3", "-s", "1400", "tasks.on-h4"];
    const answer = await lab.host(2).tryRun(["docker", "exec", id, ...large], { engine: true });
    expect(answer.stdout).toContain("3 packets received");
  });

  test("a host behind NAT cannot be promoted to manager", async () => {
    const answer = await lab.host(1).tryRun(["docker", "node", "promote", "h2"]);
    expect(answer.code).not.toBe(0);
    expect(answer.stderr).toContain("cannot promote node h2: it is behind NAT");
    expect(await docker("node inspect h2 --format {{.Spec.Role}}")).toBe("worker");
  });

  fullTest("a deleted tunnel device is recreated", async () => {
    for (const host of [2, 4]) await lab.host(host).run(["ip", "link", "del", "viashoal"]);
    await waitFor("the device", async () =>
      [2, 4].every((host) =>
        lab.host(host).agentLog().includes("was missing and has been recreated"),
      ),
    );
    await waitFor("all answers", () => areAllReached([2, 4], [4, 2], [4, 3]));
  });

  fullTest(
    "two sites without a direct path are relayed through a node that both can reach",
    async () => {
      // Drop in the raw table, because the agents move their ACCEPT rules back to the top of INPUT at each drift check.
      const change = (host: number, how: "-I" | "-D") => {
        const drop = ["PREROUTING", "-s", `10.77.0.${5 - host}`, "-j", "DROP"];
        return lab.host(host).run(["iptables", "-t", "raw", how, ...drop]);
      };
      for (const host of [2, 3]) await change(host, "-I");
      expect(await reaches(2, 3)).toBe(false);
      for (const host of [2, 3])
        await docker(`node update --label-add shoal.site=s${host} h${host}`);
      await waitFor("the way over others", () => areAllReached([2, 3], [3, 2]));
      for (const host of [2, 3]) {
        await docker(`node update --label-rm shoal.site h${host}`);
        await change(host, "-D");
      }
      await waitFor("the short way", () => areAllReached([2, 3], [3, 2]));
    },
  );

  fullTest("an address change during a WAN outage replaces no container", async () => {
    const containers = () => Promise.all([2, 3, 4].map(containerOf));
    const before = await containers();
    await lab.setNatLink("down");
    await waitFor("the hosts to be on their own", async () =>
      [2, 3].every((host) =>
        lab.host(host).agentLog().includes("exchanging task health with peers"),
      ),
    );
    expect(await areAllReached([2, 3], [3, 2])).toBe(true);
    await lab.host(3).setAddress("10.77.0.33");
    await waitFor("the site to find itself", () => areAllReached([2, 3], [3, 2]));
    await lab.setNatLink("up");
    await waitFor("the nodes", async () =>
      (await docker("node ls --format {{.Status}}")).split("\n").every((one) => one === "Ready"),
    );
    await waitFor("all answers", () => areAllReached([2, 3], [2, 4], [4, 2], [4, 3]));
    expect(await containers()).toEqual(before);
  });

  fullTest("a host can join as a manager only if the other managers can reach it", async () => {
    const token = await docker("swarm join-token -q manager");
    const join = (host: number, manager: number, ...flags: string[]) => {
      const remote = lab.host(manager).address;
      return lab.host(host).tryRun(["docker", "swarm", "join", "--token", token, ...flags, remote]);
    };
    const nodes = () => docker("node ls -q");
    for (const host of [3, 4]) await lab.host(host).docker("swarm", "leave");
    const before = await nodes();
    const rule = ["INPUT", "-p", "tcp", "--dport", "2377", "-j", "DROP"];
    await lab.host(4).run(["iptables", "-I", ...rule]);
    const [translated, walled] = await Promise.all([join(3, 1), join(4, 1)]);
    expect(translated.stderr).toContain(
      `cannot join as a manager: it is behind NAT (its own address is ${lab.host(3).address}, others see ${NAT_ADDRESS})`,
    );
    expect(walled.stderr).toContain(
      `cannot join as a manager: the managers cannot reach this host at ${lab.host(4).address}:2377 (no response)`,
    );
    expect(await nodes()).toBe(before);
    for (const host of [3, 4]) {
      const state = await lab.host(host).docker("info", "--format", "{{.Swarm.LocalNodeState}}");
      expect(state).toBe("inactive");
    }

    await lab.host(4).run(["iptables", "-D", ...rule]);
    await lab.letThroughNat(2377, lab.host(3).address);
    const outside = ["--advertise-addr", NAT_ADDRESS, "--data-path-addr", lab.host(3).address];
    expect(await join(4, 1)).toMatchObject({ code: 0 });
    // Join through h4, a follower, which redirects to the leader.
    expect(await join(3, 4, ...outside)).toMatchObject({ code: 0 });
    await waitFor("all managers", async () => {
      const managers = await docker("node ls --filter role=manager --format {{.ManagerStatus}}");
      return managers.split("\n").sort().join() === "Leader,Reachable,Reachable";
    });
  });
});
