/** The accidents of the profile `standby`. Each throws if it cannot happen now. */
import { powerOff } from "../faults.ts";
import { stopAgent } from "../hosts.ts";
import { chance, fail, pick, type Steps } from "../types.ts";
import type { Ledger } from "./ledger.ts";
import { type Managers, markAbsent } from "./managers.ts";
import { newPool } from "./pools.ts";
import { between, type Cluster, isAwake, type Machine, TICK_MS } from "./types.ts";

const CUTS: Machine["cuts"][] = [
  { toLeader: true, fromLeader: true, toPeers: true, fromPeers: true },
  { toLeader: true, fromLeader: true },
  { toLeader: true },
  { fromLeader: true },
  { toLeader: true, toPeers: true },
  { fromLeader: true, fromPeers: true },
];

export type Faults = ReturnType<typeof createFaults>;

export function createFaults(cluster: Cluster, ledger: Ledger, managers: Managers) {
  const { time, view } = cluster;
  const any = <T>(items: readonly T[]) => pick(cluster, items) ?? fail("nothing to choose");
  const members = () => cluster.hosts.filter(({ id }) => view.node(id));
  const isPrimary = (host: Machine) => host.containers.values().some((it) => it.isRunning);
  const isStandby = ({ pool }: Machine) => (pool?.held.size ?? 0) > 0;
  const victim = (hosts = members()) => {
    const weightOf = (it: Machine) => (isPrimary(it) ? 6 : isStandby(it) ? 3 : 1);
    const host = any(hosts.flatMap((it) => Array.from({ length: weightOf(it) }, () => it)));
    cluster.trace(`  on ${host.name}`);
    return host;
  };
  const awake = () => members().filter(({ agent }) => agent && isAwake(cluster, agent.process));
  const leader = () => cluster.term ?? fail("there is no leader");
  /** Most faults end around the time at which a lease does. */
  const durationMs = () => between(cluster, 2 * TICK_MS, any([8_000, 40_000, 60_000, 120_000]));
  let healCount = 0;
  /** A repair must not outlast `heal`, after which another fault may have begun. */
  const later = (delayMs: number, repair: () => void) => {
    const count = healCount;
    time.post(cluster.outside, delayMs, () => count === healCount && repair());
  };

  const cut = (host: Machine, cuts = any(CUTS), forMs = durationMs()) => {
    cluster.trace(`  ${host.name} is cut ${Object.keys(cuts).join()} for ${Math.round(forMs)} ms`);
    const own = { ...cuts };
    host.cuts = own;
    later(forMs, () => host.cuts === own && (host.cuts = {}));
  };
  const turnOff = (host: Machine) => {
    powerOff(cluster, host);
    host.boot = undefined;
  };
  const reboot = (host: Machine, forMs = durationMs()) => {
    turnOff(host);
    later(forMs, () => (host.isOn = view.node(host.id) !== undefined));
  };
  const freeze = ({ agent }: Machine, forMs = durationMs()) => {
    if (agent) agent.process.pausedUntilMs = time.world.nowMs + forMs;
  };
  const changeLeader = (afterMs: number, noticedAfterMs = any([0, 0, 3_000, 8_000])) => {
    managers.depose(noticedAfterMs);
    const offsetMs = chance(cluster, 0.15) ? between(cluster, -120_000, 120_000) : 0;
    later(afterMs, () => managers.elect(offsetMs));
  };
  const mount = (host: Machine) => {
    const { pool } = host;
    if (!pool?.hidden) return;
    turnOff(host);
    for (const [name, disk] of pool.hidden) host.volumes.set(name, disk);
    pool.hidden = undefined;
  };
  const unmount = (host: Machine) => {
    const pool = host.pool ?? fail("it has no pool");
    reboot(host, between(cluster, 1_000, 10_000));
    pool.hidden = new Map([...host.volumes].filter(([, { group }]) => group));
    for (const [name, { group }] of pool.hidden)
      host.volumes.set(name, { content: undefined, group, isDangling: true });
    return pool;
  };
  const replacePool = (host: Machine) => {
    const { hidden, held } = unmount(host);
    for (const [name, { content, group }] of hidden ?? []) {
      ledger.lost(content, host);
      host.volumes.set(name, { content: undefined, group });
    }
    for (const content of [...held.values()].flatMap(ledger.partsOf)) ledger.lost(content, host);
    host.pool = newPool();
  };
  const withPool = () => members().filter(({ pool }) => pool && !pool.hidden);

  /** The faults that wait for a moment at which they matter most. */
  const traps = { step: 0, grant: 0 };
  cluster.at = (moment, host) => {
    if (traps[moment] === 0 || (traps[moment] -= 1) > 0) return 0;
    cluster.count(`fault at a ${moment}`);
    cluster.trace(`fault at a ${moment} of ${host?.name}`);
    if (moment === "grant" && host) {
      // Safety must not depend on how long the leader takes to mark a node down.
      const forMs = between(cluster, 40_000, 100_000);
      if (chance(cluster, 0.75)) cut(host, { toLeader: true, toPeers: true }, forMs);
      else {
        host.isBlocked = true;
        later(forMs, () => (host.isBlocked = false));
      }
      if (cluster.term) markAbsent(cluster, host, Number.POSITIVE_INFINITY);
      return any([0, 3_400]);
    }
    const target = host ?? victim();
    any([
      () => changeLeader(between(cluster, 0, 2_000)),
      () => changeLeader(between(cluster, 0, 2_000)),
      () => cut(target),
      () => freeze(target),
      () => reboot(target),
      () => (members().forEach((it) => (it.cuts = {})), undefined),
    ])();
    return 0;
  };

  const faults: Steps = {
    "power-loss": [3, () => reboot(victim())],
    "host-dies": [2, () => turnOff(victim())],
    "agent-killed": [3, () => stopAgent(cluster, victim(), durationMs())],
    "agent-frozen": [3, () => freeze(victim(awake()))],
    partition: [6, () => cut(victim())],
    "partition-of-two": [
      5,
      () => {
        // The standby's node then keeps the task running, until it reaches the leader again.
        const forMs = between(cluster, 15_000, 90_000);
        cut(any(members().filter(isStandby)), any(CUTS.slice(1, 4)), forMs);
        for (const host of members().filter(isPrimary))
          cut(host, any(CUTS.slice(1, 4)), forMs + durationMs());
      },
    ],
    crash: [
      1,
      () => {
        for (const container of victim().containers.values()) container.endsAtMs = cluster.nowMs();
      },
    ],
    "leader-change": [3, () => changeLeader(between(cluster, 0, 3_000))],
    "leader-paused": [
      3,
      () => {
        leader().process.pausedUntilMs = time.world.nowMs + durationMs();
        if (chance(cluster, 0.6)) changeLeader(2_000, 2_000);
      },
    ],
    "managers-lost": [2, () => changeLeader(durationMs())],
    "clock-jump": [
      3,
      () => {
        const host = chance(cluster, 0.5) ? victim() : undefined;
        const { clock } = host ?? leader().process;
        const jumpMs = any([-1, 1]) * any([20_000, 120_000, 3_600_000]);
        cluster.trace(`  by ${jumpMs} ms`);
        clock.offsetMs += jumpMs;
        // One of the two jumps goes back.
        if (host) host.setBackMs += Math.abs(jumpMs);
        time.post(cluster.outside, durationMs(), () => (clock.offsetMs -= jumpMs));
      },
    ],
    "pool-missing": [
      1,
      () => {
        const host = victim(withPool());
        unmount(host);
        later(10_000 + durationMs(), () => (mount(host), reboot(host, 2_000)));
      },
    ],
    "pool-replaced": [1, () => replacePool(victim(withPool()))],
    "pool-full": [
      1,
      () => {
        const pool = victim(withPool()).pool ?? fail("it has no pool");
        pool.isFull = true;
        later(durationMs(), () => (pool.isFull = false));
      },
    ],
    "fault-at-a-step": [6, () => void (traps.step = Math.ceil(between(cluster, 0, 25)))],
    "fault-at-a-grant": [3, () => void (traps.grant = 1)],
  };

  return {
    faults,
    replacePool,
    /** Takes the host of a running task away for longer than any lease. */
    isolate(host = any(members().filter(isPrimary))): void {
      const forMs = between(cluster, 70_000, 130_000);
      any([
        () => cut(host, any(CUTS), forMs),
        () => cut(host, any(CUTS), forMs),
        () => freeze(host, forMs),
        () => (cut(host, any(CUTS), forMs), reboot(host, between(cluster, 1_000, 60_000))),
        () => (traps.grant = 1),
      ])();
    },
    turnOff,
    reboot,
    /** Ends all faults, but leaves the host `dead` off. */
    heal(dead?: Machine): void {
      healCount += 1;
      Object.assign(traps, { step: 0, grant: 0 });
      managers.elect();
      for (const host of members()) {
        mount(host);
        if (!host.isOn) host.boot = undefined;
        Object.assign(host, { isOn: host !== dead, cuts: {}, isBlocked: false });
        if (!host.reporter) host.agentAtMs = cluster.nowMs();
        if (host.pool) host.pool.isFull = false;
      }
    },
  };
}
