/** The checkers of the profile `standby`. They follow containers and tokens, and read a lease only to excuse less. */
import type { Task } from "../../../../core/objects/task.ts";
import { volumesOf } from "../../../../core/volumes/task-volumes.ts";
import { contains, type DataLedger, lineKey, REPORT_MS } from "../ledger.ts";
import { type Container, type Host, ROLE_LABEL, type SavedSnapshot, type Token } from "../types.ts";
import type { Cluster, Machine, Pool } from "./types.ts";

/** Marks the services whose replicas must never run twice. */
export const EXCLUSIVE_LABEL = "exclusive";
/** A slot that has gone on for this long after a user's decision has used it up. */
const DECISION_MS = 30_000;

/** What one slot has written to one volume name. */
type Line = {
  slot: string;
  name: string;
  tip: Token;
  writer: Container;
  host: Machine;
  /** True once its host has had the time to report the volume. */
  isReported: boolean;
  /** A failover may have lost the writes from this time on. */
  losesFromMs?: number | undefined;
};
type Held = NonNullable<ReturnType<Pool["held"]["get"]>>;

export const slotKey = ({ serviceLabels, slot }: Task) => `${serviceLabels[ROLE_LABEL]}.${slot}`;

export type Ledger = ReturnType<typeof createLedger>;

