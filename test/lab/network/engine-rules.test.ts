/**
 * Tests the engine's firewall rules with real engines. Standalone containers reach published ports but not task
 * addresses. `shoal net doctor` detects missing engine rules without false alarms, and its suggested fix works.
 */
import { beforeAll, expect, test } from "bun:test";
import type { NetReport } from "../../../net/rpc/methods.ts";
import { run } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { describeLab, formSwarm, type LabTestOptions, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

/** Waits for the doctor's findings about the engine's rules, as `severity about`. */
function untilFindings(host: Host, wanted: string[]) {
  return waitFor(`the findings ${wanted.join(", ")}`, async () => {
    const { stdout } = await host.tryRun(["shoal", "net", "doctor", "--json", "--node", host.name]);
    // The cast follows the JSON output of the binary under test.
    const findings = (JSON.parse(stdout) as NetReport).nodes[0]?.findings ?? [];
    const firewall = findings.filter(({ check }) => check === "firewall");
    expect(firewall.map(({ severity, about }) => `${severity} ${about}`).sort()).toEqual(wanted);
    return firewall;
  });
}
const INTACT = ["ok Docker's rules", "ok iptables"];

function describeEngineRules(title: string, options: LabTestOptions): void {
  describeLab(title, { hosts: 2, agents: true, ...options }, (lab) => {
    const restartEngine = async (config: Record<string, unknown> = {}) => {
      await lab().host(1).stopDockerd();
      await lab().host(1).startDockerd(config);
    };
    const addressOf = (host: number, service: string) =>
      waitFor(`a task of ${service} on h${host}`, async () => {
        const { engine } = lab().host(host);
        const id = await engine("ps", "-q", "--filter", `name=${service}\\.`);
        const format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        return id !== "" && engine("inspect", "-f", format, id);
      });
    const isReached = async (container: string, address: string, port = 80) => {
      const wget = ["timeout", "3", "wget", "-qO-", `http://${address}:${port}`];
      const request = ["docker", "exec", container, ...wget];
      return (await lab().host(1).tryRun(request, { engine: true })).code === 0;
    };

    beforeAll(async () => {
      const { docker, engine } = lab().host(1);
      await formSwarm(lab(), "worker");
      await docker("network", "create", "-d", "overlay", "front");
      await docker("network", "create", "-d", "overlay", "--internal", "back");
      const service = ["service", "create", "--detach", "--no-resolve-image", "--mode", "global"];
      await docker(
        ...service,
        "--name",
        "web",
        "--network",
        "front",
        "-p",
        "8080:80",
        "lab:latest",
      );
      await docker(...service, "--name", "db", "--network", "back", "lab:latest");
      await engine("network", "create", "user");
      await engine(
        "network",
        "create",
        "-o",
        "com.docker.network.bridge.enable_icc=false",
        "noicc",
      );
      await engine("run", "-d", "--name", "on-default", "-p", "8091:80", "lab:latest");
      await engine("run", "-d", "--name", "on-user", "--network", "user", "lab:latest");
    });

    test("plain containers reach published ports, and no task by its address", async () => {
      const containers = ["on-default", "on-user"];
      const tasks: string[] = [];
      for (const service of ["web", "db"]) {
        const addresses = [await addressOf(1, service), await addressOf(2, service)];
        const local = await lab().host(1).engine("ps", "-q", "--filter", `name=${service}\\.`);
        // Proves that the routes exist and that the tasks listen.
        for (const address of addresses) {
          await waitFor(`${service} to reach ${address}`, () => isReached(local, address));
        }
        tasks.push(...addresses);
      }
      for (const container of containers) {
        for (const { address } of lab().hosts) {
          await waitFor(`${container} to reach ${address}`, () =>
            isReached(container, address, 8080),
          );
        }
      }
      const leaks = await Promise.all(
        containers.flatMap((container) =>
          tasks.map(async (address) =>
            (await isReached(container, address)) ? [`${container} to ${address}`] : [],
          ),
        ),
      );
      expect(leaks.flat()).toEqual([]);
    });

    test("a task reaches the port that a plain container publishes on the same host", async () => {
      const { engine, address } = lab().host(1);
      const task = await engine("ps", "-q", "--filter", "name=web\\.");
      await waitFor("the task to reach the port", () => isReached(task, address, 8091));
    });

    test("the engine creates networks without dropping a packet of a published port", async () => {
      const host = lab().host(1);
      await host.run(["iptables", "-w", "-P", "FORWARD", "DROP"]);
      /** Returns the packet counts of the FORWARD policy and of the rules that isolate the existing bridges. */
      const dropped = async () => {
        const rules = await host.run(["iptables-save", "-c", "-t", "filter"]);
        const counts = rules.matchAll(
          /^:FORWARD DROP \[(\d+)|^\[(\d+).* DOCKER-ISOLATION.* DROP$/gm,
        );
        return [...counts].reduce((sum, [, policy, rule]) => sum + Number(policy ?? rule), 0);
      };
      const pid = await host.engine("inspect", "-f", "{{.State.Pid}}", "on-default");
      const before = await dropped();
      const state = { isCreating: true };
      /** Opens a connection per request. curl fails if any request does. */
      const load = async (enter: string[]) => {
        const url = `http://${host.address}:8080/?[1-50]`;
        const curl = ["curl", "-sSf", "--fail-early", "-H", "Connection: close", url];
        while (state.isCreating) await run([...enter, ...curl]);
      };
      const create = async () => {
        try {
          for (const name of ["a", "b", "c", "d"]) await host.engine("network", "create", name);
        } finally {
          state.isCreating = false;
        }
      };
      await Promise.all([
        load(lab().client.enter([])),
        load(["nsenter", "-t", pid, "-n"]),
        create(),
      ]);
      expect((await dropped()) - before).toBe(0);
      await host.engine("network", "rm", "a", "b", "c", "d");
    });

    test("the doctor names a bridge that lacks a rule", async () => {
      const host = lab().host(1);
      await untilFindings(host, INTACT);
      const rules = (await host.run(["iptables", "-w", "-S"])).split("\n");
      const rule = rules.find((line) => line.includes("-o docker0 -m conntrack")) ?? "";
      await host.run(["iptables", "-w", "-D", ...rule.split(" ").slice(1)]);
      const [finding] = await untilFindings(host, ["error network bridge", "ok iptables"]);
      expect(finding?.seen).toContain(rule);
      expect(finding?.fix).toContain("systemctl restart docker");
      await restartEngine();
      await untilFindings(host, INTACT);
    });

    test("the doctor notices nft flush ruleset, and a restart of the engine repairs it", async () => {
      const host = lab().host(1);
      await host.run(["nft", "flush", "ruleset"]);
      const [finding] = await untilFindings(host, ["error Docker's chains", "ok iptables"]);
      expect(finding?.fix).toContain("systemctl restart docker");
      await restartEngine();
      await untilFindings(host, INTACT);
    });

    test("an engine with iptables off raises no alarm", async () => {
      await lab().host(1).stopDockerd();
      await lab().host(1).run(["nft", "flush", "ruleset"]);
      await lab().host(1).startDockerd({ iptables: false });
      await untilFindings(lab().host(1), ["ok iptables"]);
    });
  });
}

describeEngineRules("rules of the engine", {});
const newest = await newestEngine();
describeEngineRules("rules of the newest engine", { ...newest, isFullOnly: true });

describeLab(
  "an engine with the nftables firewall backend",
  { hosts: 1, agents: true, ...newest },
  (made) => {
    test("is rejected with the setting to change, also in docker info, and accepted after the change", async () => {
      const host = made().host(1);
      const version = await host.engine("version", "--format", "{{.Server.Version}}");
      const useNftables = async () => {
        await host.stopDockerd();
        if (Number.parseInt(version, 10) >= 29) {
          await host.startDockerd({ "firewall-backend": "nftables" });
        } else {
          // This version only reports the nftables backend and creates no table, so create the table here.
          await host.run(["nft", "add", "table", "ip", "docker-bridges"]);
          await host.startDockerd({}, { DOCKER_FIREWALL_BACKEND: "nftables" });
        }
      };
      const useIptables = async () => {
        await host.stopDockerd();
        await host.run(["nft", "delete", "table", "ip", "docker-bridges"]);
        await host.startDockerd();
      };
      await useNftables();
      const cure = '"firewall-backend": "iptables"';
      const refused = await host.tryRun(["docker", "swarm", "init"]);
      expect([refused.code, refused.stderr]).toEqual([1, expect.stringContaining(cure)]);
      const info = await host.tryRun(["docker", "info"]);
      expect(info.stdout + info.stderr).toContain(cure);
      await useIptables();
      await host.docker("swarm", "init");

      // On a node that has already joined, the node's status shows the problem for as long as it lasts.
      const message = () =>
        host.docker("node", "inspect", "self", "--format", "{{.Status.Message}}");
      expect(await message()).not.toContain(cure);
      await useNftables();
      await waitFor("the node to say so", async () => (await message()).includes(cure));
      expect(host.agentLog()).toContain("uses its nftables firewall backend");
      await useIptables();
      await waitFor("the node to be well", async () => !(await message()).includes(cure));
    });
  },
);
