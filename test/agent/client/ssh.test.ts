/** Tests the SSH transport with a fake ssh that runs the remote command locally. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { startApiProxy } from "../../../agent/api/proxy/listener.ts";
import { type ClusterApi, createClusterApi } from "../../../agent/client/api-client.ts";
import { resolveEndpoint } from "../../../agent/client/endpoint.ts";
import { runSsh } from "../../../agent/client/ssh.ts";
import { waitFor } from "../../../scripts/lab/command.ts";
import { type FakeCluster, fillCluster, startFakeCluster } from "./console/fake-cluster.ts";
import { type FakeExec, startFakeExec } from "./console/fake-exec.ts";

const MAIN = join(import.meta.dir, "../../../agent/main.ts");
/** Like sshd, passes the command to a shell as one string. The host names cannot be resolved by a real ssh. */
const SSH = `#!/bin/sh
[ "$1" = -G ] && exit
echo "$$ $*" >> "$SHOAL_TEST_CALLS"
while [ "$1" != -- ]; do shift; done
case $2 in
  shut.*) echo Welcome >&2; echo "ssh: connect to host $2 port 22: Connection refused" >&2; exit 255 ;;
  limited.*) [ -e "$TMPDIR/blocked" ] && { echo "ssh: connect to host $2 port 22: Connection refused" >&2; exit 255; } ;;
  closed.*) echo "Permission denied (publickey)." >&2; exit 255 ;;
  bare.*) echo "sh: 1: docker: not found" >&2; exit 127 ;;
esac
shift 2
exec sh -c "exec $*"
`;

const targetFor = (DOCKER_HOST: string) =>
  resolveEndpoint({}, { DOCKER_HOST }, { shoal: "/shoal.sock", engines: [] }).target;

test("parses an address and rejects option or shell injection", () => {
  const ssh = { type: "ssh" as const, host: "h1", path: "/shoal.sock" };
  expect(targetFor("ssh://h1")).toEqual(ssh);
  expect(targetFor("ssh://h1/")).toEqual(ssh);
  expect(targetFor("ssh://al.ice@h1:2222/run/x.sock")).toEqual({
    ...ssh,
    user: "al.ice",
    port: "2222",
    path: "/run/x.sock",
  });
  expect(targetFor("ssh://[fd00::1]")).toEqual({ ...ssh, host: "fd00::1" });
  for (const rest of [
    "",
    "-oProxyCommand=id",
    "-lroot@h1",
    "a:secret@h1",
    "h1;id",
    "$(id)",
    "`id`@h1",
    "h1/run/x.sock;id",
    "h1/$HOME",
    "h1/a b",
    "h1\nh2",
    "h1:x",
    "h1?a=b",
  ]) {
    expect(() => targetFor(`ssh://${rest}`)).toThrow("expected unix://");
  }
});