export function createLedger(cluster: Cluster) {
  const lines = new Map<string, Line>();
  const writtenAtMs = new Map<Token, number>();
  /** Each slot's task that started last. A restart on the same node keeps a task's place in that order. */
  const primaries = new Map<string, { host: Machine; task: Task }>();
  const started = new Set<string>();
  /** The tasks that the manual allows to run beside a successor, for good or until they hold a lease. */
  const excused = new Map<string, "moved" | "unfenced">();
  /** When a user last chose the data of each name, and the lines that have gone on since. */
  const decisions = new Map<string, { atMs: number; used: Set<string> }>();
  const promotions = new Map<string, { takenAtMs: number; ageMs: number; setBackMs: number }>();
  const checked = new WeakSet<Container>();
  let ghosts: { token: Token; host: Host | undefined; atMs: number }[] = [];

  /** The other directories of a snapshot belong to no volume of the copy. */
  const partsOf = ({ manifest, snapshots }: Held) =>
    (manifest?.volumes ?? []).map(({ name }) => snapshots.get(manifest?.snapshot ?? "")?.get(name));
  const isOnDisk = (token: Token) =>
    cluster.hosts.some(({ volumes, pool }) =>
      [
        ...[...volumes.values(), ...(pool?.hidden?.values() ?? [])].map(({ content }) => content),
        ...[...(pool?.held.values() ?? [])].flatMap(partsOf),
      ].some((content) => contains(content, token)),
    );
  const isSaved = (token: Token, snapshots: readonly SavedSnapshot[]) =>
    snapshots.some((it) => !it.isPartial && it.contents.values().some((c) => contains(c, token)));
  const connectedMs = ({ session }: Host, sinceMs: number) =>
    session.isOpen ? cluster.nowMs() - Math.max(sinceMs, session.sinceMs) : 0;
  /** shoal may rely on what a fault has destroyed until the host could have said so. */
  const isGhost = (token: Token) => {
    ghosts = ghosts.filter(({ host, atMs }) => !host || connectedMs(host, atMs) < REPORT_MS);
    return ghosts.some((it) => contains(it.token, token));
  };
  const excuse = (reason: "moved" | "unfenced", isMatch: (task: Task) => boolean) => {
    const known = cluster.hosts.flatMap(({ tasks, containers }) => [
      ...tasks.values(),
      ...containers.values().map(({ task }) => task),
    ]);
    for (const task of [...known, ...cluster.view.tasks().filter(({ nodeId }) => nodeId)])
      if (isMatch(task) && !excused.has(task.id)) excused.set(task.id, reason);
  };
  const decide = (name: string) => {
    decisions.set(name, { atMs: cluster.nowMs(), used: new Set() });
    excuse("moved", (task) => {
      const names = volumesOf(task).map((it) => it.name);
      return names.length > 0 ? names.includes(name) : !task.lease;
    });
  };
  const isDecided = (key: string, name: string) => decisions.get(name)?.used.has(key) === false;

  const checkData = (host: Machine, { task, names }: Container) => {
    const who = `${task.serviceName}.${task.slot} on ${host.name}`;
    let [lastKeptMs, firstLostMs] = [0, Number.POSITIVE_INFINITY];
    for (const name of names) {
      const key = lineKey(task, name);
      const [line, disk] = [lines.get(key), host.volumes.get(name)];
      if (!line || isDecided(key, name)) continue;
      if (disk?.isPartial) cluster.violation("partial-data", `${who} runs on a partial ${name}`);
      let [kept, lost]: (Token | undefined)[] = [line.tip];
      let found = disk?.content;
      while (kept && kept !== found)
        if ((found?.depth ?? 0) > kept.depth) found = found?.parent;
        else [lost, kept] = [kept, kept.parent];
      const lostAtMs = (lost && writtenAtMs.get(lost)) ?? Number.POSITIVE_INFINITY;
      if (lostAtMs < (line.losesFromMs ?? Infinity) && line.isReported)
        cluster.violation("lost-write", `${who} starts without token ${lost?.id} of ${name}`);
      if (line.losesFromMs === undefined || !line.isReported) continue;
      lastKeptMs = Math.max(lastKeptMs, (kept && writtenAtMs.get(kept)) ?? 0);
      firstLostMs = Math.min(firstLostMs, lostAtMs);
    }
    if (firstLostMs < lastKeptMs)
      cluster.violation("torn-copy", `the volumes of ${who} are from different instants`);
  };

  const shared: DataLedger = {
    destroyed(content, how) {
      if (!content || isOnDisk(content) || isGhost(content)) return;
      if (isSaved(content, cluster.repository.snapshots)) return;
      cluster.violation("last-copy", `${how} has destroyed the last copy of token ${content.id}`);
    },
    expired({ id, contents }) {
      for (const [name, content] of contents)
        if (content && !isSaved(content, cluster.repository.snapshots) && !isGhost(content))
          cluster.violation("retention", `no snapshot replaces ${id.slice(0, 8)} of ${name}`);
    },
    givenUp(_host, name, { content }) {
      if (content) ghosts.push({ token: content, host: undefined, atMs: 0 });
      decide(name);
    },
    decided: (_host, name) => decide(name),
    // The other profiles check these.
    isForgotten: () => false,
    laterHost: () => undefined,
    steadyLines: () => [],
    moved: () => {},
    saved: () => {},
    dropped: () => {},
    stackRemoved: () => {},
  };

  return {
    ...shared,
    partsOf,
    excuse,
    primaries,
    /** Nothing ties the successor to a node whose volumes are unknown. */
    serviceRemoved(serviceId: string): void {
      const isKnown = (task: Task, name: string) => {
        const line = lines.get(lineKey(task, name));
        return line?.isReported && line.host.id === task.nodeId;
      };
      excuse(
        "moved",
        (task) =>
          task.serviceId === serviceId && volumesOf(task).some(({ name }) => !isKnown(task, name)),
      );
    },
    fenced(container: Container | undefined): void {
      const { task } = container ?? {};
      // A lease that arrives after the successor has started protects nothing.
      if (!task || primaries.get(slotKey(task))?.task.id !== task.id) return;
      if (excused.get(task.id) === "unfenced") excused.delete(task.id);
    },
    started(host: Machine, { task }: Container): void {
      cluster.trace(`${host.name} starts ${slotKey(task)} as ${task.id.slice(0, 4)}`);
      const { id = task.id } = primaries.get(slotKey(task))?.task ?? {};
      // A move or a restore waits for a standby's lease, unless a user has ended that or removed the node.
      const former = cluster.view.task(id);
      const isAwaited = former?.serviceId === task.serviceId && former.lease?.isArmed;
      const isDown = cluster.view.node(former?.nodeId ?? "")?.status.state === "down";
      if (isAwaited && isDown && volumesOf(former).length > 0 && id !== task.id) excused.delete(id);
      // A host that was away starts a task that it does not know to be replaced.
      const isLate = excused.get(task.id) === "moved" && !excused.has(id);
      if (!started.has(task.id) && !isLate) primaries.set(slotKey(task), { host, task });
      started.add(task.id);
    },
    /** Acknowledges one write to all of the container's volumes, wherever its host is cut off from. */
    write(host: Machine, container: Container): void {
      const { task, names } = container;
      const [slot, nowMs] = [slotKey(task), cluster.nowMs()];
      const isExclusive = task.serviceLabels[EXCLUSIVE_LABEL] === "true";
      const primary = primaries.get(slot);
      const isFormer = primary?.task.id !== task.id;
      if (isExclusive && isFormer && primary?.host !== host && !excused.has(task.id)) {
        const text = `${slot} acknowledges a write on ${host.name} after its start on ${primary?.host.name}`;
        cluster.violation("two-primaries", text);
      }
      const isFollowed = isExclusive && !isFormer;
      if (isFollowed && !checked.has(container)) checkData(host, container);
      checked.add(container);
      const steadyMs = connectedMs(host, container.startedAtMs);
      for (const name of names) {
        const disk = host.volumes.get(name);
        if (!disk) continue;
        const depth = (disk.content?.depth ?? 0) + 1;
        const tip = { id: writtenAtMs.size + 1, parent: disk.content, depth };
        Object.assign(disk, { content: tip, isPartial: false });
        writtenAtMs.set(tip, nowMs);
        if (!isFollowed) continue;
        const key = lineKey(task, name);
        const known = lines.get(key);
        const isReported =
          (known?.isReported === true && !isDecided(key, name)) || steadyMs >= REPORT_MS;
        // A failover by force does not wait for a task without a lease.
        const losesFromMs = known?.writer.task.id === task.id ? known.losesFromMs : undefined;
        lines.set(key, { slot, name, tip, writer: container, host, isReported, losesFromMs });
        const decision = decisions.get(name);
        if (decision && Math.min(steadyMs, connectedMs(host, decision.atMs)) >= DECISION_MS) {
          decision.used.add(key);
          if (excused.get(task.id) === "moved" && task.desiredState === "running")
            excused.delete(task.id);
        }
      }
    },
    /** Call with the age that a node claims for the copy that it promotes. */
    promoted({ setBackMs }: Machine, operationId: string, ageMs = Number.POSITIVE_INFINITY): void {
      promotions.set(operationId, { takenAtMs: cluster.nowMs() - ageMs, ageMs, setBackMs });
    },
    /** Call when a failover has succeeded. `ageMsMax` is absent if a user has forced it. */
    failedOver(operationId: string, sourceId: string, names: string[], ageMsMax?: number): void {
      const promotion = promotions.get(operationId);
      if (!promotion) return cluster.violation("lost-write", "a failover has promoted nothing");
      const { takenAtMs, ageMs, setBackMs } = promotion;
      if (ageMs > (ageMsMax ?? Infinity))
        cluster.violation(
          "old-copy",
          `a copy of ${Math.round(ageMs)} ms is promoted without force`,
        );
      // The clock that measures the age may be slow, and may have been set back before a reboot.
      const fromMs = takenAtMs - ageMs * 0.01 - setBackMs;
      const all = [...lines.values()];
      const slots = all
        .filter((it) => names.includes(it.name))
        .filter((it) => it.host.id === sourceId || !it.writer.isRunning)
        .map(({ slot }) => slot);
      for (const line of all)
        if (slots.includes(line.slot))
          line.losesFromMs = Math.min(line.losesFromMs ?? fromMs, fromMs);
    },
    /** Call when a fault destroys content. Nothing tells the leader about a standby copy. */
    lost(content: Token | undefined, host: Machine | undefined): void {
      if (content) ghosts.push({ token: content, host, atMs: cluster.nowMs() });
    },
  };
}
