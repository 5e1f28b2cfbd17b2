/**
 * Deployments that fail or are interrupted, run by a stack-scoped deployer from a client outside the cluster. Each case
 * has its own stack, so that the cases can run at the same time.
 */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { StackDetails } from "../../../agent/api/routes/deploy/stack-responses.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const API_PORT = 2_376;
const STACKS = [
  "crash",
  "health",
  "oom",
  "image",
  "migration",
  "interrupted",
  "first",
  "leader",
  "moved",
  "tag",
  "dnsrr",
] as const;
type Stack = (typeof STACKS)[number];
type Services = Record<string, Record<string, unknown>>;

let lab: Lab;
const portOf = (stack: Stack) => 8_100 + STACKS.indexOf(stack);
const script = (text: string) => ({ command: ["sh", "-c", text] });
const CRASH = script(String.raw`printf 'no such \033[2Jtable\n' >&2; serve & sleep 3; exit 3`);

/** Writes a stack whose service `web` responds with `version`. `changes` are merged into the services. */
function writeProject(stack: Stack, version: string, changes: Services = {}): string {
  const base = { image: "lab:latest", environment: { TASK: version }, stop_grace_period: "1s" };
  const services: Services = { web: { ...base, ports: [`${portOf(stack)}:80`] } };
  for (const [name, change] of Object.entries(changes))
    services[name] = { ...base, ...services[name], ...change };
  mkdirSync(join(lab.dir, stack), { recursive: true });
  const path = join(lab.dir, stack, "compose.yaml");
  writeFileSync(path, JSON.stringify({ services }));
  return path;
}

/** The client talks to the last host, which is not the first leader if there are several. */
const apiHost = () => lab.host(lab.hosts.length);
const shoal = (...args: string[]) => [
  "env",
  `DOCKER_HOST=tcp://${apiHost().address}:${API_PORT}`,
  "DOCKER_TLS_VERIFY=1",
  `DOCKER_CERT_PATH=${join(lab.dir, "api", "client-ci")}`,
  DEFAULT_BINARY,
  ...args,
];
/** One case uses `shoal stack deploy`, which shares the supervision. */
const deployCommand = (stack: Stack, path: string) =>
  stack === "first"
    ? shoal("stack", "deploy", stack, "-c", path, "--rollback-on-failure")
    : shoal("deploy", "--yes", "-p", stack, "-f", path);
const deploy = (stack: Stack, version: string, changes?: Services) =>
  lab.client.tryRun(deployCommand(stack, writeProject(stack, version, changes)));
const show = async (stack: Stack) =>
  JSON.parse(await lab.client.run(shoal("stack", "show", stack, "--json"))) as StackDetails;
const outcomes = async (stack: Stack) =>
  (await show(stack)).Revisions.map(({ Outcome }) => Outcome).join(" ");
const served = async (stack: Stack) =>
  /task=(\S+)/.exec(await lab.client.curl(`http://${apiHost().address}:${portOf(stack)}/`))?.[1];

async function deployWorking(stack: Stack, version: string, changes?: Services): Promise<void> {
  const { code, stdout, stderr } = await deploy(stack, version, changes);
  expect(code, stdout + stderr).toBe(0);
  expect(await served(stack)).toBe(version);
}

/** Deploys a broken version over a working one, checks the recovery, and returns the error output. */
async function deployBroken(stack: Stack, broken: Services, working?: Services): Promise<string> {
  await deployWorking(stack, "good", working);
  const { code, stdout, stderr } = await deploy(stack, "bad", broken);
  expect(code, stdout + stderr).toBe(1);
  expect(stderr).toContain("Rolled back to revision 1");
  expect(await served(stack)).toBe("good");
  expect(await outcomes(stack)).toBe("converged failed converged");
  return stderr;
}

/** Starts a deployment, and kills the client as soon as the cluster has the new revision. */
async function interrupt(stack: Stack, version: string, changes?: Services): Promise<void> {
  const { Revision } = await show(stack);
  const command = deployCommand(stack, writeProject(stack, version, changes));
  const client = Bun.spawn(lab.client.enter(command), { stdout: "ignore", stderr: "ignore" });
  try {
    await waitFor("the new revision", async () => (await show(stack)).Revision > Revision);
  } finally {
    client.kill("SIGKILL");
    await client.exited;
  }
}

