/**
 * Runs `docker exec`, `logs`, `cp` and similar commands on a manager for task containers on another host, and compares
 * the results with those from that host's own engine. The manager is a follower, and the tasks run on a worker.
 */
import { beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import type { CommandResult } from "../../../scripts/lab/command.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const MB = 1024 * 1024;
let lab: Lab;
/** The container ID of web.1, which runs on h3. */
let container = "";

const follower = () => lab.host(2);
const words = (text: string) => text.split(" ");
type Input = { stdin?: string | Uint8Array };
const remotely = (args: readonly string[], input: Input = {}) =>
  follower().tryRun(["docker", ...args], input);
const onWorkerEngine = (args: readonly string[], input: Input = {}) =>
  lab.host(3).tryRun(["docker", ...args], { engine: true, ...input });
const named = (args: readonly string[], name: string) =>
  args.map((arg) => arg.replace("NAME", name));
/** Runs a command twice: through the manager with the task's name, and on the worker's engine with the container ID. */
async function both(args: readonly string[], input: Input = {}): Promise<CommandResult[]> {
  return [
    await remotely(named(args, "web.1"), input),
    await onWorkerEngine(named(args, container), input),
  ];
}
/** Wraps a command so that it runs in a pseudo-terminal of a known size. */
const inTerminal = (command: string) => [
  ...words("script -qec"),
  `stty rows 33 cols 99; ${command}`,
  "/dev/null",
];
const residentBytes = (host: number) => {
  const status = readFileSync(`/proc/${lab.host(host).pid("agent")}/status`, "utf8");
  return Number(/VmRSS:\s+(\d+) kB/.exec(status)?.[1]) * 1024;
};

describeLab("containers on other hosts", { hosts: 3, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager", "worker");
    const script = "echo started; echo wrong >&2; exec serve";
    await lab
      .host(1)
      .docker(
        ...words("service create -d --no-resolve-image --name web --replicas 2 --constraint"),
        "node.hostname==h3",
        "lab:latest",
        "sh",
        "-c",
        script,
      );
    const found = await waitFor("both tasks", async () => {
      const ids = await lab.host(3).engine(...words("ps -q --no-trunc --filter name=web"));
      const running = await follower().docker(
        ...words("service ps web --format {{.CurrentState}} --filter desired-state=running"),
      );
      return running.match(/Running/g)?.length === 2 && ids.split("\n").length === 2 && ids;
    });
    for (const id of found.split("\n")) {
      const name = await lab.host(3).engine("inspect", "--format", "{{.Name}}", id);
      if (name.startsWith("/web.1.")) container = id;
    }
    expect(container).toHaveLength(64);
  });

  test("exec and other commands return the same output, exit code and errors as the local engine", async () => {
    for (const args of [
      [...words("exec NAME sh -c"), "echo out; echo err >&2; exit 7"],
      words("exec NAME no-such-program"),
      words("exec --workdir /www --env A=b NAME sh -c pwd"),
      words("exec --user 12 NAME id -u"),
      words("exec -d NAME true"),
      words("top NAME -o pid,args"),
      words("port NAME"),
      words("inspect --format {{.Id}}{{.State.Status}} NAME"),
      words("logs NAME"),
      words("logs --tail 1 --timestamps NAME"),
      words("cp NAME:/no/such -"),
    ]) {
      const [there, here] = await both(args);
      const plain = (result?: CommandResult) =>
        JSON.stringify(result).replaceAll("web.1", container);
      expect(plain(there)).toBe(plain(here));
    }
  });

  test("binary data passes in both directions, and closing stdin is forwarded", async () => {
    const input = new Uint8Array(8 * MB).map((_, index) => (index * 7919) >> 3);
    const [there, here] = await both(words("exec -i NAME sha256sum"), { stdin: input });
    expect(there).toEqual({ code: 0, stdout: expect.stringMatching(/^[0-9a-f]{64}/), stderr: "" });
    expect(there).toEqual(here as CommandResult);
    const [back] = await both(words("exec -i NAME base64 -w0"), { stdin: input });
    expect(back?.stdout.trim()).toBe(Buffer.from(input).toString("base64"));
  });

  test("a TTY session gets the terminal size and returns the exit code", async () => {
    // Do not print the TTY's name: it varies, because the engine releases the previous session's TTY asynchronously.
    const look = "exec -it NAME sh -c 'sleep 1; stty size; test -t 0 && echo a terminal; exit 5'";
    const there = await follower().tryRun(inTerminal(`docker ${look.replace("NAME", "web.1")}`));
    const here = await lab
      .host(3)
      .tryRun(inTerminal(`docker ${look.replace("NAME", container)}`), { engine: true });
    expect(there.stdout).toContain("33 99\r\na terminal\r\n");
    expect(there).toEqual(here);
    expect(there.code).toBe(5);
  });

  fullTest("cp streams files in both directions without buffering them in memory", async () => {
    await remotely([...words("exec web.1 sh -c"), "head -c 300000000 /dev/urandom > /tmp/big"]);
    const before = [2, 3].map(residentBytes);
    const copied = await follower().tryRun([
      ...words("sh -c"),
      "docker cp web.1:/tmp/big /tmp/big && docker cp /tmp/big web.1:/tmp/back && sha256sum < /tmp/big; rm /tmp/big",
    ]);
    const after = [2, 3].map(residentBytes);
    const sums = await remotely([...words("exec web.1 sh -c"), "sha256sum < /tmp/back"]);
    expect(copied.stdout).toBe(sums.stdout);
    expect(sums.stdout).toMatch(/^[0-9a-f]{64}/);
    for (const [index, bytes] of after.entries()) {
      expect(bytes - (before[index] ?? 0)).toBeLessThan(100 * MB);
    }
    await remotely(words("exec web.1 rm /tmp/big /tmp/back"));
  });

  test("stats match those of the local engine", async () => {
    const args = words("stats --no-stream --format {{.ID}}|{{.PIDs}} NAME");
    const [there, here] = await both(args);
    expect(there).toEqual(here as CommandResult);
  });

  test("container IDs resolve, and a local container takes precedence over a task of the same name", async () => {
    const byId = await remotely(["exec", container.slice(0, 12), "hostname"]);
    const byName = await remotely(words("exec web.1 hostname"));
    expect(byId).toEqual(byName);
    await follower().docker(...words("run -d --name web.1 --hostname own lab:latest"));
    expect((await remotely(words("exec web.1 hostname"))).stdout.trim()).toBe("own");
    await follower().docker(...words("rm -f web.1"));
  });

  test("an unknown name is rejected with the valid alternatives", async () => {
    const refusal = async (name: string) => (await remotely(["exec", name, "true"])).stderr;
    expect(await refusal("web")).toContain("this is a service with the tasks web.1, web.2");
    expect(await refusal("web.3")).toContain("service web has no task 3");
    expect(await refusal("nothing")).toContain("No such container: nothing");
    const [task = ""] = (await follower().docker("service", "ps", "-q", "web")).split("\n");
    expect(await refusal(task)).toContain("this is a task ID; use web.");
    // The cluster manages task containers, so commands that would modify one go to the local engine, which does not
    // have it.
    expect((await remotely(words("rm -f web.1"))).stderr).toContain("No such container");
  });

  test("shoal forward reaches an unpublished port of a task", async () => {
    const forward = Bun.spawn(follower().enter([DEFAULT_BINARY, "forward", "web.1", "8123:80"]), {
      stdout: "pipe",
      stderr: "inherit",
    });
    await forward.stdout.getReader().read();
    const answer = await follower().run(words("curl -s --max-time 60 http://127.0.0.1:8123/"));
    forward.kill();
    await forward.exited;
    expect(answer).toContain("client=");
  });

  test("a wait for a removed service's container gives 404 while the container still stops", async () => {
    // As PID 1, sleep ignores SIGTERM.
    const options = "--name slow --stop-grace-period 60s --constraint node.hostname==h3";
    await follower().docker(
      ...words(`service create -d --no-resolve-image ${options} lab:latest sleep 1000`),
    );
    const id = await waitFor("the task", async () => {
      const { code, stdout } = await remotely(words("container inspect -f {{.Id}} slow.1"));
      return code === 0 && (await remotely(words("exec slow.1 true"))).code === 0 && stdout.trim();
    });
    await follower().docker("service", "rm", "slow");
    expect((await remotely(["wait", id])).stderr).toContain(`No such container: ${id}`);
    expect((await onWorkerEngine(["kill", id])).code).toBe(0);
  });

  test("a worker reaches no other host's containers", async () => {
    await lab
      .host(1)
      .docker(
        ...words("service create -d --no-resolve-image --name up --constraint"),
        "node.hostname==h1",
        "lab:latest",
      );
    await waitFor("the task", async () => (await remotely(words("exec up.1 true"))).code === 0);
    const refused = await lab.host(3).tryRun(words("docker exec up.1 true"));
    expect(refused.stderr).toContain("No such container: up.1");
  });

  test("a call fails when the container's host becomes unreachable", async () => {
    const call = remotely(words("exec web.1 sleep 3600"));
    await waitFor("the program", async () =>
      (await remotely(words("top web.1 -o pid,args"))).stdout.includes("sleep 3600"),
    );
    await lab.host(3).cutOff();
    expect((await call).code).not.toBe(0);
    const later = await waitFor("the node to be down", async () => {
      const { stderr } = await remotely(words("exec web.1 true"));
      return stderr !== "" && stderr;
    });
    expect(later).toContain("web.1 on node h3");
    await lab.host(3).reconnect();
  });
});
