/** Daily commands in a project's directory. Host 1 is the manager, host 2 has the tasks, and host 3 is the client. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { tryRun } from "../../../scripts/lab/command.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { type SshServer, startSshServer } from "../../../scripts/lab/ssh.ts";
import { fullTest } from "../../fixtures/full.ts";
import { listenWithTls } from "../support/api-listener.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

let lab: Lab;
let sshServer: SshServer | undefined;
let dir = "";
let overSsh: string[] = [];
let asDeployer: string[] = [];
let asOperator: string[] = [];

function writeProject(version: string) {
  const common = {
    image: IMAGE,
    init: true,
    deploy: { placement: { constraints: ["node.hostname==h2"] } },
  };
  const services = {
    web: {
      ...common,
      entrypoint: ["env", "FROM_ENTRYPOINT=yes"],
      command: ["sh", "-c", "echo started $$VERSION; exec httpd -f"],
      environment: { VERSION: version, KEY: '{{secret "key"}}' },
      secrets: ["key"],
      ports: ["8080:80"],
    },
    seed: { ...common, command: ["true"] },
    db: {
      ...common,
      command: [
        "sh",
        "-c",
        "echo rows > /data/index.html; trap 'sleep 9; exit' TERM; httpd -f -h /data & wait",
      ],
      volumes: ["data:/data", "./sql:/sql"],
      logging: { options: { tag: "db" } },
    },
  };
  const file = { services, volumes: { data: {} }, secrets: { key: { file: "./key" } } };
  writeFileSync(join(dir, "compose.yaml"), JSON.stringify(file));
}

/** Returns the command line that runs a script on the client. */
const lineOf = (script: string, env = asDeployer) =>
  lab
    .host(3)
    .enter([
      "env",
      "-C",
      dir,
      ...env,
      "bash",
      "-o",
      "pipefail",
      "-c",
      `PATH=${lab.dir}/bin:$PATH; ${script}`,
    ]);
const attempt = (script: string, env?: string[]) => tryRun(lineOf(script, env));
async function output(script: string, env?: string[]): Promise<string> {
  const { code, stdout, stderr } = await attempt(script, env);
  expect(code, stderr).toBe(0);
  return stdout.trim();
}
const jobs = async () =>
  (await lab.host(1).docker("service", "ls", "--format={{.Name}}"))
    .split("\n")
    .filter((it) => it.includes("-run-"));

/** Starts a script, and returns once it has printed `text`. */
async function begin(script: string, text: string, env?: string[]) {
  const child = Bun.spawn(lineOf(`exec ${script}`, env), {
    stdin: "pipe",
    stdout: "pipe",
    stderr: "ignore",
  });
  let printed = "";
  void (async () => {
    for await (const bytes of child.stdout) printed += Buffer.from(bytes).toString();
  })();
  const until = (wanted: string) =>
    waitFor(`the output ${wanted}`, async () => printed.includes(wanted));
  await until(text);
  return { child, until, printed: () => printed, [Symbol.dispose]: () => child.kill("SIGKILL") };
}

