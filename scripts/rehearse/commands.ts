/** The operator's commands. shoal may refuse any but a backup, as long as no row is lost. */
import { waitFor } from "../lab/command.ts";
import { databasesOn } from "./containers.ts";
import { Violation } from "./ledger.ts";
import { restore } from "./restore.ts";
import { type Outcome, type Site, STACK, type Step, VOLUME } from "./site.ts";
import { isBackup, listSnapshots, snapshotRows, storedRows } from "./storage.ts";

const WAIT = "--stable 1 --timeout 90";

const succeeds = async (site: Site, line: string) => (await site.run(line)).isOk;
const deploy: Step = (site) => succeeds(site, `shoal deploy -y -f ${site.writeProject()} ${WAIT}`);
const stackDeploy: Step = (site) =>
  succeeds(
    site,
    `shoal stack deploy --resolve-image never -c ${site.writeProject()} ${WAIT} ${STACK}`,
  );
const anyDeploy: Step = (site) => site.pick([deploy, stackDeploy])(site);

export const backupLine = (site: Site) => `shoal volume backup ${site.service}`;
export const moveLine = (site: Site) =>
  `shoal volume move ${VOLUME} --from ${site.home.name} --node ${site.otherHost().name}`;

/** If the target has another copy, the operator deletes that as advised, and gives up its rows only with --force. */
async function move(site: Site): Promise<boolean> {
  const line = moveLine(site);
  const { isOk, output } = await site.run(line);
  const [, removal, index] = /"(shoal volume rm \S+ --node h(\d))"/.exec(output) ?? [];
  if (isOk || removal === undefined) return isOk;
  const plain = await site.run(removal);
  if (!plain.isOk) {
    if (!plain.output.includes("add --force")) return false;
    const others = site.lab.hosts.filter((it) => it !== site.home && it.index !== Number(index));
    const survivors = await storedRows(site, others);
    if (!(await succeeds(site, `${removal} --force`))) return false;
    site.ledger.destroyDisplacedBut(survivors);
  }
  return succeeds(site, line);
}

/** Starts an operation, calls `disturb` at a random moment of it, and returns its result. */
export async function interrupt(
  site: Site,
  line: string,
  disturb: (id: string) => Promise<unknown>,
): Promise<Outcome> {
  const delayMs = site.random() * 10_000;
  const started = await site.run(`${line} --detach`);
  if (!started.isOk) return started;
  await Bun.sleep(delayMs);
  await disturb(started.output);
  return site.run(`shoal operation wait ${started.output}`);
}

/** Returns any snapshot, or undefined for shoal's default. */
async function pickSnapshot(site: Site) {
  return site.pick([undefined, site.pick(await listSnapshots(site))]);
}

export const COMMANDS = {
  deploy,
  "stack-deploy": stackDeploy,
  change: (site) => {
    site.project.revision += 1;
    return anyDeploy(site);
  },
  rename: (site) => {
    site.project.name = site.project.name === "db" ? "store" : "db";
    return anyDeploy(site);
  },
  rollback: (site) => succeeds(site, `shoal stack rollback ${STACK} ${WAIT}`),
  recreate: async (site) => {
    const isRemoved = await succeeds(site, `shoal stack rm ${STACK}`);
    return (await anyDeploy(site)) && isRemoved;
  },
  backup: async (site) => {
    const atMs = Date.now();
    const { isOk, output } = await site.run(backupLine(site));
    if (!isOk) throw new Violation(`a backup failed although nothing is wrong:\n${output}`);
    const latest = (await listSnapshots(site)).findLast(isBackup);
    if (!latest) throw new Violation("a backup succeeded, but the repository has no snapshot");
    site.ledger.checkState(`snapshot ${latest.short_id}`, await snapshotRows(site, latest), atMs);
    return true;
  },
  restore: async (site) => restore(site, site.service, { snapshot: await pickSnapshot(site) }),
  "restore-elsewhere": async (site) =>
    restore(site, `${site.service} --slot 1 --node ${site.otherHost().name}`, {
      snapshot: await pickSnapshot(site),
    }),
  move,
  "delete-copy": (site) =>
    succeeds(site, `shoal volume rm ${VOLUME} --node ${site.pick(site.lab.hosts).name}`),
  cancel: async (site) => {
    let isCancelled = false;
    const cancel = async (id: string) => {
      isCancelled = await succeeds(site, `shoal operation cancel ${id}`);
    };
    const execute = (line: string) => interrupt(site, line, cancel);
    await site.pick<() => Promise<unknown>>([
      () => execute(backupLine(site)),
      () => execute(moveLine(site)),
      () => restore(site, site.service, { execute }),
    ])();
    return isCancelled;
  },
  // The operator activates the node on shoal's advice.
  drain: async (site) => {
    const { home } = site;
    if (!(await succeeds(site, `docker node update --availability drain ${home.name}`)))
      return false;
    return waitFor("the task to stop", async () => (await databasesOn(home)).length === 0);
  },
} satisfies Record<string, Step>;
