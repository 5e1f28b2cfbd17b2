/**
 * `shoal stack logs`, `shoal events --follow` and certificate revocation, as remote users over TLS. h1 is the manager
 * and h2 a worker, and both have a TLS listener. The tests build on each other.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { renameSync } from "node:fs";
import { join } from "node:path";
import type { StackLogLine } from "../../../agent/features/monitoring/logs/stack-logs.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

/** Prints a numbered line five times a second, with a colour code and a bell. */
const COUNTER = String.raw`i=0; while :; do i=$((i+1)); printf '\033[31m%s\033[0m\a\n' $i; sleep 0.2; done`;

let lab: Lab;
let manager: Host;
let worker: Host;
const children: Bun.Subprocess[] = [];
const certs = (...parts: string[]) => join(lab.dir, "api", ...parts);

function commandAs(user: string, line: string, host = manager): string[] {
  const [program = "", ...args] = line.split(" ");
  const env = [
    `DOCKER_HOST=tcp://${host.address}:2376`,
    "DOCKER_TLS_VERIFY=1",
    `DOCKER_CERT_PATH=${certs(`client-${user}`)}`,
  ];
  return ["env", ...env, program === "shoal" ? DEFAULT_BINARY : program, ...args];
}
const as = (user: string, line: string, host = manager) =>
  lab.client.tryRun(commandAs(user, line, host));
const isAccepted = async (user: string, host: Host) =>
  (await as(user, "docker version", host)).code === 0;

/** Starts a command, and collects its complete output lines. */
function start(user: string, line: string, host = manager) {
  const child = Bun.spawn(lab.client.enter(commandAs(user, line, host)), { stderr: "ignore" });
  children.push(child);
  let text = "";
  void (async () => {
    for await (const chunk of child.stdout) text += Buffer.from(chunk).toString();
  })();
  const lines = () => text.split("\n").slice(0, -1);
  return {
    child,
    lines,
    prints: (part: string) =>
      waitFor(`${line} to print ${part}`, () => lines().some((it) => it.includes(part))),
  };
}

function startAgent(host: Host): Promise<void> {
  const server = certs(`server-${manager.address}`);
  const files = [
    `--tlscacert=${server}/ca.pem`,
    `--tlscert=${server}/cert.pem`,
    `--tlskey=${server}/key.pem`,
  ];
  return host.startAgent(["--api-listen=tcp://0.0.0.0:2376", ...files]);
}

function createService(stack: string, name: string, host: Host, ...flags: string[]) {
  const identity = ["--name", `${stack}_${name}`, "--label", `com.docker.stack.namespace=${stack}`];
  const placement = [
    "--constraint",
    `node.hostname==${host.name}`,
    "--stop-grace-period=1s",
    ...flags,
  ];
  return manager.docker(
    "service",
    "create",
    "-d",
    "--no-resolve-image",
    ...identity,
    ...placement,
    "lab:latest",
    "sh",
    "-c",
    COUNTER,
  );
}

