/**
 * From three servers to HTTPS in two commands: `bun scripts/journey.ts [--binary FILE]`. Needs root.
 *
 * It builds a release archive, unpacks it on a client without Docker, and runs `shoal cluster create` and `shoal
 * deploy` against three lab hosts with systemd, Docker and sshd. Pebble is the ACME server. It prints the duration of
 * each step, and always removes the lab. `--binary` packs an existing binary instead of compiling one.
 *
 * `--disaster` instead loses all hosts of a shop with a database, and recovers it on three others. `--kill command`,
 * `leader` or `target` kills that in each phase of the recovery.
 *
 * `--daily` instead does a day's chores over SSH and over TLS, powers off the first host, and does them again.
 */
import { parseArgs } from "node:util";
import { openShop, workADay } from "./journey/daily.ts";
import { prepareBackups, recover, runAndDestroy, VICTIMS } from "./journey/disaster.ts";
import {
  buildArchive,
  createArguments,
  deploy,
  HOSTNAME,
  prepareScene,
  runShoal,
  type Scene,
  verifyHttps,
  verifyOneOrder,
} from "./journey/steps.ts";
import { removeLab } from "./lab/lab.ts";
import { createSystemdLab, type SystemdLab } from "./lab/systemd-lab.ts";

const { values: flags } = parseArgs({
  options: {
    binary: { type: "string" },
    daily: { type: "boolean" },
    disaster: { type: "boolean" },
    kill: { type: "string" },
  },
});
const victim = VICTIMS.find((it) => it === flags.kill);
if (flags.kill !== undefined && !(victim && flags.disaster))
  throw new Error(
    `Cannot use --kill ${flags.kill}: give --disaster and one of ${VICTIMS.join(", ")}`,
  );
if (flags.daily && flags.disaster)
  throw new Error("Cannot use both --daily and --disaster: choose one");
const FIRST_ANSWER_MS_MAX = 10_000;
const labName = `j${process.pid.toString(36)}`;
const durations: string[] = [];

async function step<T>(title: string, run: () => Promise<T>): Promise<T> {
  console.log(`==> ${title}`);
  const startedMs = performance.now();
  const result = await run();
  durations.push(`${((performance.now() - startedMs) / 1_000).toFixed(1).padStart(6)} s  ${title}`);
  return result;
}

async function journey(lab: SystemdLab): Promise<void> {
  const archive = await step("build the release archive", () => buildArchive(lab, flags.binary));
  const scene = await step("start sshd and Pebble, and unpack the client", () =>
    prepareScene(lab, archive),
  );
  if (flags.disaster) return disaster(scene);
  if (flags.daily) return daily(scene);
  const create = createArguments(scene);
  console.log(await step(`shoal ${create.slice(0, 7).join(" ")}`, () => runShoal(scene, create)));
  console.log(await step("shoal deploy --yes", () => deploy(scene)));
  for (const host of lab.hosts)
    await step(`curl https://${HOSTNAME}/ through ${host.name}`, () => verifyHttps(scene, host));
  console.log(await runShoal(scene, ["ingress", "ls"]));
  verifyOneOrder(scene);
}

async function disaster(scene: Scene): Promise<void> {
  const [old, hosts] = [scene.lab.hosts.slice(0, 3), scene.lab.hosts.slice(3)];
  await step("start the S3 server", () => prepareBackups(scene));
  const saved = await step("run the shop, and destroy its hosts", () => runAndDestroy(scene, old));
  const title = "shoal cluster create --restore";
  console.log(await step(title, () => recover(scene, { hosts, saved, victim })));
  console.log(`All ${saved.length} orders from before the snapshots are back, with their files.`);
  verifyOneOrder(scene);
}

async function daily(scene: Scene): Promise<void> {
  const users = await step("create the cluster, and deploy the shop", () => openShop(scene));
  for (const user of users) await step(`work ${user.title}`, () => workADay(scene, user));
  await step("power off h1", () => scene.lab.host(1).shutDown());
  for (const user of users) {
    const ms = await step(`work ${user.title}, without h1`, () => workADay(scene, user));
    console.log(`The first command answered after ${(ms / 1_000).toFixed(1)} s.`);
    if (ms > FIRST_ANSWER_MS_MAX)
      throw new Error(`That is more than ${FIRST_ANSWER_MS_MAX / 1_000} s`);
  }
  console.log(await step("shoal cluster repoint", () => runShoal(scene, ["cluster", "repoint"])));
}

async function showLogs(lab: SystemdLab): Promise<void> {
  for (const host of lab.hosts) {
    const log = await host.journal("--unit=shoal", "--output=cat", "--lines=30");
    console.error(`\n--- agent log of ${host.name}\n${log}`);
  }
}

let isStopping = false;
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
  process.on(signal, () => {
    if (isStopping) return;
    isStopping = true;
    console.error(`\nStopped by ${signal}; removing the lab`);
    void removeLab(labName).finally(() => process.exit(130));
  });
}

const lab = await step("boot the hosts with Docker", () =>
  createSystemdLab({ name: labName, hosts: flags.disaster ? 6 : 3 }),
);
try {
  await journey(lab);
} catch (error) {
  if (!isStopping) await showLogs(lab);
  console.error(error);
  process.exitCode = 1;
} finally {
  await step("remove the lab", () => lab.down());
}
console.log(`\n${durations.join("\n")}`);
if (!process.exitCode && !flags.daily)
  console.log("\nThe certificate is valid through all three hosts, and exactly one was ordered.");
