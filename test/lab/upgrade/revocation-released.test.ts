/** Certificate revocation and `shoal stack logs` with the released versions. h1 is the manager; h2 runs 0.2.0. */
import { beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const LOG_MB = 200;
let lab: Lab;
const certs = (...parts: string[]) => join(lab.dir, "api", ...parts);
const tlsEnv = (user: string, host: Host) => [
  "env",
  `DOCKER_HOST=tcp://${host.address}:2376`,
  "DOCKER_TLS_VERIFY=1",
  `DOCKER_CERT_PATH=${certs(`client-${user}`)}`,
];
const isAccepted = async (user: string, host: Host) =>
  (await lab.client.tryRun([...tlsEnv(user, host), "docker", "version"])).code === 0;

function startAgent(host: Host): Promise<void> {
  const server = certs(`server-${lab.host(1).address}`);
  const files = [
    `--tlscacert=${server}/ca.pem`,
    `--tlscert=${server}/cert.pem`,
    `--tlskey=${server}/key.pem`,
  ];
  return host.startAgent(["--api-listen=tcp://0.0.0.0:2376", ...files]);
}

async function upgrade(host: Host): Promise<void> {
  await host.killAgent("SIGTERM");
  await host.install(DEFAULT_BINARY);
  await startAgent(host);
}

function peakMb(pid: number | undefined): number {
  return Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) / 1024;
}

const obstacle = await commitObstacle(releaseCommit("0.1.0"));
describeLab(
  "with the released versions",
  { hosts: 2, isFullOnly: true, ...(obstacle ? { obstacle } : {}) },
  (made) => {
    beforeAll(async () => {
      lab = made();
      const [first, latest] = [
        await buildCommit(releaseCommit("0.1.0")),
        await buildCommit(releaseCommit("0.2.0")),
      ];
      const addresses = lab.hosts.map(({ address }) => address);
      await lab.client.run([
        first,
        "api-certs",
        certs(),
        "--host",
        ...addresses,
        "--client",
        "first",
      ]);
      await lab.client.run([latest, "api-certs", certs(), "--client", "latest"]);
      await lab.client.run([DEFAULT_BINARY, "api-certs", certs(), "--client", "new"]);
      for (const host of lab.hosts) await host.install(latest);
      await Promise.all(lab.hosts.map(startAgent));
      await formSwarm(lab, "worker");
      await upgrade(lab.host(1));
      await waitFor(
        "feature level 3",
        async () => (await lab.host(1).tryRun(["shoal", "cert", "revoked"])).code === 0,
      );
    });

    test("a large log from an old worker is complete, and waits for a reader that stalls", async () => {
      const manager = lab.host(1);
      const script = `yes $(printf %0999d 0) | head -n ${LOG_MB}000; echo end; sleep 1000`;
      const flags =
        "-d --no-resolve-image --name big_log -l com.docker.stack.namespace=big --constraint node.role==worker --stop-grace-period 1s";
      await manager.docker(
        "service",
        "create",
        ...flags.split(" "),
        "lab:latest",
        "sh",
        "-c",
        script,
      );
      await waitFor("the last line", async () =>
        (await manager.run(["shoal", "stack", "logs", "-n1", "big"])).includes("end"),
      );
      const fifo = join(lab.dir, "output");
      await lab.client.run(["mkfifo", fifo]);
      const command = [...tlsEnv("new", manager), DEFAULT_BINARY, "stack", "logs", "-f", "big"];
      const before = peakMb(manager.pid("agent"));
      const child = Bun.spawn(lab.client.enter(["sh", "-c", 'exec "$@" >"$0"', fifo, ...command]));
      try {
        const read = `exec <"$0"; sleep 20; sed '/end$/q' | wc -l`;
        expect(Number(await lab.client.run(["sh", "-c", read, fifo], { timeoutMs: 300_000 }))).toBe(
          LOG_MB * 1_000 + 1,
        );
        expect(peakMb(child.pid)).toBeLessThan(LOG_MB * 0.75);
        expect(peakMb(manager.pid("agent")) - before).toBeLessThan(LOG_MB * 0.75);
      } finally {
        child.kill("SIGKILL");
      }
    });

    test("their certificates are revoked by name and by file, on the old worker once it is upgraded", async () => {
      const [manager, worker] = [lab.host(1), lab.host(2)];
      const accepted = (host: Host) =>
        Promise.all(["first", "latest", "new"].map((user) => isAccepted(user, host)));
      for (const args of [["first"], ["--file", certs("client-latest")]]) {
        expect(await manager.tryRun(["shoal", "cert", "revoke", ...args])).toMatchObject({
          code: 1,
          stderr: expect.stringContaining("- h2: the node runs an older shoal version"),
        });
      }
      expect(await accepted(manager)).toEqual([false, false, true]);
      expect(await accepted(worker)).toEqual([true, true, true]);
      await upgrade(worker);
      await waitFor(
        "the worker to confirm",
        async () => (await manager.tryRun(["shoal", "cert", "revoked"])).stderr === "",
      );
      expect(await accepted(worker)).toEqual([false, false, true]);
    });
  },
);