describeLab("failed deployments", { hosts: IS_FULL ? 3 : 1, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    const host = apiHost();
    const dir = join(lab.dir, "api");
    const scope = STACKS.flatMap((stack) => ["--stack", stack]);
    await host.run([
      "shoal",
      "api-certs",
      dir,
      "--host",
      host.address,
      "--client",
      "ci",
      "--access",
      "steer",
      ...scope,
    ]);
    const server = join(dir, `server-${host.address}`);
    await host.killAgent("SIGTERM");
    await host.startAgent([
      `--api-listen=tcp://0.0.0.0:${API_PORT}`,
      `--tlscacert=${join(server, "ca.pem")}`,
      `--tlscert=${join(server, "cert.pem")}`,
      `--tlskey=${join(server, "key.pem")}`,
    ]);
    await formSwarm(lab, ...lab.hosts.slice(1).map(() => "manager" as const));
  });

  test.concurrent("a crash after three seconds rolls back every service, and prints the log as plain text", async () => {
    const stderr = await deployBroken("crash", { worker: CRASH, added: {} }, { worker: {} });
    expect(stderr).toMatch(/Cause: service crash_worker .*non-zero exit \(3\)/);
    expect(stderr).toContain("  | no such table");
    expect((await show("crash")).Services.map(({ Name }) => Name).sort()).toEqual([
      "crash_web",
      "crash_worker",
    ]);
    expect(await lab.client.run(shoal("stack", "ls"))).toMatch(
      /crash +3 +2\/2 +running .* converged \(rollback of revision 2\)/,
    );
    expect(await apiHost().run(["shoal", "events"])).toMatch(
      /revision 2 failed: service crash_worker/,
    );
  });

  test.concurrent("a failing health check is named, after the service has rolled back by itself", async () => {
    const healthcheck = {
      test: ["CMD-SHELL", "echo no database; false"],
      interval: "500ms",
      retries: 2,
    };
    const deploy = { update_config: { order: "start-first", failure_action: "rollback" } };
    const stderr = await deployBroken("health", { web: { healthcheck, deploy } });
    expect(stderr).toMatch(
      /Cause: service health_web .*health check failed with the output "no database"/,
    );
  });

  test.concurrent("an OOM kill is named with its limit", async () => {
    // The pause lets the engine subscribe to the container's OOM events first.
    const hog = script("sleep 1; exec dd if=/dev/zero of=/dev/null bs=256M count=1");
    const deploy = { resources: { limits: { memory: "16M" } } };
    expect(await deployBroken("oom", { web: { ...hog, deploy } })).toMatch(
      /Cause: .*OOM killed \(limit 16 MiB\)/,
    );
  });

  test.concurrent("a missing image is named", async () => {
    const stderr = await deployBroken("image", { web: { image: "127.0.0.1:1/missing:1" } });
    expect(stderr).toMatch(/Cause: service image_web .*missing:1/);
  });

  test.concurrent("a failed migration prints its log, and the application is never updated", async () => {
    const deploy = { mode: "replicated-job", restart_policy: { condition: "none" } };
    const project = (text: string) => ({
      web: { depends_on: { migrate: { condition: "service_completed_successfully" } } },
      migrate: { ...script(text), deploy },
    });
    const stderr = await deployBroken(
      "migration",
      project("echo duplicate column; exit 7"),
      project("true"),
    );
    expect(stderr).toMatch(/Cause: service migration_migrate failed: .*non-zero exit \(7\)/);
    expect(stderr).toContain("  | duplicate column");
    expect(
      (await apiHost().docker("service", "ps", "-q", "migration_web")).split("\n"),
    ).toHaveLength(1);
  });

  test.concurrent("a first deployment that crash-loops fails, and stays in place", async () => {
    const { code, stderr } = await deploy("first", "bad", { web: CRASH });
    expect(code).toBe(1);
    expect(stderr).toMatch(/Cause: service first_web keeps exiting .*non-zero exit \(3\)/);
    expect(stderr).toContain("Not rolled back: no earlier revision has converged");
    expect(await outcomes("first")).toBe("failed");
  });

  test("the leader finishes an interrupted deployment, and repeating the command reports its outcome", async () => {
    await deployWorking("interrupted", "one");
    await interrupt("interrupted", "two");
    await deployWorking("interrupted", "two");
    await interrupt("interrupted", "bad", { web: script("exit 3") });
    const expected = "converged converged failed converged";
    await waitFor("the rollback", async () => (await outcomes("interrupted")) === expected);
    expect(await served("interrupted")).toBe("two");
  });

  fullTest(
    "a server on the host's network that leaves its client's port is rolled back",
    async () => {
      const run = (PORT: string) => {
        const api = { network_mode: "host", environment: { PORT } };
        const path = writeProject("moved", "good", { api, web: { depends_on: ["api"] } });
        return apiHost().tryRun(["shoal", "deploy", "--yes", "-p", "moved", "-f", path], {
          timeoutMs: 240_000,
        });
      };
      expect(await run("9301")).toMatchObject({
        code: 0,
        stdout: expect.stringContaining("No healthcheck or route"),
      });
      const { stderr } = await run("9302");
      expect(stderr).toContain("listens on port 9302, and no longer on 9301, where moved_web");
      expect(await outcomes("moved")).toBe("converged failed converged");
    },
  );

  fullTest("a rollback returns to the image that ran, although its tag has moved", async () => {
    const web = {
      image: "app:1",
      pull_policy: "never",
      deploy: { update_config: { order: "stop-first" } },
    };
    for (const host of lab.hosts) await host.engine("tag", "lab:latest", "app:1");
    await deployWorking("tag", "good", { web });
    for (const host of lab.hosts) {
      const id = (await host.engine("create", "lab:latest", "false")).trim();
      await host.engine("commit", id, "app:1");
    }
    const { stderr } = await deploy("tag", "bad", { web });
    expect(stderr).toContain("Rolled back to revision 1");
    expect(await served("tag")).toBe("good");
  });

  fullTest("a client that has resolved a dnsrr service once reaches its next version", async () => {
    const project = { api: { deploy: { endpoint_mode: "dnsrr" } } };
    const address = async () => {
      const id = await apiHost().docker(
        "service",
        "ps",
        "-q",
        "-f",
        "desired-state=running",
        "dnsrr_api",
      );
      const format = "{{index (index .NetworksAttachments 0).Addresses 0}}";
      return (await apiHost().docker("inspect", "-f", format, id.trim())).split("/")[0];
    };
    await deployWorking("dnsrr", "one", project);
    const first = await address();
    await deployWorking("dnsrr", "two", project);
    const ids = await Promise.all(
      lab.hosts.map((it) => it.engine("ps", "-q", "-f", "name=dnsrr_web")),
    );
    const at = ids.findIndex((it) => it.trim() !== "");
    const fetch = ["timeout", "30", "wget", "-q", "-O", "-", `http://${first}/`];
    expect(await lab.host(at + 1).engine("exec", ids[at]?.trim() ?? "", ...fetch)).toContain(
      "task=two",
    );
  });

  fullTest("a new leader rolls back, and the client reports it", async () => {
    await deployWorking("leader", "good");
    const leaders = await apiHost().docker(
      "node",
      "ls",
      "--format",
      "{{.Hostname}} {{.ManagerStatus}}",
    );
    const leader =
      lab.hosts.find(({ name }) => leaders.includes(`${name} Leader`)) ?? expect.unreachable();
    const result = deploy("leader", "bad", { web: CRASH });
    await waitFor("the new revision", async () => (await show("leader")).Revision === 2);
    await leader.killAgent("SIGKILL");
    // Restart the agent only under a new leader, because its tasks belong to the stack as well.
    const other = lab.hosts.find((host) => host !== leader) ?? expect.unreachable();
    await waitFor(
      "a new leader",
      async () => (await other.tryRun(["docker", "node", "ls"])).code === 0,
    );
    await leader.startAgent();
    const { code, stdout, stderr } = await result;
    expect(code, stdout + stderr).toBe(1);
    expect(stderr).toMatch(/Cause: service leader_web .*non-zero exit \(3\)/);
    expect(stderr).toContain("Rolled back to revision 1");
    expect(await served("leader")).toBe("good");
  });
});
