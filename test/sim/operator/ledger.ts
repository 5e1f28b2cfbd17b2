/** The checker. It follows tokens on disks and in snapshots, and reads none of shoal's records of volumes. */
import { writtenDataOf } from "../../../core/objects/local-data.ts";
import { replicasOf, type Service } from "../../../core/objects/service.ts";
import { isStateful, STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import type { Task, TaskSpec } from "../../../core/objects/task.ts";
import { createSwitches } from "./switches.ts";
import type { Container, Disk, Host, SavedSnapshot, Sim, Token } from "./types.ts";
import { DIRECTORY, isDirectory, ROLE_LABEL } from "./types.ts";
import { REPOSITORY_LABEL } from "../../../core/objects/backup-labels.ts";

/** A volume that a connected host has written for this long has had its marker advanced. */
const PROOF_MS = 40_000;
/** A connected host has reported a new volume, or the loss of one, within this time. */
export const REPORT_MS = 12_000;
const MARKER_MS = 3_000;

/** What one slot has written to one volume name. */
type Line = {
  role: string;
  name: string;
  tip: Token;
  host: Host;
  writer: Container;
  /** The host to which a move has last brought the data. */
  movedTo?: Host | undefined;
  /** When the slot began to write to its present copy. */
  arrivedAtMs: number;
  /** The time to which a fault has taken the slot's disk back. */
  backToMs?: number;
  /** The last writes to the copies that the slot has left. */
  left: { host: Host; tip: Token }[];
  /** When the slot started on other data, until a user decides. */
  switchedAtMs?: number | undefined;
  /** The host that it has left then, if that was because an earlier state had revived its task. */
  revivedFrom?: Host | undefined;
  /** The content of the latest snapshot of this slot's writes. */
  saved?: Token | undefined;
  /** The tip that a user has given up for another copy, which has been saved before any task wrote to it. */
  abandoned?: Token;
};

export function contains(content: Token | undefined, token: Token | undefined): boolean {
  if (!token) return true;
  let at = content;
  while (at && at.depth > token.depth) at = at.parent;
  return at === token;
}

const isLater = ({ arrivedAtMs }: Line, sinceMs: number) => arrivedAtMs > sinceMs - REPORT_MS;
const mountsOf = (spec: TaskSpec | undefined) => spec?.ContainerSpec.Mounts;

export const lineKey = ({ serviceLabels, slot }: Task, name: string) =>
  `${serviceLabels[ROLE_LABEL] ?? ""}.${slot}/${name}`;

export type Ledger = ReturnType<typeof createLedger>;

/** What the commands and the hosts' storage tell a ledger. */
export type DataLedger = Pick<
  Ledger,
  | "decided"
  | "destroyed"
  | "dropped"
  | "expired"
  | "givenUp"
  | "isForgotten"
  | "laterHost"
  | "moved"
  | "saved"
  | "stackRemoved"
  | "steadyLines"
>;

export function createLedger(sim: Sim) {
  const lines = new Map<string, Line>();
  /** The copies that a user has chosen, and the slots that have used that decision up. */
  const chosen = new Map<string, Set<string>>();
  /** Content that a fault has destroyed. shoal may rely on it until the host could have said so. */
  let ghosts: { token: Token; host: Host | undefined; atMs: number }[] = [];
  const prunes = new Map<string, number>();
  const writtenOn = new WeakMap<Token, Host>();
  const switches = createSwitches(sim, REPORT_MS);
  let nextId = 1;
  /** When the cluster last went back, and the time of the earliest state to which it did. */
  const stateLoss = { atMs: 0, sinceMs: Number.POSITIVE_INFINITY };

  const disks = () =>
    sim.hosts.flatMap((host) => [...host.volumes.values(), ...(host.unmounted?.values() ?? [])]);
  const isGhost = (token: Token) => {
    ghosts = ghosts.filter(({ host, atMs }) => {
      const sinceMs = Math.max(atMs, host?.session.sinceMs ?? 0);
      return !host?.session.isOpen || sim.nowMs() - sinceMs < REPORT_MS;
    });
    return ghosts.some((it) => contains(it.token, token));
  };
  const isSaved = (token: Token, snapshots: readonly SavedSnapshot[]) =>
    snapshots.some(
      ({ contents, isPartial }) =>
        !isPartial && contents.values().some((it) => contains(it, token)),
    );

  const checkStart = (key: string, line: Line, host: Host, disk: Disk, next: Container) => {
    const { task } = next;
    const decisions = chosen.get(`${host.id}/${line.name}`);
    const isDecided = decisions !== undefined && !decisions.has(key);
    decisions?.add(key);
    const who = `${task.serviceName}.${task.slot} on ${host.name}`;
    const spec = sim.view.service(task.serviceId)?.spec;
    const mustWait = spec !== undefined && isStateful(spec);
    if (disk.isPartial && !isDecided && (mustWait || !disk.isRolledBack))
      sim.violation("partial-data", `${who} runs on a partial ${line.name}`);
    disk.isPartial = false;
    if (contains(disk.content, line.tip)) return;
    sim.trace(`${who} does not find token ${line.tip.id} in ${line.name}`);
    if (isDecided) {
      Object.assign(line, { switchedAtMs: undefined, saved: undefined });
      return;
    }
    if (mustWait)
      sim.violation("older-data", `${who} starts without token ${line.tip.id} of ${line.name}`);
    const isBack = line.left.some((it) => it.host === host && contains(disk.content, it.tip));
    // An earlier state can revive a task whose container its node has yet to stop.
    const isRevived = next.startedAtMs < stateLoss.atMs;
    // For all that shoal knows, the nodes share a host directory.
    const isOwn = task.serviceLabels["sharing"] === "never" && !isDirectory(line.name);
    if (isBack && !isRevived && line.host !== host && isOwn)
      sim.violation("switch-back", `${who} has returned to the ${line.name} that it had left`);
    line.left = isRevived ? [] : [...line.left, { host: line.host, tip: line.tip }];
    line.switchedAtMs = sim.nowMs();
    line.revivedFrom = isRevived ? line.host : undefined;
  };
  const checkJob = (host: Host, { serviceName }: Task, names: string[]) => {
    for (const name of names) {
      const key = `db.1/${name}`;
      const isOwner = ({ spec }: Service) =>
        spec.Labels?.[ROLE_LABEL] === "db" &&
        isStateful(spec) &&
        replicasOf(spec) !== 0 &&
        writtenDataOf(spec).includes(name);
      const isDecided = chosen.get(`${host.id}/${name}`)?.has(key) === false;
      const { tip } = lines.get(key) ?? {};
      if (isDecided || !sim.view.services().some(isOwner)) continue;
      if (!contains(host.volumes.get(name)?.content, tip))
        sim.violation(
          "empty-job",
          `${serviceName} on ${host.name} runs without token ${tip?.id} of ${name}`,
        );
    }
  };
  const forget = (isMatch: (line: Line) => boolean) => {
    for (const [key, line] of lines) if (isMatch(line)) lines.delete(key);
  };

  return {
    switches,
    /** Reports whether only a state that has been lost knew of an event at this time. */
    isForgotten: (atMs: number) =>
      atMs > stateLoss.sinceMs - REPORT_MS && atMs <= stateLoss.atMs + REPORT_MS,
    /** Appends an acknowledged write to each of the container's volumes. */
    write(host: Host, container: Container): void {
      const { task, names } = container;
      const role = task.serviceLabels[ROLE_LABEL] ?? "";
      const nowMs = sim.nowMs();
      if (task.jobIteration !== undefined) return;
      for (const name of names) {
        const disk = host.volumes.get(name);
        const key = lineKey(task, name);
        const line = lines.get(key);
        // A task that is stopping keeps only the clients that it has.
        if (!disk || (line?.writer !== container && task.desiredState !== "running")) continue;
        if (line && line.writer !== container) checkStart(key, line, host, disk, container);
        const isSameCopy = line?.host === host && contains(disk.content, line.tip);
        const arrivedAtMs = isSameCopy ? line.arrivedAtMs : nowMs;
        const tip = { id: nextId++, parent: disk.content, depth: (disk.content?.depth ?? 0) + 1 };
        disk.content = tip;
        writtenOn.set(tip, host);
        lines.set(
          key,
          Object.assign(line ?? { role, name, left: [] }, {
            tip,
            host,
            writer: container,
            arrivedAtMs,
            movedTo: undefined,
          }),
        );
        const isSteady = disk.streak && nowMs - disk.streak.lastMs <= 1_000;
        disk.streak = {
          sinceMs: isSteady ? (disk.streak?.sinceMs ?? nowMs) : nowMs,
          lastMs: nowMs,
        };
        if (nowMs - disk.streak.sinceMs >= PROOF_MS) disk.provenMs = nowMs - PROOF_MS;
        else if (nowMs - disk.streak.sinceMs >= REPORT_MS) disk.provenMs ??= 0;
      }
      switches.wrote(host, container);
    },
    started(host: Host, { task, names }: Container): void {
      if (task.jobIteration !== undefined) return checkJob(host, task, names);
      for (const other of host.containers.values()) {
        const isSameSlot =
          other.task.slot === task.slot &&
          other.task.serviceLabels[ROLE_LABEL] === task.serviceLabels[ROLE_LABEL];
        const name = names.find((it) => other.names.includes(it));
        if (other.task.id === task.id || !other.isRunning || !isSameSlot || !name) continue;
        const who = `${task.serviceName}.${task.slot} and ${other.task.serviceName}.${task.slot}`;
        sim.violation("two-writers", `${who} write to ${name} on ${host.name}`);
      }
    },
    /** Call after shoal has deleted or overwritten `content` without --force. */
    destroyed(content: Token | undefined, how: string): void {
      if (!content || isSaved(content, sim.repository.snapshots) || isGhost(content)) return;
      if (disks().some((disk) => contains(disk.content, content))) return;
      sim.violation("last-copy", `${how} has destroyed the last copy of token ${content.id}`);
    },
    /** Call after retention has removed the snapshot. */
    expired({ id, contents }: SavedSnapshot): void {
      // What a restore has replaced is no longer the same data.
      const later = sim.repository.snapshots.filter(
        ({ tags }) => !tags.includes("kind=before-restore"),
      );
      for (const [name, content] of contents) {
        if (!content || isSaved(content, later) || isGhost(content)) continue;
        sim.violation("retention", `no snapshot replaces ${id.slice(0, 8)} of ${name}`);
      }
    },
    saved(host: Host, { contents }: SavedSnapshot, role: string): void {
      for (const [key, line] of lines) {
        const content = contents.get(line.name);
        const isChosen = chosen.get(`${host.id}/${line.name}`)?.has(key) === false;
        // The chosen copy may be empty.
        const isOther = contents.has(line.name) && !contains(content, line.tip);
        if (isChosen && line.role === role && isOther) line.abandoned = line.tip;
        if (!content || line.host !== host || line.switchedAtMs !== undefined) continue;
        if (line.role === role && contains(line.tip, content)) line.saved = content;
        // A user has given up the saved data, and a service that shares the present copy has saved that since.
        else if (!contains(line.tip, line.saved) && contains(content, line.tip))
          line.saved = line.tip;
      }
    },
    /** Call when a fault takes `disk` away, and leaves the state of `sinceMs` instead. */
    lost(host: Host, name: string, disk: Disk, sinceMs = Number.NEGATIVE_INFINITY): void {
      if (!disk.content) return;
      // Only a stateful or backed-up task's directory is marked while it runs.
      const isMarked =
        !isDirectory(name) ||
        !Number.isFinite(sinceMs) ||
        lines
          .values()
          .some(({ writer }) =>
            [STATEFUL_LABEL, REPOSITORY_LABEL].some((it) => it in writer.task.serviceLabels),
          );
      const isRecognized = isMarked && disk.provenMs !== undefined && disk.provenMs > sinceMs;
      ghosts.push({
        token: disk.content,
        host: isRecognized ? host : undefined,
        atMs: sim.nowMs(),
      });
      for (const line of lines.values())
        if (line.host === host && line.name === name) line.backToMs = sinceMs;
      if (!isRecognized) forget((line) => line.name === name && contains(disk.content, line.tip));
    },
    /** Call when a disk that a fault has taken away is back, so that its content is no longer excused. */
    returned({ content }: Disk): void {
      ghosts = ghosts.filter(({ token }) => !contains(content, token));
    },
    /** A removed service starts afresh, even if another mounts the name on another node. */
    pruned(host: Host, name: string): void {
      prunes.set(`${host.id}/${name}`, sim.nowMs());
      const roles = sim.view.services().map(({ spec }) => spec.Labels?.[ROLE_LABEL]);
      forget((line) => line.host === host && line.name === name && !roles.includes(line.role));
    },
    /** A pruning that the host has had no time to report cannot be told from one after the stack's removal. */
    stackRemoved(): void {
      const isPruned = (host: Host, name: string) =>
        sim.nowMs() - (prunes.get(`${host.id}/${name}`) ?? -Infinity) < REPORT_MS &&
        !host.volumes.has(name);
      // A restore has chosen a copy on which the slot has not started yet.
      const isNext = (host: Host, name: string) => chosen.get(`${host.id}/${name}`)?.size === 0;
      forget(({ host, name }) =>
        sim.hosts.some((it) => (it === host || isNext(it, name)) && isPruned(it, name)),
      );
    },
    /** Call when the cluster goes back to its state of `sinceMs`. */
    stateLost(sinceMs: number): void {
      switches.stateLost();
      Object.assign(stateLoss, {
        atMs: sim.nowMs(),
        sinceMs: Math.min(sinceMs, stateLoss.sinceMs),
      });
      for (const disk of disks()) Object.assign(disk, { streak: undefined, provenMs: undefined });
      // Nothing marks a copy as partial in the first seconds of a move.
      for (const disk of disks()) if (disk.isPartial && !disk.marker) disk.isRolledBack = true;
      // A marker records an arrival only with the node's next reports.
      forget(({ arrivedAtMs }) => sim.nowMs() - arrivedAtMs < MARKER_MS);
      // A host that is away may not know that a slot has left it.
      for (const line of lines.values())
        line.left = line.left.filter((it) => it.host.session.isOpen);
      // Only the lost state knew of a disk that had failed, unless the saved one has its marker.
      const isKept = ({ host, name, tip }: Line) => contains(host.volumes.get(name)?.content, tip);
      forget(
        (line) =>
          !isKept(line) && ((line.backToMs ?? 0) > sinceMs - PROOF_MS || isLater(line, sinceMs)),
      );
    },
    /** Call when a host counts as down before it has told the state of `sinceMs` what its markers say. */
    unheard(host: Host, sinceMs: number): void {
      forget((line) => line.host === host && isLater(line, sinceMs));
      // The state may have revived the slot's former task already. Only this host can raise the alert about that.
      for (const line of lines.values())
        if (line.revivedFrom === host) line.switchedAtMs = undefined;
    },
    /** Call when a user drops the record of a copy whose disk is away. Nothing else says that a slot has left that. */
    dropped(host: Host, name: string): void {
      for (const line of lines.values())
        if (line.name === name) line.left = line.left.filter((it) => it.host !== host);
    },
    /** Call when a user deliberately deletes a copy. */
    givenUp(host: Host, name: string, { content }: Disk, isRecord = false): void {
      switches.answered();
      if (content) ghosts.push({ token: content, host: undefined, atMs: 0 });
      const wasChosen = isRecord || chosen.has(`${host.id}/${name}`);
      forget(
        (line) =>
          line.name === name &&
          (wasChosen || line.host === host || line.movedTo === host || contains(content, line.tip)),
      );
      for (const line of lines.values().filter((it) => it.name === name)) {
        line.switchedAtMs = undefined;
        // That is a decision against the copy's snapshots too, as accepting the slot's new copy is.
        if (contains(content, line.saved) && !contains(line.tip, line.saved))
          line.saved = undefined;
      }
    },
    /** Call when a user decides that the slots continue on this host's copy. */
    decided(host: Pick<Host, "id">, name: string): void {
      switches.answered();
      // The slot cannot take its directory to the chosen copy.
      if (sim.hasEdits && !isDirectory(name)) this.decided(host, `${DIRECTORY}${name}`);
      chosen.set(`${host.id}/${name}`, new Set());
      const { content } = sim.hosts.find(({ id }) => id === host.id)?.volumes.get(name) ?? {};
      const roles = sim.view.services().map(({ spec }) => spec.Labels?.[ROLE_LABEL]);
      for (const [key, line] of lines) {
        if (line.name !== name) continue;
        Object.assign(line, { switchedAtMs: undefined, saved: undefined });
        if (contains(content, line.tip)) delete line.abandoned;
        // A removed worker's copy has been given up too, and it may come back beside any replica.
        else if (line.role === "worker" && !roles.includes(line.role)) lines.delete(key);
      }
    },
    /** Call when a host gets a new node ID. */
    rejoined(formerId: string, host: Host): void {
      for (const [key, decisions] of chosen)
        if (key.startsWith(`${formerId}/`)) chosen.set(key.replace(formerId, host.id), decisions);
    },
    /** A move takes a decision along. */
    moved(from: Host, to: Host, name: string): void {
      const decisions = chosen.get(`${from.id}/${name}`);
      const open = chosen.get(`${to.id}/${name}`);
      if (decisions) chosen.set(`${to.id}/${name}`, open?.intersection(decisions) ?? decisions);
      for (const line of lines.values())
        if (line.name === name && (line.movedTo ?? line.host) === from) line.movedTo = to;
    },
    /** Returns a host that a slot has left for good, and whose disk has more of its present data than `saved`. */
    laterHost(key: string, saved: Token | undefined): Host | undefined {
      const line = lines.get(key);
      if (line && line.abandoned === line.tip) return undefined;
      return sim.hosts.find((host) => {
        const { id, session, volumes } = host;
        const { content, marker, isPartial, isRolledBack } = volumes.get(line?.name ?? "") ?? {};
        const isUp = session.isOpen && sim.view.node(id)?.status.state === "ready";
        if (!isUp || sim.nowMs() - session.sinceMs < REPORT_MS) return false;
        // The target of a failed move is unusable, even if it has got everything.
        if (!content || writtenOn.get(content) !== host) return false;
        if (!marker?.isStale || marker.isIncomplete || isPartial || isRolledBack) return false;
        return (
          contains(line?.tip, content) && contains(content, saved) && !contains(saved, content)
        );
      });
    },
    /** The ID of the latest token. */
    lastId: () => nextId - 1,
    /** The keys of the slots and volumes that have been written. */
    written: () => new Set(lines.keys()),
    /** Call when all hosts are lost. Returns the content of each slot's latest snapshot, if it has one. */
    allLost(): Map<string, Token | undefined> {
      const saved = new Map([...lines].map(([key, line]) => [key, line.saved]));
      switches.stateLost();
      lines.clear();
      chosen.clear();
      return saved;
    },
    /** The slots that have been writing for a while. */
    steadyLines: () =>
      [...lines.values()].filter(
        ({ host, name, writer }) =>
          writer.isRunning &&
          Bun.deepEquals(
            mountsOf(sim.view.service(writer.task.serviceId)?.spec.TaskTemplate),
            mountsOf(writer.task.spec),
          ) &&
          host.session.isOpen &&
          sim.nowMs() - Math.max(writer.startedAtMs, host.session.sinceMs) > REPORT_MS &&
          sim.nowMs() - (host.volumes.get(name)?.streak?.lastMs ?? 0) <= 1_000 &&
          sim.view.task(writer.task.id)?.desiredState === "running",
      ),
  };
}
