/**
 * Recovers a site with 2 GB of data on new hosts, and compares the time that this adds to `shoal cluster create` with
 * that of plain `restic restore` and `docker load`. agent/manual/benchmarks.md describes the method.
 */
import { join } from "node:path";
import { RESTIC_IMAGE } from "../../test/lab/support/backup/restic.ts";
import { S3_CREDENTIALS } from "../../test/lab/support/backup/s3.ts";
import {
  backUp,
  backupLabels,
  deployProject,
  prepareBackups,
  recoveryArguments,
} from "../journey/disaster.ts";
import { buildArchive, prepareScene, runShoal } from "../journey/steps.ts";
import { LONG_HANG_MS } from "../lab/command.ts";
import { IMAGE } from "../lab/image.ts";
import type { SystemdHost } from "../lab/systemd-host.ts";
import { createSystemdLab } from "../lab/systemd-lab.ts";
import { checkoutBinary } from "./checkout.ts";
import { parseFlags, UsageError } from "./flags.ts";
import { progress, rateRow, type Report } from "./rows.ts";
import { inWorkDir } from "./workplace.ts";

const SLOW = { timeoutMs: LONG_HANG_MS };
const FILE_MIB = 16;
const LAYER_MIB = 100;

async function timed(title: string, work: () => Promise<unknown>): Promise<number> {
  progress(title);
  Bun.spawnSync(["sync"]);
  const startedMs = performance.now();
  await work();
  return performance.now() - startedMs;
}

/** Returns the agent's peak resident memory. */
async function peakMiB(host: SystemdHost): Promise<number> {
  const status = await host.run([
    "sh",
    "-c",
    "cat /proc/$(systemctl show -P MainPID shoal)/status",
  ]);
  return Number(/VmHWM:\s+(\d+)/.exec(status)?.[1]) / 1_024;
}

export async function measureRecover(flags: readonly string[], report: Report): Promise<void> {
  const { quick, rounds } = parseFlags(flags, {});
  if (rounds !== undefined)
    throw new UsageError("Cannot use --rounds: this benchmark measures once, so repeat it");
  const mib = quick ? 256 : 2_048;
  const binary = await checkoutBinary();
  await inWorkDir(async (_dir, onEnd) => {
    const lab = await createSystemdLab({ hosts: 6, binary });
    onEnd(() => lab.down());
    const [old, fresh] = [lab.hosts.slice(0, 3), lab.hosts.slice(3)];
    const scene = await prepareScene(lab, await buildArchive(lab, binary));
    await prepareBackups(scene);
    const create = ["cluster", "create", ...old.map(({ name }) => `root@${name}`)];
    const createMs = await timed("creating a cluster", () => runShoal(scene, create));
    const idleMiB = Math.max(...(await Promise.all(old.map(peakMiB))));

    const fill = `for i in $$(seq ${mib / FILE_MIB}); do [ -e /data/$$i ] || head -c ${FILE_MIB << 20} /dev/urandom > /data/$$i; done`;
    const web = {
      build: ".",
      init: true,
      command: ["sh", "-ec", `${fill}; exec httpd -f -h /data`],
      ports: ["8080:80"],
      volumes: ["data:/data"],
      deploy: {
        labels: { ...backupLabels, "shoal.listen": "10m" },
        placement: { constraints: ["node.labels.disk==ssd"] },
      },
    };
    const Dockerfile = `FROM ${IMAGE}\nRUN head -c ${LAYER_MIB << 20} /dev/urandom > /layer\n`;
    progress("deploying and saving the site");
    const source = lab.host(2);
    await source.docker("node", "update", "--label-add", "disk=ssd", source.name);
    await deployProject(scene, { services: { web }, volumes: { data: {} } }, { Dockerfile });
    await backUp(scene, ["shop_web"]);
    const image = await source.run([
      "docker",
      "ps",
      "--filter",
      "name=shop_web",
      "--format",
      "{{.Image}}",
    ]);
    const tar = join(lab.dir, "image.tar");
    await Bun.spawn(source.enter(["docker", "save", image]), { stdout: Bun.file(tar) }).exited;
    await Promise.all(old.map((host) => host.shutDown()));

    // The peer uses a host that the site will not run on, and cleans up.
    const peer = lab.host(6);
    const env = {
      ...S3_CREDENTIALS,
      RESTIC_PASSWORD: "password of the volumes",
      RESTIC_REPOSITORY: backupLabels["shoal.backup.repository"],
    };
    const peerMs = await timed("restoring with restic and docker load", async () => {
      const options = Object.entries(env).map((it) => `--env=${it.join("=")}`);
      const restore = [RESTIC_IMAGE, "restore", "latest", "--target=/restore"];
      await peer.run(
        ["docker", "run", "--rm", "-v", "peer:/restore", ...options, ...restore],
        SLOW,
      );
      await peer.run(["docker", "load"], { ...SLOW, stdin: Bun.file(tar) });
      await peer.run(["sync", "-f", "/var/lib/docker"], SLOW);
    });
    await peer.run(["sh", "-ec", `docker volume rm peer; docker rmi ${image}`], SLOW);

    const recoverMs = await timed("recovering", async () => {
      progress(await runShoal(scene, recoveryArguments(fresh)));
      await lab.client.curl(`http://${lab.host(4).address}:8080/${mib / FILE_MIB}`, "-fI");
    });
    const growthMiB = Math.max(...(await Promise.all(fresh.map(peakMiB)))) - idleMiB;
    report(rateRow("plain cluster create", "ms", createMs));
    report(
      rateRow(`${mib} MiB: recovery, less cluster create`, "ms", recoverMs - createMs, peerMs),
    );
    report(rateRow("largest agent memory growth", "MiB", growthMiB));
  });
}
