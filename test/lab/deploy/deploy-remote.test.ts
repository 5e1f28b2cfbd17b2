/**
 * `shoal deploy` from a machine outside the cluster, without a registry. Hosts 1 to 3 are managers, host 4 joins later,
 * and host 5 is the client with its own engine.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import {
  containersServing,
  importSampleBase,
  type SampleProject,
  writeSampleProject,
} from "../../../scripts/lab/sample-project.ts";
import { type SshServer, startSshServer } from "../../../scripts/lab/ssh.ts";
import { fullTest } from "../../fixtures/full.ts";
import { listenWithTls } from "../support/api-listener.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";

const PORT = 8_080;
const REPLICAS = 3;
/** The base layer has over 50 MB. A deployment that sends only the source layer stays far below this. */
const SMALL_UPLOAD_BYTES = 1_000_000;

let lab: Lab;
let sshServer: SshServer | undefined;
let project: SampleProject;
let overSsh: string[] = [];
let asDeployer: string[] = [];

/** Deploys from the client, and returns the output and the bytes that the client's network interface sent. */
async function deploy(env: string[], version: string) {
  project.setVersion(version);
  const client = lab.host(5);
  const sentBytes = async () =>
    Number(await client.run(["cat", "/sys/class/net/eth0/statistics/tx_bytes"]));
  const before = await sentBytes();
  const output = await client.run([
    "env",
    "-C",
    project.dir,
    ...env,
    join(lab.dir, "bin/shoal"),
    "deploy",
    "--yes",
  ]);
  return { output, sentBytes: (await sentBytes()) - before };
}

/** Deploys under load, and checks that every replica serves the new version and that no request failed. */
async function deployUnderLoad(env: string[], version: string) {
  const targets = lab.hosts.slice(0, 3).map(({ address }) => ({ host: address, port: PORT }));
  const load = startLoad(lab.client.enter(LOAD_COMMAND), {
    targets,
    users: 4,
    pauseMs: 10,
    requestsMin: 100,
    requestsMax: 1_000_000,
  });
  try {
    await waitFor("the first responses", async () => (await load.soFar()).requestCount > 10);
    const result = await deploy(env, version);
    await waitFor(
      "every new task to respond",
      async () => containersServing((await load.soFar()).answers, version).size === REPLICAS,
    );
    expect((await load.stop()).failures).toEqual([]);
    return result;
  } finally {
    load.kill();
  }
}

const runningTasks = (format: string, manager = 1) =>
  lab
    .host(manager)
    .docker("service", "ps", "--filter=desired-state=running", `--format=${format}`, "shop_web");

describeLab("deploying from another machine", { hosts: 5, tools: ["ssh", "sshd"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    const [manager, client] = [lab.host(1), lab.host(5)];
    const [credentials] = await Promise.all([
      listenWithTls(manager, join(lab.dir, "api")),
      importSampleBase(client, lab.dir),
      lab.host(2).startAgent(),
      lab.host(3).startAgent(),
    ]);
    await formSwarm(lab, "manager", "manager");
    asDeployer = await credentials("ci", "--role=deployer", "--stack=shop");
    sshServer = await startSshServer(join(lab.dir, "ssh"), { client, server: manager });
    overSsh = [
      `PATH=${sshServer.binDir}:${process.env["PATH"]}`,
      `DOCKER_HOST=ssh://${manager.address}`,
    ];
    project = writeSampleProject(join(lab.dir, "shop"), {
      ports: [`${PORT}:80`],
      deploy: { replicas: REPLICAS },
    });
  });
  afterAll(() => sshServer?.stop());

  test("the first deployment builds on the client and runs on three hosts", async () => {
    const { sentBytes } = await deploy(overSsh, "v1");
    expect(sentBytes).toBeGreaterThan(10 * SMALL_UPLOAD_BYTES);
    expect((await runningTasks("{{.Node}}")).split("\n").toSorted()).toEqual(["h1", "h2", "h3"]);
  });

  fullTest("over SSH, a changed line sends one small layer and loses no request", async () => {
    expect((await deployUnderLoad(overSsh, "v2")).sentBytes).toBeLessThan(SMALL_UPLOAD_BYTES);
  });

  test("over TLS as a deployer, a changed line sends one small layer and loses no request", async () => {
    expect((await deployUnderLoad(asDeployer, "v3")).sentBytes).toBeLessThan(SMALL_UPLOAD_BYTES);
  });

  fullTest("an unchanged project replaces no task", async () => {
    const before = await runningTasks("{{.ID}}");
    await deploy(asDeployer, "v3");
    expect(await runningTasks("{{.ID}}")).toBe(before);
  });

  fullTest("a deployer without Docker builds on the manager, with a cache", async () => {
    await importSampleBase(lab.host(1), lab.dir);
    const withoutDocker = [...asDeployer, `PATH=${join(lab.dir, "bin")}`];
    await deployUnderLoad(withoutDocker, "v4");
    expect((await deployUnderLoad(withoutDocker, "v5")).output).toContain(
      "built on the cluster, 1 new layer",
    );
  });

  test("with the receiving node dead, a new node starts the service", async () => {
    const [manager, newcomer] = [lab.host(2), lab.host(4)];
    await lab.host(1).powerOff();
    await newcomer.startAgent();
    const token = await waitFor("a leader", () =>
      manager.docker("swarm", "join-token", "-q", "worker"),
    );
    // Paused nodes keep their tasks, so the lost task can go only to the new node.
    for (const name of ["h2", "h3"])
      await waitFor("a leader", () =>
        manager.docker("node", "update", "--availability=pause", name),
      );
    await newcomer.docker("swarm", "join", "--token", token, `${manager.address}:2377`);
    await manager.docker("service", "scale", "--detach", `shop_web=${REPLICAS + 1}`);
    await waitFor("the new node's own task to respond", async () => {
      const [container] =
        /@(\w+)/.exec(await lab.client.curl(`http://${newcomer.address}:${PORT}`))?.slice(1) ?? [];
      return container !== undefined && (await newcomer.engine("ps", "-q")).includes(container);
    });
  });
});
