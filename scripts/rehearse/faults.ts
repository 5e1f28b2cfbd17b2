/** The accidents of a rehearsal. Each affects one host, so that the managers keep their quorum. */
import { mkdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { run, waitFor } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import { deleteHeldVolume } from "../lab/volumes.ts";
import { untilServing } from "./advice.ts";
import { backupLine, interrupt, moveLine } from "./commands.ts";
import { databasesOn } from "./containers.ts";
import { Violation } from "./ledger.ts";
import { restore } from "./restore.ts";
import { type Site, type Step, VOLUME } from "./site.ts";
import { storedRows, volumesDir } from "./storage.ts";

/** Calls `during` while `host` is unusable, and then waits until the cluster is whole. */
async function without<T>(site: Site, host: Host, during: () => Promise<T>): Promise<T> {
  site.faulty = host;
  const result = await during();
  await waitFor("all nodes to be ready", async () => {
    const nodes = await host.docker("node", "ls", "--format={{.Status}} {{.ManagerStatus}}");
    return nodes.match(/Ready (Leader|Reachable)/g)?.length === site.lab.hosts.length;
  });
  site.faulty = undefined;
  return result;
}

function whileOff<T>(site: Site, host: Host, during: () => Promise<T> | T): Promise<T> {
  return without(site, host, async () => {
    site.note(`  ${host.name} loses power`);
    await host.powerOff();
    const result = await during();
    await host.powerOn();
    await host.startDockerd();
    await host.startAgent();
    return result;
  });
}

/** Makes a step that hits the database's host or another, half of the time during a backup or a move. */
function outage(hit: (site: Site, host: Host, ms: number) => Promise<unknown>): Step {
  return async (site) => {
    const [host, ms] = [site.pick([site.home, site.otherHost()]), site.random() * 15_000];
    const line = site.pick([undefined, site.pick([backupLine, moveLine])(site)]);
    let hitting: Promise<unknown> | undefined;
    const hitOnce = () => (hitting ??= hit(site, host, ms));
    if (line !== undefined) await interrupt(site, line, hitOnce);
    await hitOnce();
    return true;
  };
}

/** Boots the database's host with `other` as its volumes directory. */
async function swapDisk(site: Site, other: string): Promise<boolean> {
  const { home, lab, ledger } = site;
  const [dir, aside] = [volumesDir(site, home), join(lab.dir, "volumes-aside")];
  const undo = await whileOff(site, home, async () => {
    renameSync(dir, aside);
    renameSync(other, dir);
    return ledger.destroyAllBut(await storedRows(site, lab.hosts));
  });
  await untilServing(site, () =>
    whileOff(site, home, () => {
      rmSync(dir, { recursive: true });
      renameSync(aside, dir);
      undo();
      return true;
    }),
  );
  rmSync(aside, { recursive: true, force: true });
  return true;
}

export const FAULTS = {
  "power-loss": outage((site, host, ms) => whileOff(site, host, () => Bun.sleep(ms))),
  partition: outage((site, host, ms) =>
    without(site, host, async () => {
      site.note(`  ${host.name} is cut off`);
      await host.cutOff();
      await Bun.sleep(ms);
      await host.reconnect();
    }),
  ),
  "agent-restart": outage((site, host) =>
    without(site, host, async () => {
      site.note(`  the agent of ${host.name} is killed`);
      await host.killAgent("SIGKILL");
      await host.startAgent();
    }),
  ),
  // The host returns only after the operator has given up on it.
  "restore-all": (site) =>
    whileOff(site, site.home, async () => {
      const state = `docker node inspect --format={{.Status.State}} ${site.home.name}`;
      await waitFor("the node to be down", async () => (await site.ask(state)).output === "down");
      return restore(site, "--all", { isLost: true });
    }),
  "empty-disk": (site) => {
    const empty = join(site.lab.dir, "volumes-empty");
    mkdirSync(empty);
    return swapDisk(site, empty);
  },
  "empty-other-disk": (site) => {
    const host = site.otherHost();
    return whileOff(site, host, async () => {
      rmSync(volumesDir(site, host), { recursive: true });
      const others = site.lab.hosts.filter((it) => it !== site.home);
      site.ledger.destroyDisplacedBut(await storedRows(site, others));
      return true;
    });
  },
  "older-disk": async (site) => {
    const older = join(site.lab.dir, "volumes-older");
    // shoal notices an older disk only if the marker has advanced since, which the mount after this boot ensures.
    await whileOff(site, site.home, () => run(["cp", "-a", volumesDir(site, site.home), older]));
    await untilServing(site);
    await Bun.sleep(3_000);
    return swapDisk(site, older);
  },
  prune: async (site) => {
    const { home, lab, ledger, service } = site;
    await site.run(`docker service scale --detach ${service}=0`);
    await waitFor("the task to stop", async () => (await databasesOn(home)).length === 0);
    await deleteHeldVolume(home, VOLUME);
    ledger.destroyAllBut(await storedRows(site, lab.hosts));
    return (await site.run(`docker service scale --detach ${service}=1`)).isOk;
  },
  "missing-repository": async (site) => {
    const { repository } = site;
    renameSync(repository, `${repository}-aside`);
    // A network file system that is not mounted leaves an empty directory.
    if (site.pick([true, false])) mkdirSync(repository);
    const { isOk, output } = await site.run(backupLine(site));
    if (isOk || !output.includes("does not exist"))
      throw new Violation(`a backup did not report that its repository is missing:\n${output}`);
    rmSync(repository, { recursive: true, force: true });
    renameSync(`${repository}-aside`, repository);
    return true;
  },
} satisfies Record<string, Step>;
