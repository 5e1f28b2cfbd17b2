/**
 * Upgrades an engine in place, from this machine's version to Debian's newest, while clients send requests to a service
 * through every host.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { CLIENT_ADDRESS6, hostAddress6 } from "../../../scripts/lab/fabric.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";
import { type Load, LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";

const PORT = 8_080;
/** Enough requests to reach every task many times through every host. */
const REQUESTS = 600;
const newest = await newestEngine();

describeLab(
  "an engine upgraded in place",
  { hosts: 3, agents: true, ...(newest.obstacle ? { obstacle: newest.obstacle } : {}) },
  (made) => {
    let lab: Lab;
    const loads: Load[] = [];
    const docker = (line: string, ...more: string[]) =>
      lab.host(1).docker(...line.split(" "), ...more);
    const load = (...hosts: Host[]) => {
      const started = startLoad(lab.client.enter(LOAD_COMMAND), {
        targets: hosts.map(({ address }) => ({ host: address, port: PORT })),
        users: 6,
        pauseMs: 5,
        requestsMin: 0,
        requestsMax: Number.MAX_SAFE_INTEGER,
      });
      loads.push(started);
      return started;
    };
    const client6 = (url: string) =>
      lab.client.run(["curl", "-sS", "--globoff", "--max-time", "30", url]);
    const someMore = async (traffic: Load) => {
      const { requestCount } = await traffic.soFar();
      await waitFor(`${REQUESTS} more requests`, async () => {
        return (await traffic.soFar()).requestCount > requestCount + REQUESTS;
      });
    };
    const taskIds = (host: Host) =>
      host.engine("ps", "-q", "--filter", "label=com.docker.swarm.service.name=web");

    beforeAll(async () => {
      lab = made();
      await formSwarm(lab, "manager", "manager");
      await docker("network create -d overlay shop");
      await docker("network create -d overlay --internal closed");
      await docker("network create -d overlay --ipv6 six");
      await docker(
        `service create --quiet --update-monitor 100ms --name web --mode global --network shop --publish ${PORT}:80`,
        "--health-interval",
        "500ms",
        "--health-cmd",
        "wget -q -O /dev/null http://127.0.0.1/",
        "--env",
        "VERSION={{.Node.Hostname}}",
        ...bunMounts(),
        "lab:latest",
        "/bin/bun",
        "/traffic/server.ts",
      );
      await docker(
        "service create --quiet --update-monitor 100ms --name inner --mode global --network closed lab:latest",
      );
      await docker(
        "service create --quiet --update-monitor 100ms --name old --constraint node.hostname==h3 --network six --publish 8093:80 lab:latest",
      );
    });
    afterAll(() => {
      for (const each of loads) each.kill();
    });

    test("no request through any host is lost, and the engine's containers keep running", async () => {
      const [first, second, third] = [lab.host(1), lab.host(2), lab.host(3)];
      const before = await taskIds(third);
      const others = load(first, second);
      await someMore(others);
      await third.exchangeEngine(newest.engine);
      const own = load(third);
      await someMore(own);
      await someMore(others);
      const results = [await others.stop(), await own.stop()];
      expect(results.flatMap(({ failures }) => failures)).toEqual([]);
      for (const { answers } of results) {
        const texts = lab.hosts.map(({ name }) => `${name} ${lab.client.address}`);
        expect(Object.keys(answers).toSorted()).toEqual(texts);
      }
      expect(await taskIds(third)).toBe(before);
    });

    test("containers on an IPv6 network created before the upgrade respond through another host", async () => {
      await waitFor("the answer", async () => {
        const answer = await client6(`http://[${hostAddress6(1)}]:8093/`);
        return answer.includes(`client=${CLIENT_ADDRESS6} `);
      });
    });

    test("new tasks on a network created before the upgrade reach each other by service name", async () => {
      const filter = "label=com.docker.swarm.service.name=inner";
      const idsOf = (host: Host) => host.engine("ps", "-q", "--filter", filter);
      const before = await Promise.all(lab.hosts.map(idsOf));
      // For a global service the CLI waits for only some of the tasks, so wait for each new task below.
      await docker("service update --quiet --force inner");
      const ids = await Promise.all(
        lab.hosts.map((host, place) =>
          waitFor(`the new task of inner on ${host.name}`, async () => {
            const id = await idsOf(host);
            return /^\w+$/.test(id) && id !== before[place] && id;
          }),
        ),
      );
      for (const [place, host] of lab.hosts.entries()) {
        const seen = new Set<string>();
        await waitFor(`all tasks of inner to answer on ${host.name}`, async () => {
          const ask = ["timeout", "30", "wget", "-q", "-O", "-", "http://inner/"];
          const answer = await host.engine("exec", ids[place] ?? "", ...ask);
          seen.add(answer.split(" ")[0] ?? "");
          return ids.every((id) => seen.has(id));
        });
      }
    });

    fullTest(
      "secrets, ports, updates, rollbacks, drains and stacks work on the upgraded engine",
      async () => {
        const third = lab.host(3);
        const create = (what: "secret" | "config", text: string) =>
          lab.host(1).run(["docker", what, "create", what, "-"], { stdin: text });
        await Promise.all([create("secret", "quiet"), create("config", "plain")]);
        await docker(
          "service create --quiet --update-monitor 100ms --name used --constraint node.hostname==h3 --network six",
          ..."--secret secret --config config --publish 8092:80".split(" "),
          "--publish=mode=host,published=8091,target=80",
          "lab:latest",
        );
        const container = () =>
          third.engine("ps", "-q", "--filter", "label=com.docker.swarm.service.name=used");
        const files = ["exec", await container(), "cat", "/run/secrets/secret", "/config"];
        expect(await docker(files.join(" "))).toBe("quietplain");

        const answersOf = async (version: number) => {
          const said = `version=${version}`;
          const host = await waitFor("the port of the host", async () => {
            const answer = await lab.client.curl(`http://${third.address}:8091/`);
            // While a container starts, the engine's userland proxy may handle the request, which hides the client's
            // address.
            const isProxied = !answer.includes(lab.client.address);
            return answer.endsWith(said) && !isProxied && answer;
          });
          const far = await waitFor("the port through another host", async () => {
            const answer = await client6(`http://[${hostAddress6(1)}]:8092/`);
            return answer.endsWith(said) && answer;
          });
          expect([host, far].map((answer) => answer.split(" ")[1])).toEqual([
            `client=${lab.client.address}`,
            `client=${CLIENT_ADDRESS6}`,
          ]);
        };
        await answersOf(1);
        await docker("service update --quiet --image lab:2 used");
        await answersOf(2);
        await docker("service rollback --quiet used");
        await answersOf(1);
        await docker("node update --availability drain h3");
        await waitFor("the host to be empty", async () => (await container()) === "");
        await docker("node update --availability active h3");
        await answersOf(1);

        const file = `services:
  talker:
    image: lab:latest
    command: ["sh", "-c", "echo said by $$(hostname); exec sleep 1000"]
    hostname: talker
    deploy: { placement: { constraints: ["node.hostname==h3"] } }
`;
        await lab.host(1).run(["docker", "stack", "deploy", "-c", "-", "shop"], { stdin: file });
        await waitFor("its log", async () =>
          (await docker("service logs --raw shop_talker")).includes("said by talker"),
        );
        await docker("stack rm shop");
      },
    );

    fullTest("no request is lost while the upgraded engine and its agent restart", async () => {
      const third = lab.host(3);
      const traffic = load(third);
      await someMore(traffic);
      await third.stopDockerd();
      await someMore(traffic);
      await third.startDockerd();
      await someMore(traffic);
      await third.killAgent();
      await someMore(traffic);
      await third.startAgent();
      await someMore(traffic);
      expect((await traffic.stop()).failures).toEqual([]);
    });

    test("a service's network driver options reach its containers if the engine supports them", async () => {
      const sysctl = "com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1";
      await docker(
        "service create --quiet --update-monitor 100ms --name tuned --constraint node.hostname==h3",
        "--network",
        `name=shop,driver-opt=${sysctl}`,
        "lab:latest",
      );
      const filter = "label=com.docker.swarm.service.name=tuned";
      const id = await lab.host(3).engine("ps", "-q", "--filter", filter);
      const path = "/proc/sys/net/ipv4/conf/eth0/log_martians";
      expect(await lab.host(3).engine("exec", id, "cat", path)).toBe("1");
    });
  },
);
