/** The accidents. Each throws if it cannot happen now. */
import { closeSession, deleteDisk, isMounted, stopAgent } from "./hosts.ts";
import type { Leader } from "./leader.ts";
import type { Ledger } from "./ledger.ts";
import {
  chance,
  type Disk,
  fail,
  type Host,
  isDirectory,
  pick,
  type Sim,
  type Steps,
} from "./types.ts";

const copyOf = (volumes: Map<string, Disk>) =>
  new Map(
    [...volumes].map(([name, { content, marker, marks, isPartial = false }]) => [
      name,
      {
        content,
        isPartial,
        isRolledBack: true,
        ...(marker && { marker }),
        ...(marks && { marks }),
      },
    ]),
  );

export function powerOff(sim: Sim, host: Host): void {
  host.isOn = false;
  stopAgent(sim, host, 0);
  for (const container of host.containers.values()) container.isRunning = false;
}

export function createFaults(sim: Sim, ledger: Ledger, leader: Leader) {
  const any = <T>(items: readonly T[]) => pick(sim, items) ?? fail("nothing to choose");
  const members = () => sim.hosts.filter(({ id }) => sim.view.node(id));
  /** Accidents matter where the data is. */
  const victim = () => {
    const host = any(members().flatMap((it) => (it.volumes.size > 0 ? [it, it, it] : [it])));
    sim.trace(`  on ${host.name}`);
    return host;
  };
  const later = (msMax: number, run: () => void) => void setTimeout(run, sim.random.next() * msMax);
  const cutOff = (host: Host) => {
    host.isCutOff = true;
    later(30_000, () => (host.isCutOff = false));
  };
  const reboot = (host: Host, change = () => {}) => {
    powerOff(sim, host);
    change();
    later(20_000, () => (host.isOn = sim.view.node(host.id) !== undefined));
  };
  const lastDisks = new Map<string, Disk>();
  const replaceDisk = (host: Host, volumes: Map<string, Disk>, sinceMs?: number) => {
    for (const [name, disk] of host.volumes)
      if (volumes.get(name)?.content !== disk.content)
        ledger.lost(host, name, disk, volumes.has(name) ? sinceMs : undefined);
    // An image may also bring back a volume that an earlier fault has taken away, and be only seconds behind that.
    for (const name of sinceMs === undefined ? [] : volumes.keys()) {
      const disk = host.volumes.has(name) ? undefined : lastDisks.get(`${host.name}/${name}`);
      if (disk && disk.content !== volumes.get(name)?.content)
        ledger.lost(host, name, disk, sinceMs);
    }
    for (const [name, disk] of host.volumes) lastDisks.set(`${host.name}/${name}`, disk);
    host.volumes = volumes;
  };
  const unmount = (host: Host) => {
    if (host.unmounted) fail("its disk is missing already");
    reboot(host, () => {
      host.unmounted = host.volumes;
      replaceDisk(host, new Map());
    });
  };
  const remount = (host: Host) =>
    reboot(host, () => {
      for (const [name, disk] of host.unmounted ?? [])
        if (host.volumes.has(name)) disk.isRolledBack = true;
      replaceDisk(host, host.unmounted ?? new Map());
      for (const disk of host.volumes.values()) ledger.returned(disk);
      host.unmounted = undefined;
    });
  const trouble = (kind: Sim["repository"]["trouble"]) => () => {
    sim.repository.trouble = kind;
    later(30_000, () => (sim.repository.trouble = undefined));
  };

  const faults: Steps = {
    "power-loss": [4, () => reboot(victim())],
    "host-dies": [1, () => powerOff(sim, victim())],
    partition: [4, () => cutOff(victim())],
    "agent-restart": [3, () => stopAgent(sim, victim(), sim.random.next() * 4_000)],
    "leader-change": [
      3,
      () => {
        for (const host of sim.hosts) closeSession(sim, host);
        return leader.elect();
      },
    ],
    "empty-disk": [
      2,
      () => {
        const host = victim();
        unmount(host);
        if (chance(sim, 0.5)) cutOff(host);
      },
    ],
    "disk-returns": [2, () => remount(any(members().filter(({ unmounted }) => unmounted)))],
    "disk-image": [
      4,
      () => {
        const host = victim();
        host.image = { atMs: sim.nowMs(), volumes: copyOf(host.volumes) };
      },
    ],
    "older-disk": [
      2,
      () => {
        const host = any(members().filter(({ image, unmounted }) => image && !unmounted));
        const { atMs, volumes } = host.image ?? fail("no image");
        reboot(host, () => replaceDisk(host, copyOf(volumes), atMs));
        if (chance(sim, 0.5)) cutOff(host);
      },
    ],
    // By chance alone, a slot rarely stays in place for long enough after an image.
    "rolled-back": [
      1,
      async () => {
        const host = victim();
        const [atMs, volumes] = [sim.nowMs(), copyOf(host.volumes)];
        await Bun.sleep(100_000);
        if (host.unmounted) return;
        reboot(host, () => replaceDisk(host, volumes, atMs));
        if (chance(sim, 0.5)) cutOff(host);
      },
    ],
    prune: [
      2,
      () => {
        const host = victim();
        const [name, disk] = any(
          [...host.volumes].filter(([it]) => host.isOn && !isDirectory(it) && !isMounted(host, it)),
        );
        // Deleting a volume that no service mounts is the user's way to start afresh.
        const isWanted = sim.view
          .services()
          .some(
            ({ spec, createdAtMs }) =>
              sim.nowMs() - createdAtMs > 60_000 &&
              JSON.stringify(spec.TaskTemplate).includes(
                `"${name.replace(/-\d+$/, "-{{.Task.Slot}}")}"`,
              ),
          );
        if (isWanted) ledger.lost(host, name, disk);
        else ledger.givenUp(host, name, disk);
        ledger.pruned(host, name);
        deleteDisk(host, name);
      },
    ],
    "repository-missing": [1, trouble("missing")],
    "repository-full": [1, trouble("full")],
    "repository-slow": [1, trouble("slow")],
  };
  const end = () => {
    sim.repository.trouble = undefined;
    for (const host of members()) Object.assign(host, { isOn: true, isCutOff: false });
  };
  /** A host returns just when the tasks that have replaced its own are restarting. */
  const returnDuringCrash = async () => {
    const host = any(members().filter((it) => it.containers.values().some((c) => c.isRunning)));
    host.isCutOff = true;
    await Bun.sleep(15_000);
    for (const other of members().filter((it) => it !== host))
      for (const container of other.containers.values()) container.endsAtMs ??= sim.nowMs();
    await Bun.sleep(sim.random.next() * 2_000);
    host.isCutOff = false;
  };
  /** The alert about a missing disk offers a restore, and someone else brings the disk back meanwhile. */
  const returnDuringRestore = async (backUp: () => unknown, restore: () => unknown) => {
    const host = any(members().filter((it) => it.containers.values().some((c) => c.isRunning)));
    await backUp();
    await Bun.sleep(20_000);
    unmount(host);
    await Bun.sleep(40_000);
    await restore();
    const isPrepared = () =>
      sim.view
        .operations()
        .some(({ details }) => details.kind === "restore" && details.pending[0]?.isPrepared);
    for (let tries = 0; tries < 100 && !isPrepared(); tries += 1) await Bun.sleep(100);
    if (sim.view.node(host.id)) remount(host);
  };
  return { faults, returnDuringCrash, returnDuringRestore, end };
}
