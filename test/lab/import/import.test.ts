/** Moves a live Docker Swarm into shoal, and back. With --full, it has three hosts and five stacks, and things fail. */
import { beforeAll, expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { MoveResult } from "../../../agent/client/import/back.ts";
import type { ImportPlan } from "../../../agent/client/import/plan.ts";
import { diffFields } from "../../../agent/specs/stacks/diff.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { type Cli, RUNNING, untilTasks } from "../support/coexistence/swarm.ts";
import {
  deployStack,
  deploySwarm,
  KEY,
  MOTD,
  type Project,
  SERVICES,
  SPARE,
  specsOf,
  STACKS,
} from "../support/import/stacks.ts";
import { describeLab, waitFor } from "../support/lab.ts";

const tools = IS_FULL ? ["docker-registry"] : [];

describeLab("shoal import", { hosts: IS_FULL ? 3 : 2, agents: true, tools }, (lab) => {
  let project: Project;
  let before: Awaited<ReturnType<typeof stateOf>>;
  const swarm: Cli = (...args) =>
    lab()
      .host(1)
      .engine(...args);
  const shoal: Cli = (...args) =>
    lab()
      .host(2)
      .docker(...args);
  const commandOf = (line: string) => ["shoal", "import", ...line.split(" ").filter(Boolean)];
  const tryImport = (line: string) => lab().host(2).tryRun(commandOf(line));
  const runImport = (line: string) => lab().host(2).run(commandOf(line));
  const errorOf = async (line: string) => {
    const { code, stdout, stderr } = await tryImport(line);
    expect(code, stdout).toBe(1);
    return `${stdout}${stderr}`;
  };
  const QUICK = "--yes --stable 1 --with-registry-auth";
  const lines = (text: string) => text.split("\n").filter(Boolean).sort();
  const running = (cli: Cli, format: string, services = Object.keys(SERVICES)) =>
    cli("service", "ps", "-f", "desired-state=running", "--format", format, ...services).then(
      lines,
    );
  const create = (cli: Cli, line: string, ...command: string[]) =>
    cli(
      ...`service create -d --no-resolve-image --endpoint-mode dnsrr ${line}`.split(" "),
      ...command,
    );

  /** The specs, a network, and the host of each task. */
  async function stateOf(cli: Cli, services = Object.keys(SERVICES)) {
    const format = "{{.Attachable}} {{json .IPAM.Config}} {{json .Labels}}";
    return {
      specs: await specsOf(cli, services),
      network: await cli("network", "inspect", "-f", format, "queue_default"),
      places: (await running(cli, "{{.Name}} {{.Node}}", services))
        .map((line) => line.replace(/\.\w{25}/, ""))
        .sort(),
    };
  }

  async function expectSameAsBefore(cli: Cli, services = Object.keys(SERVICES)): Promise<void> {
    const now = await stateOf(cli, services);
    const specs = Object.fromEntries(services.map((name) => [name, before.specs[name]]));
    expect(diffFields(specs, now.specs)).toEqual([]);
    expect(now.network).toBe(before.network);
    expect(now.places).toEqual(
      before.places.filter((line) => services.some((s) => line.startsWith(s))),
    );
  }

  /** Each slot has only ever run on one copy of its volume, and never next to another container. */
  function expectQueueData(startCount?: number): void {
    for (const slot of [1, 2, 3]) {
      const copies = lab()
        .hosts.map(({ name }) =>
          join(lab().dir, name, `var-lib/docker/volumes/queue-${slot}/_data`),
        )
        .filter((dir) => existsSync(join(dir, "starts")));
      expect(copies).toHaveLength(1);
      const [dir = ""] = copies;
      expect(existsSync(join(dir, "overlap"))).toBe(false);
      if (startCount === undefined) continue;
      expect(readFileSync(join(dir, "starts"), "utf8")).toBe(`${slot}\n`.repeat(startCount));
    }
  }

  async function download(port: number, name: string): Promise<Buffer> {
    const [url, path] = [
      `http://${lab().host(2).address}:${port}/${name}`,
      join(lab().dir, "download"),
    ];
    await waitFor(url, async () => (await lab().client.curl(url, "-o", path)) === "");
    return readFileSync(path);
  }

  /** Queries the stack db from the stack api, through their shared network and with the password's secret. */
  async function sql(cluster: "engine" | "docker", statement: string): Promise<string> {
    const [node] = await running(cluster === "engine" ? swarm : shoal, "{{.Node}}", ["api_client"]);
    const cli = lab().host(Number(node?.slice(1)))[cluster];
    const script = 'PGPASSWORD=$(cat /run/secrets/password) psql -h database -U postgres -Atc "$0"';
    return cli(
      "exec",
      await cli("ps", "-q", "-f", "name=api_client"),
      "sh",
      "-c",
      script,
      statement,
    );
  }

  function printOutages(direction: string, json: string): MoveResult[] {
    const { Groups } = JSON.parse(json) as { Groups: MoveResult[] };
    for (const { Members, OutageSeconds } of Groups) {
      console.log(`${Members.join(", ")} was down for ${OutageSeconds} s on its way ${direction}`);
      expect(OutageSeconds).toBeGreaterThan(0);
    }
    return Groups;
  }

  /** Starts the command, and resolves once it has printed `text`. */
  async function startUntil(line: string, text: string) {
    const child = Bun.spawn(lab().host(2).enter(commandOf(line)), { stderr: "pipe" });
    let output = "";
    const ended = (async () => {
      for await (const chunk of child.stdout) output += Buffer.from(chunk).toString();
      return output + (await child.stderr.text());
    })();
    await waitFor(`"${text}"`, () => output.includes(text), { intervalMs: 10 });
    return { child, ended };
  }

  beforeAll(async () => {
    project = await deploySwarm(lab());
    before = await stateOf(swarm);
    if (!IS_FULL) return;
    const fill = "create table notes as select n, md5(n::text) from generate_series(1, 1000) n";
    await waitFor("PostgreSQL", () => sql("engine", fill));
  });

  test("the plan shows the groups and their data, and changes nothing", async () => {
    const plan = JSON.parse(await runImport("--json")) as ImportPlan;
    const groups = IS_FULL
      ? [["api", "db"], ["edge"], ["queue"], ["vault"]]
      : [["queue"], ["vault"]];
    expect(plan.Groups.map(({ Members }) => Members)).toEqual(groups);
    expect(plan.Groups.flatMap(({ Warnings }) => Warnings)).toEqual([]);
    expect(plan.Nodes.find(({ Name }) => Name === "h2")?.Changes).toEqual(["label zone=b"]);
    expect(plan.Secrets).toEqual(expect.arrayContaining(["spare", "vault_key"]));
    const hosts = await running(swarm, "{{.Name}} {{.Node}}", ["queue_worker"]);
    const text = await runImport("");
    expect(text).toContain(hosts.map((line) => line.slice(-2)).join(", "));
    expect(await errorOf("move queue")).toContain("Pass --yes");
    expect(await errorOf("finish")).toMatch(
      /Do not leave.*queue_worker.*secret spare exists only/s,
    );
    for (const kind of ["service", "secret", "config"])
      expect(await shoal(kind, "ls", "-q")).toBe("");
    await expectSameAsBefore(swarm);
  });

  fullTest("problems are found before any downtime", async () => {
    await create(
      swarm,
      "--name odd --label shoal.typo=1 --constraint node.role==manager localhost/lab:1",
    );
    const [node] = await running(swarm, "{{.Node}}", ["queue_worker"]);
    const host = lab().host(Number(node?.slice(1)));
    await host.engine(..."run -d --name tool --network queue_default localhost/lab:1".split(" "));
    const text = await errorOf("move --all --yes");
    expect(text).toMatch(/service odd: the constraint node.role==manager .* for h1, h2/);
    expect(text).toMatch(/Problem: service odd: .*shoal\.typo/);
    expect(text).toContain(
      `standalone container tool on ${node} is attached to network queue_default`,
    );
    await swarm("service", "rm", "odd");
    await host.engine("rm", "-f", "tool");

    expect(await errorOf("move db --yes")).toContain(
      "shares network backend. Name all members: api db",
    );
    await shoal("secret", "create", "vault_key", join(project.dir, "motd.bin"));
    expect(await errorOf("move vault --yes")).toContain("secret vault_key has different data");
    await shoal("secret", "rm", "vault_key");
    await expectSameAsBefore(swarm);
  });

  test("every stack moves with equal specs, secrets and data", async () => {
    printOutages("to shoal", await runImport(`move --all --json ${QUICK}`));
    await expectSameAsBefore(shoal);
    expectQueueData(2);
    expect(await swarm("service", "ls", "-q")).toBe("");
    expect([await download(8101, "key"), await download(8101, "motd")]).toEqual([KEY, MOTD]);
    const server = "localhost/bare:1 /httpd -f -p 80 -h /run/secrets";
    const flags = "--secret spare -p mode=host,published=8103,target=80 --stop-signal KILL";
    await create(shoal, `--name spare ${flags} --constraint node.hostname==h2 ${server}`);
    expect((await download(8103, "spare")).equals(SPARE)).toBe(true);
    if (!IS_FULL) return;
    expect(await sql("docker", "select count(*) from notes where md5 = md5(n::text)")).toBe("1000");
  });

  test("the original files update the stacks without a restart", async () => {
    const tasks = await running(shoal, "{{.ID}}");
    const host = lab().host(2);
    for (const stack of STACKS) {
      await deployStack(host, project, stack);
      const file = join(project.dir, `${stack}.yaml`);
      const flags = ["--resolve-image", "never", "--stable", "0", "-c", file];
      await host.run(["shoal", "stack", "deploy", ...flags, stack], { env: project.env });
    }
    expect(await running(shoal, "{{.ID}}")).toEqual(tasks);
    expect(await runImport("finish")).toContain("Nothing exists only in Swarm");
  });

  test("a stack moves back to the hosts that hold its data", async () => {
    await shoal("service", "update", "-d", "--label-add", "team=other", "queue_worker");
    expect(await errorOf("back queue --yes")).toContain("queue_worker was changed in shoal");
    printOutages("back to Swarm", await runImport(`back queue --force --json ${QUICK}`));
    await expectSameAsBefore(swarm, ["queue_worker"]);
    expectQueueData(3);
    expect(await shoal("service", "ls", "-q", "-f", "name=queue")).toBe("");
    expect(await swarm("node", "ls", "--format", "{{.Availability}}")).not.toContain("Pause");
    expect(await runImport("back queue")).toContain("already in Swarm");
  });

  fullTest("the registry credentials have moved with their service", async () => {
    // Host 2 has to pull this tag, and the update sends no credentials.
    const image = `${project.env["REGISTRY"]}/edge:2`;
    await lab().host(3).engine("tag", "lab:2", image);
    await lab().host(3).engine("push", image);
    await shoal("service", "update", "-d", "--no-resolve-image", "--image", image, "edge_web");
    await waitFor("version 2", async () =>
      (await download(8102, "")).toString().includes("version=2"),
    );
  });

  fullTest("a group that does not start in shoal returns to Swarm", async () => {
    const id = await swarm("node", "inspect", "-f", "{{.ID}}", "h3");
    const flags = `--name picky --constraint node.id==${id} --env NODE={{.Node.ID}} localhost/lab:1`;
    await create(swarm, flags, "sh", "-c", `[ "$NODE" = ${id} ] && exec serve`);
    await untilTasks(swarm, "picky", RUNNING);
    const text = await errorOf("move picky --yes --timeout 15 --stable 3");
    expect(text).toMatch(/becomes node\.id==.*Cannot move picky.*exit.*running in Swarm again/s);
    await untilTasks(swarm, "picky", RUNNING);
    expect(await shoal("service", "ls", "-q", "-f", "name=picky")).toBe("");
    await swarm("service", "rm", "picky");
  });

  fullTest("shoal starts nothing while a host cannot confirm that Swarm has stopped", async () => {
    const { ended } = await startUntil("move queue --yes --timeout 45", "stopping in Swarm");
    await lab().host(3).killAgent("SIGKILL");
    const text = await ended;
    expect(text).toMatch(/Cannot move queue.*Engine of h3.*running in Swarm again/s);
    expect(text).not.toContain("starting in shoal");
    expect(await errorOf("move queue --yes")).toContain(
      "Problem: cannot reach the Docker Engine of h3",
    );
    await lab().host(3).startAgent();
    await waitFor("h3 to return", async () => (await tryImport("")).code === 0);
    await expectSameAsBefore(swarm, ["queue_worker"]);
    expectQueueData();
  });

  fullTest("a killed command is completed by running it again, in both directions", async () => {
    const interrupt = async (line: string, text: string, afterMs: number) => {
      const { child } = await startUntil(`${line} ${QUICK}`, text);
      await Bun.sleep(afterMs);
      child.kill("SIGKILL");
      await child.exited;
    };
    await interrupt("move queue", "stopping in Swarm", 500);
    expect(await runImport("")).toContain("queue: INTERRUPTED while stopping in Swarm");
    await interrupt("move queue", "starting in shoal", 0);
    await runImport(`move queue ${QUICK}`);
    await expectSameAsBefore(shoal, ["queue_worker"]);

    await interrupt("back queue", "stopping in shoal", 500);
    expect(await errorOf("move queue --yes")).toContain("way back to Swarm was interrupted");
    await interrupt("back queue", "starting in Swarm", 600);
    await runImport(`back queue ${QUICK}`);
    await expectSameAsBefore(swarm, ["queue_worker"]);
    expect(await swarm("node", "ls", "--format", "{{.Availability}}")).not.toContain("Pause");
    expectQueueData();
  });

  fullTest("leaving Swarm restarts nothing, and ends the import", async () => {
    await runImport(`move --all ${QUICK}`);
    const tasks = await running(shoal, "{{.ID}}");
    const [leave = ""] = /^.*docker -H .*$/m.exec(await runImport("finish")) ?? [];
    for (const host of lab().hosts.toReversed()) await host.run(["sh", "-c", leave]);
    expect(await runImport("finish --yes")).toContain("the import is complete");
    expect(await shoal("config", "ls", "-q", "-f", "name=shoal-import")).toBe("");
    expect(await running(shoal, "{{.ID}}")).toEqual(tasks);
    expect(await sql("docker", "select count(*) from notes")).toBe("1000");
  });
});