describeLab("a day's work", { hosts: 3, tools: ["ssh", "sshd", "git"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    const manager = lab.host(1);
    const [credentials] = await Promise.all([
      listenWithTls(manager, join(lab.dir, "api")),
      lab.host(2).startAgent(),
    ]);
    await formSwarm(lab, "worker");
    asDeployer = await credentials("ci", "--role=deployer", "--stack=shop");
    asOperator = await credentials("oncall", "--role=operator");
    sshServer = await startSshServer(join(lab.dir, "ssh"), {
      client: lab.host(3),
      server: manager,
    });
    overSsh = [
      `PATH=${sshServer.binDir}:${process.env["PATH"]}`,
      `DOCKER_HOST=ssh://${manager.address}`,
    ];
    dir = join(lab.dir, "shop");
    mkdirSync(join(dir, "sql"), { recursive: true });
    writeFileSync(join(dir, "sql/1.sql"), "create");
    writeFileSync(join(dir, "key"), "hush");
    writeProject("v1");
    await output(
      `git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm first`,
    );
    await output("env -u USER -u LOGNAME shoal deploy --yes --stable 0");
  });
  afterAll(() => sshServer?.stop());

  test("commands accept the names of the Compose file", async () => {
    const listed = await output("shoal ps", asOperator);
    expect(listed).toMatch(/^shop_web\.1 +h2 .* running/m);
    expect(listed).toStartWith(
      `shop, revision 1, commit ${await output("git rev-parse --short=7 HEAD")}: `,
    );
    expect(listed).toMatch(/^shop_web\.1 +h2 +r1 [\da-f]{7} /m);
    expect(JSON.parse(await output("shoal ps --json"))).toMatchObject({ Source: { User: "root" } });
    expect(listed).toContain("8080:80/tcp -> shop_web");
    expect(listed).toContain("shop_seed has completed");
    expect(await output("cd / && shoal -p shop logs --no-color web")).toEndWith("| started v1");
    expect((await attempt("shoal scale db=2")).stderr).toContain("--force");
    expect(await output("shoal why web.1 && shoal slots ls db")).toContain("shop_db-1");
  });

  test.each(["exec", "run"])(
    "%s passes input, output and the exit code, over SSH and TLS",
    async (command) => {
      for (const env of [overSsh, asDeployer]) {
        const script = `head -c 3000000 /dev/urandom > in && shoal ${command} web sh -c 'cat; echo $VERSION >&2; exit 7' < in > out; echo $?; cmp in out`;
        expect(await attempt(script, env)).toMatchObject({
          code: 0,
          stdout: "7\n",
          stderr: expect.stringMatching(/^v1$/m),
        });
      }
    },
  );

  test("run has the service's entrypoint, secrets and networks, and leaves nothing behind", async () => {
    const script = "echo $FROM_ENTRYPOINT $A $(cat /run/secrets/key) $(wget -qO- db)";
    expect(await output(`shoal run --rm -e 'A={{x}}' web sh -c '${script}'`)).toBe(
      "yes {{x}} hush rows",
    );
    expect(await jobs()).toEqual([]);
    expect(await output("shoal events")).toMatch(/shop_web-run-\w+ .*created.*ci/);
    expect((await attempt("shoal run web true", asOperator)).stderr).toContain("deployer");
  });

  test("run mounts a volume that is in use only on request", async () => {
    const { code, stderr } = await attempt("shoal run db touch /data/new");
    expect([code, stderr]).toEqual([1, expect.stringMatching(/--with-volumes.*Read-only/s)]);
    expect(await output("shoal run db cat /sql/1.sql")).toBe("create");
    expect(await output("shoal run --with-volumes db cat /data/index.html")).toBe("rows");
  });

  fullTest("a variable comes from a secret, which an operator cannot read", async () => {
    for (const command of ["exec", "run"])
      expect(await output(`shoal ${command} web sh -c 'echo $KEY'`)).toBe("hush");
    const reads =
      "docker service inspect shop_web && docker inspect --type task $(docker service ps -q shop_web) && shoal events --json";
    const visible =
      (await output(reads, asOperator)) + (await output("shoal stack show shop --json"));
    expect(visible).toContain("KEY={{secret");
    expect(visible).not.toContain("hush");
    for (const command of ["container inspect shop_web.1", "top shop_web.1 e"]) {
      expect((await attempt(`docker ${command}`, asOperator)).stderr).toContain(
        "variables from secrets",
      );
      expect(await output(`docker ${command}`)).toContain("KEY=hush");
    }
  });

  fullTest("exec and run have a terminal", async () => {
    for (const command of ["exec", "run"]) {
      const inner = `stty rows 31 cols 91; shoal ${command} web sh -c 'until [ \\"\\$(stty size)\\" = \\"31 91\\" ]; do sleep 0.1; done; tty'`;
      using terminal = await begin(`script -qec "${inner}" /dev/null`, "/dev/pts/");
      expect(await terminal.child.exited).toBe(0);
    }
  });

  fullTest("run reports a command that cannot start", async () => {
    const { code, stderr } = await attempt("shoal run -u nobody-here web true");
    expect([code, stderr, await jobs()]).toEqual([1, expect.stringContaining("nobody-here"), []]);
  });

  fullTest(
    "a command survives a deployment, keeps a stateful task waiting, and ends with its client",
    async () => {
      await output("shoal scale db=0");
      expect(await output("shoal ps db")).not.toContain("shop_db.1");
      expect((await attempt("shoal restart db")).stderr).toContain("no replicas to restart");
      using run = await begin("shoal run db sh -c 'cat /data/index.html; exec sleep 1000'", "rows");
      await output("shoal deploy --yes --detach");
      await waitFor("the reason", async () =>
        (await output("shoal ps db")).includes("in use by a one-off command"),
      );
      await Bun.sleep(65_000);
      expect(await jobs()).toHaveLength(1);
      run.child.kill("SIGKILL");
      await waitFor("the job's removal", async () => (await jobs()).length === 0);
      await waitFor("the task", async () =>
        /^shop_db\.1 .* running/m.test(await output("shoal ps db")),
      );
    },
  );

  fullTest("a task that prints 1 GB leaves a log of limited size", async () => {
    await output(`shoal exec db sh -c 'yes $(seq -s, 2000) | head -c 1000000000 > /proc/1/fd/1'`);
    const id = await lab.host(2).engine("ps", "-q", "--filter=name=shop_db.1");
    const path = await lab.host(2).engine("inspect", "--format={{.LogPath}}", id);
    const total = await lab.host(2).run(["sh", "-c", `cat ${path}* | wc -c`]);
    expect(Number(total) / 1e6).toBeWithin(60, 85);
  });

  fullTest("ps says that a container is paused", async () => {
    const id = await lab.host(2).engine("ps", "-q", "--filter=name=shop_db.1");
    for (const verb of ["pause", "unpause"]) {
      await lab.host(2).engine(verb, id);
      await waitFor(
        `the ${verb}`,
        async () => (await output("shoal ps db")).includes("is paused") === (verb === "pause"),
      );
    }
  });

  fullTest("a terminal passes on Ctrl-P, and starts with its size if the engine can", async () => {
    const version = await lab.host(2).engine("version", "--format={{.Server.Version}}");
    for (const command of ["exec", "run"]) {
      const inner = `stty rows 31 cols 91; shoal ${command} web sh -c 'stty size; stty raw; echo up; head -c1 | od -b'`;
      using terminal = await begin(`script -qec "${inner}" /dev/null`, "up");
      await terminal.child.stdin.write("\u0010");
      await terminal.until(" 020");
      if (Number.parseInt(version, 10) >= 23) expect(terminal.printed()).toContain("31 91");
      expect(await terminal.child.exited).toBe(0);
    }
  });

  fullTest("a client that a signal ends gives the terminal its settings back", async () => {
    const inner = `timeout --foreground 20 shoal exec web sh -c 'echo up; sleep 60'; stty -a; echo over`;
    using terminal = await begin(`script -qec "${inner}" /dev/null`, "over");
    expect(terminal.printed()).toMatch(/up[^]* icanon/);
  });

  fullTest("docker restart does not repeat a command", async () => {
    using run = await begin(
      `shoal run -u 1000 web sh -c 'trap "exit 0" TERM; : > /dev/null && echo up; sleep 1000 & wait' 2>&1`,
      "up",
    );
    const host = lab.host(2);
    const id = await host.engine("ps", "-q", `--filter=name=${(await jobs())[0]}`);
    await host.engine("cp", `${id}:/etc/hostname`, "-");
    // The client would remove the container.
    run.child.kill("SIGSTOP");
    expect(await host.engine("restart", id).catch(String)).toContain("start-only-once");
    run.child.kill("SIGCONT");
    expect(await run.child.exited).not.toBe(0);
    await run.until("may not have finished");
  });

  fullTest("a signal ends the command", async () => {
    for (const env of [asDeployer, overSsh]) {
      using run = await begin("setsid shoal run web sh -c 'echo up; exec sleep 1000'", "up", env);
      // A terminal signals ssh too.
      process.kill(-run.child.pid, "SIGTERM");
      expect([await run.child.exited, await jobs()]).toEqual([143, []]);
    }
    const { code } = await attempt("shoal run web yes < /dev/null | head -1");
    expect([code, await jobs()]).toEqual([141, []]);
  });

  fullTest("a command that is stopped fails, even if it then exits with 0", async () => {
    for (const isRemoved of [true, false]) {
      using run = await begin(
        `shoal run web sh -c 'trap "exit 0" TERM; echo up; sleep 1000 & wait'`,
        "up",
      );
      await output("shoal logs");
      const [job = ""] = await jobs();
      if (isRemoved) await lab.host(1).docker("service", "rm", job);
      else
        await lab
          .host(2)
          .engine("stop", await lab.host(2).engine("ps", "-q", `--filter=name=${job}`));
      expect(await run.child.exited).toBe(1);
    }
  });

  fullTest(
    "a command whose client is interrupted or lost never sees the end of its input",
    async () => {
      const script = "read line; echo $line; cat; touch /data/committed";
      for (const command of ["exec", "run --with-volumes"])
        for (const [signal, env] of [
          ["SIGTERM", overSsh],
          ["SIGTERM", asDeployer],
          ["SIGKILL", asDeployer],
        ] as const) {
          writeFileSync(
            join(lab.dir, "pipe.sh"),
            `(echo up; sleep 1000) | shoal ${command} db sh -c '${script}'`,
          );
          using run = await begin(`setsid sh ${lab.dir}/pipe.sh`, "up", env);
          process.kill(-run.child.pid, signal);
          await waitFor(
            "the command to stop",
            async () => !(await lab.host(2).run(["ps", "-eww", "-o", "args"])).includes(script),
          );
          expect(await output("shoal exec db ls /data")).not.toContain("committed");
        }
      for (const job of await jobs()) await lab.host(1).docker("service", "rm", job);
    },
  );

  fullTest("a command fails if a broken connection has cut its input short", async () => {
    for (const command of ["exec", "run"]) {
      using run = await begin(`shoal ${command} web sh -c 'echo up; cat'`, "up");
      run.child.kill("SIGSTOP");
      await lab.host(2).killAgent();
      await lab.host(2).startAgent();
      await waitFor("the node", () => output("shoal exec web true && echo up"));
      run.child.kill("SIGCONT");
      expect(await run.child.exited).toBe(1);
    }
  });

  fullTest("a command never sees the end of its input if its node's agent exits", async () => {
    const host = lab.host(2);
    // The reader has a session of its own and ignores SIGTERM, like a program under su.
    const reader = 'trap "" TERM; echo up; cat; touch /data/committed';
    for (const command of ["exec", "run --with-volumes"]) {
      using run = await begin(`shoal ${command} db sh -c 'setsid sh -c "$0"; :' '${reader}'`, "up");
      await host.killAgent(command === "exec" ? "SIGKILL" : "SIGTERM");
      expect(await run.child.exited).toBe(1);
      await waitFor("the command and its holder to end", async () => {
        const processes = await host.run(["ps", "-eww", "-o", "args"]);
        return !processes.includes(reader) && !processes.includes("end-command");
      });
      await host.startAgent();
      await waitFor("the node", () => output("shoal exec web true && echo up"));
      expect(await output("shoal exec db ls /data")).not.toContain("committed");
    }
    for (const job of await jobs()) await lab.host(1).docker("service", "rm", job);
  });

  fullTest(
    "a command whose input is complete reads all of it after its client is lost",
    async () => {
      const script = "echo up; sleep 3; seq 100000; wc -c > /data/count";
      await output("head -c 100000 /dev/zero > in");
      using run = await begin(`shoal exec db sh -c 'sleep 1; ${script}' < in`, "up");
      run.child.kill("SIGKILL");
      expect(await waitFor("the count", () => output("shoal exec db cat /data/count"))).toBe(
        "100000",
      );
    },
  );

  fullTest("scale, restart and rollback wait until the services are healthy", async () => {
    await output("shoal scale web=2 && shoal restart web seed", asOperator);
    expect(await output("shoal logs web")).toMatch(/(started v1.*){4}/s);
    writeProject("v2");
    await output("shoal deploy --yes && shoal rollback");
    expect(await output("shoal exec --index 2 web sh -c 'echo $VERSION'")).toBe("v1");
    expect(await output("shoal stack show shop")).toMatch(
      /^3 .* ([\da-f]{7})  .*\n2 .* \1 \(modified\)/m,
    );
  });

  fullTest(
    "the manual's recipes deploy from CI, and each commit of a polled repository once",
    async () => {
      const manual = readFileSync(join(import.meta.dir, "../../../agent/manual/cli.md"), "utf8");
      const section = /## Deploy from CI or Git(.*?)\n## /s.exec(manual)?.[1] ?? "";
      const [ci = "", poll = "", crontab = ""] = [...section.matchAll(/```\w+\n(.*?)```/gs)].map(
        ([, text = ""]) =>
          text
            .replace("m1:", `${lab.host(1).address}:`)
            .replace("/srv/client-ci", "/srv/api/client-ci")
            .replaceAll("/srv/shop", "/srv/clone")
            .replaceAll("/srv", lab.dir),
      );
      const commit = async (version: string) => {
        writeProject(version);
        await output("git add . && git -c user.name=a -c user.email=a@example.com commit -qm next");
        return output("git rev-parse --short=7 HEAD");
      };
      const first = await commit("v3");
      const files = ["ca", "cert", "key"].map(
        (it) =>
          `CLUSTER_${it.toUpperCase()}=${readFileSync(join(lab.dir, `api/client-ci/${it}.pem`), "utf8")}`,
      );
      await output(ci, files);
      expect(await output("shoal ps web")).toMatch(
        new RegExp(`^shop_web\\.1 +h2 +r\\d+ ${first} .* running`, "m"),
      );

      writeFileSync(join(lab.dir, "poll.sh"), poll);
      await output("git branch -M main && git clone -q . ../clone");
      const second = await commit("v4");
      const job = crontab.split(" ").slice(5).join(" ");
      await output(job, []);
      expect(await output("shoal ps web")).toContain(`commit ${second}: running`);
      await output("shoal rollback --detach");
      expect(await attempt(job, [])).toMatchObject({ code: 0, stderr: "" });
      expect(await output("shoal ps web")).toContain(`commit ${first}: `);
      await output("shoal deploy --yes");
    },
  );

  fullTest(
    "a log policy that the engine gets with a restart applies to the next task",
    async () => {
      const host = lab.host(2);
      await host.stopDockerd();
      await host.startDockerd({ "log-opts": { "max-size": "1m" } });
      await output("shoal restart web");
      const [id = ""] = (await host.engine("ps", "-q", "--filter=name=shop_web.1")).split("\n");
      const config = await host.engine(
        "inspect",
        "--format={{json .HostConfig.LogConfig.Config}}",
        id,
      );
      expect(JSON.parse(config)).toEqual({ "max-size": "1m" });
    },
  );

  // The agent returns without its TLS listener.
  fullTest("logs continue through a restart of the manager's agent, without repeats", async () => {
    using logs = await begin("shoal logs -f web", "started v", overSsh);
    await lab.host(1).killAgent();
    const [id = ""] = (await lab.host(2).engine("ps", "-q", "--filter=name=shop_web.1")).split(
      "\n",
    );
    await lab.host(2).engine("exec", id, "sh", "-c", "echo meanwhile > /proc/1/fd/1");
    await lab.host(1).startAgent();
    await logs.until("meanwhile");
    expect(logs.printed().trim()).toBe(await output("shoal logs web", overSsh));
  });
});
