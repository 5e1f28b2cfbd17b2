/** `shoal cluster create`, `shoal deploy` and `shoal node add`, from a release archive against hosts with sshd. */
import { beforeAll, expect, test } from "bun:test";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildCommit, releaseCommit } from "../../../scripts/build-commit.ts";
import {
  buildArchive,
  createArguments,
  deploy,
  prepareScene,
  runShoal,
  type Scene,
  verifyHttps,
  verifyOneOrder,
} from "../../../scripts/journey/steps.ts";
import { run, waitFor } from "../../../scripts/lab/command.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { labSkipReason } from "../support/lab.ts";
import {
  addUser,
  packOldRelease,
  runOnTerminal,
  traceCommands,
  uninstall,
} from "../support/provision.ts";
import { describeSystemdLab, type SystemdHost } from "../support/systemd-lab.ts";

const obstacle = labSkipReason({ tools: ["ssh", "pebble", "strace"] });
const LAB = { hosts: IS_FULL ? 4 : 3, ...(obstacle && { obstacle }) };
const BINARY = "/usr/local/bin/shoal";

describeSystemdLab("from servers to HTTPS", LAB, (lab) => {
  let scene: Scene;
  const host = (index: number) => lab().host(index);
  const shoal = (line: string) => scene.workstation.shoal(line.split(" "));
  const succeed = (line: string) => runShoal(scene, line.split(" "));
  const nodes = async (manager = host(1)) =>
    (await manager.docker("node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}"))
      .split("\n")
      .map((line) => line.replace(/Leader|Reachable/, "manager").trim());
  const agentPid = (each: SystemdHost) =>
    each.run(["systemctl", "show", "--value", "-pMainPID", "shoal"]);
  const dockerConfig = () => join(scene.workstation.home, ".docker");
  const reset = async () => {
    await Promise.all(lab().hosts.map(uninstall));
    rmSync(dockerConfig(), { recursive: true, force: true });
  };

  beforeAll(async () => {
    scene = await prepareScene(lab(), await buildArchive(lab(), DEFAULT_BINARY));
    if (IS_FULL) await addUser(host(4), scene, "deploy", "NOPASSWD: ALL");
  });

  fullTest("reports the problems of all hosts together, and changes none", async () => {
    await addUser(host(3), scene, "guest");
    await host(2).run(["docker", "run", "-d", "--name=old", "--network=host", "lab"]);
    const block = [
      "INPUT",
      "-s",
      host(2).address,
      "-p",
      "tcp",
      "--dport=2377",
      "-j",
      "REJECT",
      "--reject-with=icmp-host-prohibited",
    ];
    await host(1).run(["iptables", "-I", ...block]);
    await host(4).run(["mv", "/usr/bin/docker", "/usr/bin/docker.away"]);
    const hosts = [
      "root@h1",
      "root@h2",
      "guest@h3",
      "deploy@h4",
      `root@${host(2).address}`,
      "root@h3:2222",
      "nobody@h3",
    ];
    const result = await scene.workstation.shoal(createArguments(scene, hosts));
    await host(4).run(["mv", "/usr/bin/docker.away", "/usr/bin/docker"]);
    await host(1).run(["iptables", "-D", ...block]);
    await host(2).run(["docker", "rm", "-f", "old"]);

    expect(result.code).toBe(1);
    for (const problem of [
      "root@h1: This manager cannot be reached at 192.168.77.1:2377 from root@h2",
      "root@h2, root@192.168.77.2: Port 80/tcp is in use by httpd",
      "guest@h3: User guest cannot become root",
      "deploy@h4: Docker Engine is not installed",
      "root@192.168.77.2: This is the same host as root@h2",
      "root@h3:2222: Cannot log in: ssh: connect to host 192.168.77.3 port 2222: Connection refused",
      'install your key with "ssh-copy-id nobody@h3"',
    ])
      expect(result.stderr).toContain(problem);
    expect(lab().hosts.filter((each) => existsSync(each.pathOf(BINARY)))).toEqual([]);
    expect(existsSync(dockerConfig())).toBe(false);
  });

  fullTest("refuses unknown and changed host keys without a terminal", async () => {
    const { knownHostsPath } = scene.workstation;
    const known = readFileSync(knownHostsPath, "utf8");
    const wrong = `${host(2).address} ${scene.workstation.publicKey}`;
    writeFileSync(knownHostsPath, wrong);
    const { code, stdout } = await shoal("cluster create root@h1 root@h2 --dry-run --json");
    const after = readFileSync(knownHostsPath, "utf8");
    writeFileSync(knownHostsPath, known);
    expect([code, after]).toEqual([1, wrong]);
    expect(JSON.parse(stdout)).toMatchObject({
      Problems: [
        { Host: "root@h1", Message: expect.stringContaining('not known. Run "ssh root@h1"') },
        { Host: "root@h2", Message: expect.stringContaining("differs from the known key") },
      ],
    });
  });

  test("two commands put an application on HTTPS, with one certificate order", async () => {
    expect(await runShoal(scene, createArguments(scene))).toContain(
      "The current Docker context is now shoal-h1",
    );
    expect(await nodes()).toEqual(["h1 Ready manager", "h2 Ready manager", "h3 Ready manager"]);
    await deploy(scene);
    for (const each of lab().hosts.slice(0, 3)) await verifyHttps(scene, each);
    verifyOneOrder(scene);
  });

  test("the docker CLI accepts the context", async () => {
    const docker = scene.workstation.enter([
      Bun.which("docker") ?? "",
      "service",
      "ls",
      "--format={{.Name}}",
    ]);
    expect(await run(docker)).toContain("shop_web");
  });

  test("running cluster create again changes nothing", async () => {
    const state = async () => [
      await agentPid(host(2)),
      await host(1).docker("service", "ps", "-q", "shoal-ingress"),
    ];
    const before = await state();
    expect(await runShoal(scene, createArguments(scene))).toContain("The cluster is ready");
    expect(await state()).toEqual(before);
  });

  fullTest("cluster create refuses other hosts and settings for an existing cluster", async () => {
    const { stderr } = await shoal("cluster create root@h2 deploy@h4 --data-path-port 5000");
    expect(stderr).toContain(
      "root@h2: This host belongs to a cluster with nodes that you did not list",
    );
    expect(stderr).toContain("already exists with --data-path-port 4789");
  });

  fullTest("node add joins a host through sudo, and no command line contains a token", async () => {
    const trace = await traceCommands(scene, [host(1), host(4)]);
    await run(trace.onWorkstation(["shoal", "node", "add", "deploy@h4"]));
    const commands = await trace.finish();
    expect(await nodes()).toContain("h4 Ready");
    // The traces cover the client, the manager and the new host, with whole arguments and environments.
    for (const text of commands) expect(text).toContain("dial-stdio");
    expect(commands[2]).toContain('"--sha256"');
    const token = await host(1).docker("swarm", "join-token", "-q", "worker");
    for (const secret of ["SWMTKN", token.split("-").at(-1) ?? ""])
      expect(commands.join().includes(secret)).toBe(false);
    await verifyHttps(scene, host(4));
    verifyOneOrder(scene);
  });

  fullTest("node add promotes a worker, and refuses a node of another cluster", async () => {
    expect(await succeed("node add --role manager deploy@h4")).toContain(
      "4 managers tolerate no more failures than 3",
    );
    expect(await nodes()).toContain("h4 Ready manager");
    await host(4).docker("swarm", "leave", "--force");
    expect((await shoal("node add deploy@h4")).stderr).toContain("already has a node named h4");
    await host(4).docker("swarm", "init");
    expect((await shoal("node add deploy@h4")).stderr).toContain("is a node of another cluster");
  });

  fullTest("cluster create finishes after an interruption at every step", async () => {
    await reset();
    const args = createArguments(scene, ["root@h1", "root@h2", "root@h3", "deploy@h4"]);
    const printed = (text: string) => (output: string) => output.includes(text);
    for (const isDue of [
      printed("uploaded"),
      () => existsSync(host(2).pathOf(BINARY)),
      () => existsSync(host(1).pathOf("/var/lib/shoal/node.json")),
      () => existsSync(host(2).pathOf("/var/lib/shoal/node.json")),
      printed("root@h3: joining"),
      printed("deploy@h4: joining"),
      printed("The current Docker context"),
      printed("Ingress proxies"),
    ]) {
      const terminal = runOnTerminal(scene, args);
      await waitFor("the next step", () => isDue(terminal.output()) || terminal.hasExited(), {
        intervalMs: 5,
      });
      terminal.type("\u0003");
      expect(await terminal.exited, terminal.output()).toBeOneOf([0, 130]);
    }
    await runShoal(scene, args);
    expect(await nodes()).toEqual([
      "h1 Ready manager",
      "h2 Ready manager",
      "h3 Ready manager",
      "h4 Ready",
    ]);
    for (const each of lab().hosts)
      expect(await each.run(["ls", "/var/tmp"])).not.toContain("shoal-install");
  });

  fullTest(
    "asks for host keys and one sudo password on a terminal, through a jump host",
    async () => {
      await reset();
      const { sshConfigPath, knownHostsPath, sshLogPath } = scene.workstation;
      const [config, known] = [sshConfigPath, knownHostsPath].map((path) =>
        readFileSync(path, "utf8"),
      );
      const password = `it's a "$ecret" \\n`;
      for (const each of [host(1), host(2)]) {
        await addUser(each, scene, "alice", "ALL");
        await each.run(["chpasswd"], { stdin: `alice:${password}\n` });
      }
      expect((await shoal("cluster create alice@h1")).stderr).toContain("there is no terminal");
      writeFileSync(sshConfigPath, `Host h1 h2\n  User alice\n  ProxyJump root@h3\n${config}`);
      writeFileSync(knownHostsPath, "");

      const terminal = runOnTerminal(scene, [
        "cluster",
        "create",
        "h1",
        "h2",
        "--release",
        scene.releaseDir,
      ]);
      for (const [prompt, answer] of [
        ["(yes/no", "yes"],
        ["(yes/no", "yes"],
        ["Password of alice", "mistyped"],
        ["rejected the password", password],
        ["(yes/no", "yes"],
      ] as const)
        await terminal.answer(prompt, answer);
      expect(await terminal.exited, terminal.output()).toBe(0);
      expect(terminal.output()).toContain("Added user alice to the group docker on h1");
      expect(terminal.output() + readFileSync(sshLogPath, "utf8")).not.toContain("ecret");
      expect(await succeed("status --pretty")).toContain("active manager");
      expect(await nodes()).toEqual(["h1 Ready manager", "h2 Ready"]);
      expect(await host(2).run(["id", "-Gn", "alice"])).toBe("alice");
      writeFileSync(sshConfigPath, config ?? "");
      writeFileSync(knownHostsPath, known ?? "");
    },
  );

  fullTest("node add installs the cluster's version, or says how", async () => {
    await reset();
    const old = await buildCommit(releaseCommit("0.2.0"));
    await host(1).run(["sh", "-c", "cat >/var/tmp/old"], { stdin: Bun.file(old) });
    await host(1).install("--binary", "/var/tmp/old");
    await host(1).docker("swarm", "init");
    const add = "node add -H ssh://root@h1 root@h2";
    expect((await shoal(add)).stderr).toContain("Cannot find shoal 0.2.0");
    const pid = await agentPid(host(1));
    await succeed(`${add} --release ${await packOldRelease(scene, old, "0.2.0")}`);
    expect(await host(2).run(["shoal", "--version"])).toStartWith("0.2.0");
    expect([await nodes(), await agentPid(host(1))]).toEqual([
      ["h1 Ready manager", "h2 Ready"],
      pid,
    ]);
  });

  fullTest("needs --beside-swarm on the hosts of a Swarm, and leaves it running", async () => {
    await reset();
    await host(1).run(["docker", "swarm", "init"]);
    expect((await shoal("cluster create root@h1 root@h2")).stderr).toContain("add --beside-swarm");
    await succeed("cluster create root@h1 root@h2 --beside-swarm --advertise-addr eth0");
    await succeed("node add root@h3");
    expect(await nodes()).toEqual(["h1 Ready manager", "h2 Ready", "h3 Ready"]);
    expect(await succeed("status --pretty")).toContain("192.168.77.1:2387");
    expect(await host(1).run(["docker", "node", "ls", "--format={{.Hostname}} {{.Status}}"])).toBe(
      "h1 Ready",
    );
  });
});