describe.skipIf(Bun.which("docker") === null)("over SSH (needs the docker command)", () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-ssh-test-"));
  const calls = join(dir, "calls");
  const { PATH, TMPDIR } = process.env;
  let cluster: FakeCluster;
  let exec: FakeExec;
  /** The API socket on the simulated remote host. */
  const socket = join(dir, "docker.sock");
  let front: Awaited<ReturnType<typeof startApiProxy>>;
  beforeAll(async () => {
    writeFileSync(join(dir, "ssh"), SSH, { mode: 0o755 });
    process.env["PATH"] = `${dir}${delimiter}${PATH}`;
    process.env["SHOAL_TEST_CALLS"] = calls;
    // The test process exits without running exit handlers, so keep its temporary files in `dir`.
    process.env["TMPDIR"] = dir;
    cluster = startFakeCluster();
    await fillCluster(cluster);
    exec = await startFakeExec(join(dir, "exec.sock"));
    front = await startApiProxy({
      socketPath: socket,
      innerSocketPath: cluster.socket,
      engineSocket: join(dir, "exec.sock"),
    });
  });
  afterAll(async () => {
    process.env["PATH"] = PATH;
    if (TMPDIR === undefined) delete process.env["TMPDIR"];
    else process.env["TMPDIR"] = TMPDIR;
    await front.close();
    exec.server.close();
    await cluster.stop();
    rmSync(dir, { recursive: true });
  });
  const linesOf = () => (existsSync(calls) ? readFileSync(calls, "utf8").trim().split("\n") : []);
  const apiOf = (address: string): ClusterApi => createClusterApi(targetFor(address));

  test("consecutive requests share one connection", async () => {
    const api = apiOf(`ssh://alice@h1.invalid:2222${socket}`);
    const before = linesOf().length;
    for (let round = 0; round < 5; round++) {
      expect(await api.json("/shoal/v1/picture")).toMatchObject({ nodes: expect.any(Array) });
    }
    const made = linesOf().slice(before);
    expect(made).toHaveLength(1);
    expect(made[0]).toEndWith(
      `-l alice -p 2222 -- h1.invalid docker --host unix://${socket} system dial-stdio`,
    );
  });

  test("allows sixteen two-way streams, and closes idle connections to make room", async () => {
    const api = apiOf(`ssh://h1.invalid${socket}`);
    await Promise.all(Array.from({ length: 4 }, () => api.json("/exec/x/json")));
    const open = () => api.hijack("/exec/x/start", { Tty: true });
    const streams = await Promise.all(Array.from({ length: 16 }, open));
    await expect(open()).rejects.toThrow("16 SSH connections are already open");
    const [stream] = streams;
    stream?.write("echo $((6*7)); exit\n");
    let text = "";
    for await (const bytes of stream ?? []) text += String(bytes);
    expect(text).toEndWith("42\n");
    const next = await open();
    for (const one of [...streams, next]) one.destroy();
  });

  test("reports why a connection failed", async () => {
    const why = (address: string) => apiOf(address).json("/shoal/v1/picture");
    await expect(why("ssh://shut.invalid")).rejects.toThrow(
      "Cannot reach the cluster at ssh://shut.invalid: ssh: connect to host shut.invalid port 22: Connection refused",
    );
    await expect(why("ssh://closed.invalid")).rejects.toThrow("without a prompt");
    await expect(why("ssh://bare.invalid")).rejects.toThrow("docker is not installed on that host");
    await expect(why("ssh://h1.invalid/no/such.sock")).rejects.toThrow("dial unix /no/such.sock");
    process.env["TMPDIR"] = "/no/such";
    expect(() => apiOf("ssh://h1.invalid")).toThrow("failed to create a Unix socket in /no/such");
    process.env["TMPDIR"] = dir;
    process.env["PATH"] = "/no/such";
    expect(() => apiOf("ssh://h1.invalid")).toThrow("ssh is not installed on this machine");
    process.env["PATH"] = `${dir}${delimiter}${PATH}`;
  });

  test("a refused command is repeated once after ufw's window, if its host has accepted a login", async () => {
    const target = { type: "ssh", host: "limited.invalid", path: socket } as const;
    const block = join(dir, "blocked");
    const pauses: number[] = [];
    const run = (onPause = () => {}) =>
      runSsh(target, "echo done", {
        timeoutMs: 60_000,
        sleep: async (ms) => {
          pauses.push(ms);
          onPause();
        },
      });
    writeFileSync(block, "");
    expect([(await run()).code, pauses]).toEqual([255, []]);
    rmSync(block);
    await run();
    writeFileSync(block, "");
    expect([(await run()).code, pauses]).toEqual([255, [31_000]]);
    expect(await run(() => rmSync(block))).toMatchObject({ code: 0, stdout: "done\n" });
  });

  test("a signal that arrives as the last ssh exits still ends the command", async () => {
    const script = `
      import { runSsh } from ${JSON.stringify(join(MAIN, "../client/ssh.ts"))};
      runSsh({ host: "shut.invalid" }, "true", { timeoutMs: 60_000 }).then(() => process.kill(process.pid, "SIGINT"));
      Bun.sleepSync(200);`;
    const command = Bun.spawn([process.execPath, "-e", script], { env: { ...process.env } });
    await command.exited;
    expect(command.signalCode).toBe("SIGINT");
  });

  test("commands clean up their ssh processes on exit and on a signal", async () => {
    const own = mkdtempSync(join(dir, "own-"));
    const DOCKER_HOST = `ssh://h1.invalid${socket}`;
    const env = { ...process.env, DOCKER_HOST, TMPDIR: own };
    const run = (...args: string[]) =>
      Bun.spawn([process.execPath, MAIN, ...args], { env, stdin: "ignore", stdout: "pipe" });
    const before = linesOf().length;
    const events = run("events", "--since", "2h");
    expect(await events.stdout.text()).toContain("Image nginx:1.26 → nginx:1.27");
    expect(await events.exited).toBe(0);
    const top = run("top");
    expect(await top.stdout.text()).toContain("edge-7 is down");
    expect(await top.exited).toBe(0);
    const ui = run("ui");
    await ui.stdout.getReader().read();
    expect(readdirSync(own)).toHaveLength(1);
    ui.kill("SIGTERM");
    await ui.exited;
    expect(ui.signalCode).toBe("SIGTERM");
    expect(readdirSync(own)).toEqual([]);
    const ids = linesOf()
      .slice(before)
      .map((line) => line.split(" ")[0] ?? "");
    expect(ids.length).toBeGreaterThanOrEqual(3);
    await waitFor(
      "the end of what ran for them",
      () => !ids.some((id) => existsSync(`/proc/${id}`)),
    );
  });
});