describeLab("remote users who follow logs and events", { hosts: 2 }, (made) => {
  beforeAll(async () => {
    lab = made();
    [manager, worker] = [lab.host(1), lab.host(2)];
    const issue = (...args: string[]) => manager.run(["shoal", "api-certs", certs(), ...args]);
    await issue("--host", manager.address, worker.address, "--client", "admin");
    await issue("--client", "alice");
    await issue("--client", "vera", "--role", "viewer", "--stack", "shop");
    await Promise.all([startAgent(manager), startAgent(worker)]);
    await formSwarm(lab, "worker");
    await createService("shop", "web", manager);
    await createService("shop", "db", worker, "--tty");
    await createService("bank", "api", manager);
    await waitFor(
      "three tasks",
      async () => (await manager.docker("service", "ls")).match(/1\/1/g)?.length === 3,
    );
  });
  afterAll(() => {
    for (const child of children) child.kill("SIGKILL");
  });

  test("a scoped viewer reads the merged, sanitized logs of only their stack", async () => {
    const { stdout } = await waitFor("lines of both services", async () => {
      const result = await as("vera", "shoal stack logs -t shop");
      return result.stdout.match(/Z 5 \n/g)?.length === 2 && result;
    });
    const lines = stdout.split("\n").slice(0, -1);
    for (const line of lines) expect(line).toMatch(/^shop_(?:web\.1@h1|db\.1@h2) +\| \S+Z \d+ $/);
    const times = lines.map((line) => line.split("| ")[1] ?? "");
    expect(times).toEqual(times.toSorted());
    expect((await as("vera", "shoal stack logs --tail 2 shop db")).stdout).toMatch(
      /^(?:shop_db\.1@h2 \| \d+ \n){2}$/,
    );
    expect(await as("vera", "shoal stack logs --since 2100-01-01 shop")).toMatchObject({
      code: 0,
      stdout: "",
    });
    expect(await as("vera", "shoal stack logs bank")).toMatchObject({ code: 1, stdout: "" });
  });

  test("a followed log has each line once, and includes a new service", async () => {
    const log = start("vera", "shoal stack logs --follow --json shop");
    await log.prints("shop_web");
    await createService("shop", "new", worker);
    await waitFor(
      "the new service's lines",
      () => log.lines().filter((line) => line.includes("shop_new")).length > 5,
    );
    log.child.kill();
    const byTask = Map.groupBy(
      log.lines().map((line) => JSON.parse(line) as StackLogLine),
      ({ Task }) => Task,
    );
    expect([...byTask.keys()].sort()).toEqual(["shop_db.1", "shop_new.1", "shop_web.1"]);
    for (const lines of byTask.values())
      expect(lines.map(({ Text }) => Text)).toEqual(
        lines.map((_, at) => `\u001b[31m${at + 1}\u001b[0m\u0007`),
      );
  });

  test("forward rejects an unknown task before it listens", async () => {
    const { code, stdout, stderr } = await as("admin", "shoal forward nope.1 0:80");
    expect([code, stdout, stderr]).toEqual([
      1,
      "",
      expect.stringContaining("No such container: nope.1"),
    ]);
    await start("admin", "shoal forward shop_db.1 0:80").prints("Forwarding");
  });

  test("a revocation closes the user's streams on the manager and the worker, and no others", async () => {
    const container = await worker.engine("ps", "-q", "--filter", "name=shop_db");
    const streams = [
      start("alice", "shoal stack logs -f shop"),
      start("alice", "docker exec shop_db.1 top -b"),
      start("alice", `docker logs -f ${container}`, worker),
    ];
    const other = start("vera", "shoal stack logs -f --tail 0 shop");
    await Promise.all([...streams, other].map(({ prints }) => prints("1")));
    expect((await as("vera", "shoal cert revoke alice")).stderr).toContain("--role admin");
    expect((await as("alice", "shoal cert revoke alice")).stderr).toContain(
      "this command is using",
    );
    expect(await as("admin", "shoal cert revoke alice")).toMatchObject({
      code: 0,
      stdout: expect.stringContaining("All nodes have applied"),
    });
    expect([await isAccepted("alice", manager), await isAccepted("alice", worker)]).toEqual([
      false,
      false,
    ]);
    await Promise.all(streams.map(({ child }) => child.exited));
    expect([streams[0]?.child.exitCode, other.child.exitCode]).toEqual([1, null]);
    other.child.kill();
    expect((await as("admin", "shoal cert revoked")).stdout).toMatch(/^alice .* admin$/m);
    expect((await as("admin", "shoal events alice")).stdout).toMatch(
      /certificate +alice +revoked .*\(by admin\)/,
    );
    renameSync(certs("client-alice"), certs("client-lost"));
    await manager.run(["shoal", "api-certs", certs(), "--client", "alice"]);
    expect(await isAccepted("alice", worker)).toBe(true);
  });

  test("while the manager is down, a restarted worker enforces the list, and followed events resume afterwards", async () => {
    const events = start("vera", "shoal events --follow --json");
    await events.prints("shop_new");
    await manager.killAgent("SIGTERM");
    await worker.killAgent("SIGKILL");
    await startAgent(worker);
    await waitFor("the worker's listener", () => isAccepted("alice", worker));
    expect(await isAccepted("lost", worker)).toBe(false);
    await startAgent(manager);
    await waitFor(
      "the manager",
      async () => (await as("admin", "docker service rm bank_api")).code === 0,
    );
    await manager.docker("service", "scale", "-d", "shop_web=1");
    await events.prints("updated without changes");
    const logged = JSON.parse((await as("vera", "shoal events --json")).stdout) as object[];
    await waitFor("all entries", () => events.lines().length >= logged.length);
    expect(events.lines()).toEqual(
      expect.arrayContaining(logged.map((entry) => JSON.stringify(entry))),
    );
    expect(new Set(events.lines()).size).toBe(events.lines().length);
    expect(events.lines().join()).not.toContain("bank");
  });

  test("an offline node is named, applies the revocation when it returns, and can be told to undo it", async () => {
    await worker.killAgent("SIGTERM");
    const file = `--file ${certs("client-alice")}`;
    expect(await as("admin", `shoal cert revoke ${file}`)).toMatchObject({
      code: 1,
      stderr: expect.stringContaining("- h2: the node is not connected"),
    });
    expect(await as("vera", "shoal stack logs --tail 1 shop")).toMatchObject({
      code: 1,
      stdout: expect.stringContaining("shop_web.1@h1"),
      stderr: expect.stringContaining("node h2 is not available"),
    });
    await startAgent(worker);
    await waitFor(
      "the worker to confirm",
      async () => (await as("admin", "shoal cert revoked")).stderr === "",
    );
    expect(await isAccepted("alice", worker)).toBe(false);
    expect(await as("admin", `shoal cert unrevoke ${file}`)).toMatchObject({ code: 0 });
    expect([await isAccepted("alice", worker), await isAccepted("lost", worker)]).toEqual([
      true,
      false,
    ]);
  });
});
