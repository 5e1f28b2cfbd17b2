/** Probes the tunnels that this node needs, and reports those that carry no traffic. See DESIGN.md. */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { HEARTBEAT_MISSED_MAX, HEARTBEAT_PERIOD_MS_MAX } from "../../core/objects/cluster.ts";
import { BROKEN_TUNNELS_MAX, type BrokenTunnel } from "../../core/objects/node.ts";
import { crash } from "../../core/threads/crash.ts";
import type { AssignmentsChange, MeshTable } from "../endpoints/table.ts";
import { tryPing } from "../sockets/try-ping.ts";
import type { tryTcp } from "../sockets/try-tcp.ts";
import { sharedByKey, within } from "../wait.ts";
import type { RunCommand } from "./backends/backend.ts";
import { deletedBridgesOf } from "./kernel/links.ts";
import { type Interface, parseInterfaces } from "./kernel/observe.ts";
import { BRIDGE_PREFIX, NEIGHBOUR_PORT } from "./plan/names.ts";
import { type NeededTunnel, neededTunnels, tunnelKey } from "./plan/needed-tunnels.ts";
import type { MeshRoute } from "./plan/plan.ts";
import type { MeshOutput, TunnelCheck } from "./protocol.ts";

const ROUND_MS = 5_000;
/** Gives the kernels of both nodes time to apply a change. */
const CHANGE_DELAY_MS = 500;
const PERIOD_MS = 30_000;
const METERED_PERIOD_MS = 15 * 60_000;
/** A broken tunnel is checked this many times as often. */
const BROKEN_SPEEDUP = 6;
const CHECKS_AT_ONCE_MAX = 16;
const PROBES_PER_CHECK = 10;
const CHECK_MS_MIN = 15_000;
/** Ends within a deployment's stability period. */
const URGENT_CHECK_MS = 2_500;
/**
 * A broken tunnel stays reported this long without being needed, for example between two tasks of a slot. No check
 * can correct it meanwhile, so it ends before it would raise an alert.
 */
const UNNEEDED_MS = 45_000;
const PING_MS = 1_000;
/** A peer that drops all pings delays each deployment by this time. */
const SMALL_PING = { bytes: 84, waitMs: 500 };

export type TunnelWatchDeps = {
  table: MeshTable;
  dir: string;
  probe?: typeof tryTcp | undefined;
  run: RunCommand;
  /** Returns undefined while the kernel or the table may be outdated. */
  routes(): readonly MeshRoute[] | undefined;
  notify(output: MeshOutput): void;
};

/** A user may have lowered the MTU of the networks to suit the path, so the tunnel's own says too little. */
function smallestMtu(interfaces: readonly Interface[]): number | undefined {
  const own = interfaces.filter(
    ({ name, mtu }) => name.startsWith(BRIDGE_PREFIX) && mtu > SMALL_PING.bytes,
  );
  return own.length > 0 ? Math.min(...own.map(({ mtu }) => mtu)) : undefined;
}

/** A packet that is refused as too big is not lost, because its sender learns the path's MTU. */
async function losesLargePackets(run: RunCommand, address: string, mtu: number): Promise<boolean> {
  const small = await within(tryPing(run, address, SMALL_PING.bytes, PING_MS), SMALL_PING.waitMs);
  const isLost = async () => (await tryPing(run, address, mtu, PING_MS)) === "silent";
  // A firewall that limits the rate of pings drops the one that follows the small one at once, but not a later one.
  return small === "answered" && (await isLost()) && (await isLost());
}

/** Starts the periodic probes, beginning with the broken tunnels that the previous agent has saved. */
export async function startTunnelWatch(deps: TunnelWatchDeps) {
  const { table, probe } = deps;
  // The saved list keeps a restart of the agent from ending the alert.
  const path = join(deps.dir, "broken-tunnels.json");
  const saved = (await Bun.file(path)
    .json()
    .catch(() => [])) as BrokenTunnel[];
  const broken = new Map(saved.map((id) => [tunnelKey(id), { id, neededAtMs: performance.now() }]));
  /** The latest check of each tunnel. */
  const checks = new Map<string, { dueAtMs: number; isUrgent: boolean }>();
  /** The nodes with new or changed tasks, which may be part of a deployment. */
  const changedIds = new Set<string | undefined>();
  let needed: Map<string, NeededTunnel> | undefined;
  let saving: Promise<unknown> = Promise.resolve();
  let soon: Timer | undefined;
  let checkCount = 0;
  let isStopped = false;

  const report = () => {
    const tunnels = [...broken.values()].map(({ id }) => id);
    deps.notify({ type: "broken-tunnels", tunnels });
    saving = saving.then(() => Bun.write(path, JSON.stringify(tunnels))).catch(() => undefined);
  };
  // Without its route, a probe would leave by another way, and anything might refuse it.
  const isRouted = (address: string | undefined) => {
    const wanted = `${address}/32`;
    return deps.routes()?.some(({ destination, via }) => via && destination === wanted) === true;
  };

  /**
   * Sends probes until one is answered. Only the task can answer if the peer's own firewall drops them. Returns
   * undefined if the tunnel has gone meanwhile.
   */
  const responds = async ({ address, taskAddress }: NeededTunnel, durationMs: number) => {
    const answer = Promise.withResolvers<true>();
    const stepMs = durationMs / (PROBES_PER_CHECK + 2);
    for (let index = 0; index < PROBES_PER_CHECK; index++) {
      if (isStopped || !isRouted(address)) return undefined;
      const target = (index % 3 === 2 && isRouted(taskAddress) && taskAddress) || address;
      void probe?.(target, NEIGHBOUR_PORT, durationMs - index * stepMs).then(({ type }) => {
        if (type !== "silent" && isRouted(target)) answer.resolve(true);
      });
      if (await within(answer.promise, stepMs)) return true;
    }
    return (await within(answer.promise, 2 * stepMs)) === true;
  };

  const check = async (key: string, tunnel: NeededTunnel, isUrgent: boolean) => {
    const own = { dueAtMs: Infinity, isUrgent };
    checks.set(key, own);
    // A long check outlasts the time in which the leader marks a dead peer down.
    const beatMs = tunnel.isMetered ? HEARTBEAT_PERIOD_MS_MAX : table.settings?.heartbeatPeriodMs;
    const longMs = Math.max(CHECK_MS_MIN, (beatMs ?? 0) * (HEARTBEAT_MISSED_MAX + 1));
    checkCount += 1;
    const isUp = await responds(tunnel, isUrgent ? URGENT_CHECK_MS : longMs);
    checkCount -= 1;
    const periodMs = tunnel.isMetered ? METERED_PERIOD_MS : PERIOD_MS;
    own.dueAtMs = performance.now() + (isUp ? periodMs : periodMs / BROKEN_SPEEDUP);
    own.isUrgent = false;
    const { id } = tunnel;
    if (isStopped || isUp !== broken.has(key)) return;
    if (isUp) broken.delete(key);
    else if (checks.get(key) === own && mayJudge(tunnel) && broken.size < BROKEN_TUNNELS_MAX)
      broken.set(key, { id, neededAtMs: performance.now() });
    else return;
    report();
  };
  const mayJudge = ({ id, address }: NeededTunnel) => {
    const peer = table.peers.get(`peer/${id.nodeId}`);
    return peer !== undefined && !peer.isDown && isRouted(address);
  };

  // Any client may ask for a check, and each costs processes.
  const shareLinks = sharedByKey<Interface[]>();
  const shareCheck = sharedByKey<TunnelCheck["broken"]>();
  /** Leaves the reported list alone: the caller repeats the check to confirm a result. */
  const checkNow = async (peerIds: readonly string[]): Promise<TunnelCheck> => {
    const asked = [...(needed ??= neededTunnels(table)).values()].filter(
      (it) => probe && peerIds.includes(it.id.nodeId) && mayJudge(it),
    );
    const links = await shareLinks("", async () => {
      const { code, stdout } = await deps.run(["ip", "-j", "-d", "addr", "show"]);
      return code === 0 ? parseInterfaces(stdout) : [];
    });
    const [mtu, deletedBridges] = [smallestMtu(links), deletedBridgesOf(links)];
    const examine = async (tunnel: NeededTunnel): Promise<TunnelCheck["broken"]> => {
      const isUp = await responds(tunnel, URGENT_CHECK_MS);
      if (isUp === false) return [tunnel.id];
      const isNarrow = isUp && mtu && (await losesLargePackets(deps.run, tunnel.address, mtu));
      return isNarrow ? [{ ...tunnel.id, lostBytes: mtu }] : [];
    };
    const results = asked.map((it) => shareCheck(tunnelKey(it.id), () => examine(it)));
    return {
      ...(mtu && { mtu }),
      ...(deletedBridges.length > 0 && { deletedBridges }),
      broken: (await Promise.all(results)).flat(),
    };
  };

  const round = () => {
    if (!deps.routes()) return;
    const tunnels = (needed ??= neededTunnels(table));
    const nowMs = performance.now();
    for (const key of checks.keys()) if (!tunnels.has(key)) checks.delete(key);
    const { size } = broken;
    for (const [key, entry] of broken) {
      if (tunnels.has(key)) entry.neededAtMs = nowMs;
      else if (nowMs - entry.neededAtMs > UNNEEDED_MS) broken.delete(key);
    }
    if (broken.size < size) report();
    const isAll = changedIds.has(table.settings?.nodeId);
    const due = [...tunnels].flatMap(([key, tunnel]) => {
      const last = checks.get(key);
      const isChanged = isAll || changedIds.has(tunnel.id.nodeId);
      const isUrgent = isChanged && !tunnel.isMetered && !broken.has(key) && !last?.isUrgent;
      const dueAtMs = isUrgent ? -1 : (last?.dueAtMs ?? 0);
      return dueAtMs <= nowMs && !tunnel.peer.isDown ? { key, tunnel, isUrgent, dueAtMs } : [];
    });
    changedIds.clear();
    due.sort((a, b) => a.dueAtMs - b.dueAtMs);
    for (const { key, tunnel, isUrgent } of due)
      if (checkCount < CHECKS_AT_ONCE_MAX && mayJudge(tunnel))
        check(key, tunnel, isUrgent).catch(crash);
  };

  if (saved.length > 0) report();
  const timer = probe && setInterval(round, ROUND_MS).unref();
  const stop = () => {
    isStopped = true;
    clearInterval(timer);
    clearTimeout(soon);
  };
  return {
    /** Call after the table has changed. */
    changed: ({ isComplete, put }: AssignmentsChange) => {
      needed = undefined;
      if (!probe || isStopped) return;
      for (const { kind, body } of isComplete ? [] : put) {
        if (kind === "endpoint") changedIds.add(body.nodeId);
        else if (kind === "service") changedIds.add(table.settings?.nodeId);
      }
      soon ??= setTimeout(() => {
        soon = undefined;
        round();
      }, CHANGE_DELAY_MS).unref();
    },
    checkNow,
    stop,
    wipe: async () => {
      stop();
      await saving;
      await rm(path, { force: true });
    },
  };
}
