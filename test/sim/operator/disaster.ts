/** The loss of all hosts, the recovery on new ones, and its checkers, which read only disks and containers. */
import { userKey } from "../../../core/placement/data-places.ts";
import { adoptHost } from "../../../agent/node/state-archive/adopt-host.ts";
import { beginRecovery } from "../../../core/backups/recovery.ts";
import { planFirstReport } from "../../../core/inventory/first-report.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import { isJob, replicasOf, type Service } from "../../../core/objects/service.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { distrustActions } from "../../../core/inventory/outdated-state.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import type { MemoryRows } from "../../../core/store/memory-rows.ts";
import { bodiesOf, decodeSnapshot, encodeSnapshot } from "../../../core/store/sqlite-snapshot.ts";
import { aNode } from "../../fixtures/cluster.ts";
import type { Operator } from "./commands.ts";
import { powerOff } from "./faults.ts";
import { createHost } from "./hosts.ts";
import type { Leader } from "./leader.ts";
import { contains, type Ledger, lineKey } from "./ledger.ts";
import { runRecover, serve } from "./recover.ts";
import { INDEX_GAP } from "./state-loss.ts";
import type { Storage } from "./storage.ts";
import {
  chance,
  type Container,
  fail,
  type Host,
  pick,
  ROLE_LABEL,
  type Sim,
  type Steps,
  type Token,
} from "./types.ts";

const FAULTS = [
  "power-loss",
  "power-loss",
  "leader-change",
  "leader-change",
  "agent-restart",
  "partition",
];
const PATIENCE_MS = 120_000;
const CALM_ROUNDS_MAX = 8;

type Parts = {
  rows: MemoryRows;
  ledger: Ledger;
  leader: Leader;
  operator: Operator;
  storage: Storage;
  faults: Steps;
  endFaults(): void;
};

/** What was true when the state was saved. `migratedId` is the last token before the latest complete migration. */
type SavedState = { atMs: number; snapshot: Uint8Array; written: Set<string>; migratedId: number };

export function createDisaster(sim: Sim, parts: Parts) {
  const { rows, ledger, leader, operator, storage, faults } = parts;
  const upTo = (max: number) => Math.floor(sim.random.next() * (max + 1));
  const migrations = new Map<Container, number>();
  let hostCount = 10;

  const backUpAll = async (share: number) => {
    for (const service of operator.backedUp())
      if (chance(sim, share)) await operator.attempt("back-up", () => operator.backUp(service));
  };
  const saveState = (): SavedState => ({
    atMs: sim.nowMs(),
    snapshot: encodeSnapshot(rows.index, bodiesOf(rows)),
    written: ledger.written(),
    migratedId: Math.max(
      0,
      ...[...migrations].flatMap(([{ task }, id]) =>
        rows.task(task.id)?.status.state === "complete" ? id : [],
      ),
    ),
  });

  const newHost = (name?: string) => {
    const fresh = createHost(++hostCount);
    const host = { ...fresh, name: name ?? fresh.name };
    const { description = fail("no description"), ...rest } = aNode({
      id: host.id,
      state: "unknown",
    });
    const node: NodeObject = {
      ...rest,
      level: OWN_LEVEL,
      description: { ...description, Hostname: host.name },
    };
    const identity = { hostname: host.name, engineId: host.engineId, emptyVolumes: [] };
    sim.hosts.push(host);
    sim.trace(`  ${host.name} is ${host.id}`);
    return { node, report: { volumes: [], listedAfter: 0, host: identity } };
  };
  const join = (name?: string) => {
    const { node, report } = newHost(name);
    sim.propose([{ type: "create", table: "node", object: node }]);
    const arrival = { type: "join", isConnected: () => false } as const;
    sim.propose(planFirstReport(rows, rows.node(node.id) ?? node, report, arrival).actions);
  };
  /** As in agent/node/state-archive/restore.ts. */
  const restoreState = async (
    { snapshot, atMs: savedAtMs }: SavedState,
    isRehearsal: boolean,
    name?: string,
  ) => {
    const decoded = decodeSnapshot(snapshot);
    const [index, nowMs] = [rows.index + INDEX_GAP, sim.nowMs()];
    rows.replaceAll(decoded.rows, index);
    const election = leader.elect();
    const managers = rows.nodes().slice(0, pick(sim, [1, 3]));
    for (const node of managers)
      rows.put("node", { ...node, status: { ...node.status, state: "down" } });
    const managerIds = managers.map(({ id }) => id);
    const { node, report } = newHost(name);
    rows.put("node", node);
    sim.propose(distrustActions(rows, "the state is outdated", nowMs));
    adoptHost(rows, { node, report, formerManagerIds: managerIds, index: rows.index, nowMs });
    const request = { snapshotId: "", savedAtMs, ...(isRehearsal && { isRehearsal }) };
    sim.propose(beginRecovery(rows, request, { selfId: node.id, managerIds, nowMs }));
    await election;
  };

  /** Runs the further commands that a recovery asks for. */
  const followAdvice = async (problem: string) => {
    const restore = (name: string, body: object) =>
      operator.attempt("restore-by-hand", async () => {
        const path = `/shoal/v1/backups/${name}/restore`;
        await serve(sim, storage, path, { method: "POST", body }).catch((error: unknown) => {
          if (String(error).includes("add --force"))
            return serve(sim, storage, path, { method: "POST", body: { ...body, Force: true } });
          if (String(error).includes("no node can take")) join();
          throw error;
        });
      });
    // A scheduled backup can hold the volumes for minutes.
    const isBusy = () => rows.operations().some(({ state }) => state === "running");
    for (let left = 100; problem !== "" && left > 0 && isBusy(); left -= 1) await Bun.sleep(5_000);
    // An update that had paused before the disaster still needs its user.
    if (
      problem.includes("shoal why SERVICE") &&
      rows.services().some((it) => it.updateStatus?.state === "paused")
    )
      await operator.attempt(
        "deploy-again",
        operator.commands["deploy"]?.[1] ?? fail("no such command"),
      );
    // The saved state has no load command if the service was saved as files at that time.
    for (const [, name = ""] of problem.matchAll(/of (\S+) is a dump/g))
      await restore(name, { LostOnly: true, Load: "load" });
    for (const [, name = "", Slot, Snapshot] of problem.matchAll(
      /(?:only what is lost,|restore that|choose one|take that snapshot) with "shoal volume restore (\S+) --slot (\d+) --snapshot ([\da-f]+)"/g,
    ))
      await restore(name, { Slot, Snapshot });
    for (const [, name = "", Slot, Snapshot] of problem.matchAll(
      /may be later than snapshot \w+: repeat the restore \(shoal volume restore (\S+) --slot (\d+) --snapshot (\w+)\)/g,
    ))
      await restore(name, { Slot, Snapshot });
    // Only a user can decide about the later snapshot of a service that is unknown, or has been restored already.
    for (const [, other = "", later, Snapshot, name = "", Slot] of problem.matchAll(
      /service (\S+) has saved volume \S+ as snapshot (\w+)[^,]*, which is later than (\w+) of (\S+)\.(\d+):/g,
    )) {
      const owner = rows.serviceByName(other);
      // An unknown service is this one under a later name.
      if (!owner && (await restore(name, { Slot, Snapshot: later }))) continue;
      if (!owner && problem.includes("cannot load a dump, so deploy")) {
        await operator.attempt("deploy-again", operator.deploy);
        return;
      }
      if (!owner?.isHeld) await restore(name, { Slot, Snapshot });
    }
    for (const [, name = "", command = ""] of problem.matchAll(
      /- (\S+)\.\d+ has kept its volume .*?("shoal volume accept [^"]*")/g,
    ))
      await operator.follow(rows.serviceByName(name) ?? fail("no such service"), command);
    // The first choice keeps the most data, and the checker still expects that of the snapshots.
    const left = [
      ...problem.matchAll(/- (\S+)\.(\d+) left data behind(.*?)(?= - | Fix the cause|$)/g),
    ];
    for (const [, name = "", Slot, advice = ""] of left) {
      const commands = advice.match(/"shoal volume (?!snapshots)[^"]*"/g) ?? [];
      // A partition can leave an empty copy behind, while the slot stays on the restored one.
      const isRestored = rows
        .volumes()
        .filter(({ nodeId, lastBackup }) => rows.node(nodeId) && lastBackup?.isInherited)
        .some(({ users }) => users.some((it) => userKey(it) === `${name}/${Slot}` && !it.hasLeft));
      // Different choices for the volumes of one slot would put them on two nodes.
      const ofSlot = left.filter((it) => it[1] === name && it[2] === Slot);
      const isEmpty = isRestored && !ofSlot.some(([text]) => text.includes("snapshot"));
      const command = commands.at(isEmpty ? -1 : 0) ?? "";
      if (await operator.follow(rows.serviceByName(name) ?? fail("no such service"), command))
        continue;
      // A slot on another one's copy needs a node of its own.
      const { id: Node } = rows.nodes().find(({ id }) => !rows.volumesByNode(id)[0]) ?? {};
      if (Node === undefined) await operator.attempt("add-host", join);
      else await restore(name, { Slot, Node });
    }
  };
  const recover = async (checker: Checker) => {
    let isCalm = chance(sim, 0.15);
    const attempt = async (interruptAtMs: number) => {
      const withoutData = [...checker.withoutData];
      operator.checkPlans();
      sim.trace(`> recover, without the data of [${withoutData.join()}]`);
      sim.count("recover tried");
      const lossRate = isCalm ? 0 : 0.02;
      const { state, message = state } = await runRecover(sim, storage, {
        withoutData,
        interruptAtMs,
        lossRate,
      });
      sim.trace(`  recover: ${message}`);
      sim.count(`recover ${state}`);
      if (state !== "accepted") return message;
      checker.checkSuccess();
      return undefined;
    };
    const disturb = async () => {
      for (await Bun.sleep(upTo(8_000)); !isCalm; await Bun.sleep(upTo(25_000))) {
        const name = pick(sim, FAULTS) ?? "";
        await operator.attempt(`${name} in a recovery`, faults[name]?.[1] ?? fail("no such fault"));
      }
    };
    disturb().catch((error: unknown) => sim.violation("bug", String(error)));
    // The plan has warned about these.
    if (chance(sim, 0.5)) checker.giveUpUnsaved();
    // The flag must not cost a service the data that a snapshot has.
    for (const { spec } of operator.backedUp())
      if (chance(sim, 0.1)) checker.withoutData.add(spec.Name);
    let problem: string | undefined = "";
    for (let left = 1 + upTo(2); left > 0 && problem !== undefined; left -= 1) {
      problem = await attempt(sim.nowMs() + (chance(sim, 0.6) ? upTo(15_000) : PATIENCE_MS));
      await Bun.sleep(upTo(5_000));
    }
    isCalm = true;
    parts.endFaults();
    for (let round = 0; problem !== undefined; round += 1) {
      if (round === CALM_ROUNDS_MAX) return sim.violation("stuck", problem);
      await Bun.sleep(5_000);
      problem = await attempt(Infinity);
      // Replicas with volumes of the same name need a host each.
      if (problem?.includes("no node can take")) await operator.attempt("add-host", join);
      else checker.giveUpUnsaved(problem);
      await followAdvice(problem ?? "");
    }
    sim.count("recovered");
  };

  sim.onStart = (_host, container) => {
    if (container.task.jobIteration !== undefined) migrations.set(container, ledger.lastId());
  };
  return {
    async run(takeStep: () => Promise<void>): Promise<void> {
      for (let left = upTo(8); left > 0; left -= 1) {
        if (chance(sim, 0.2)) await backUpAll(1);
        await takeStep();
      }
      await backUpAll(0.85);
      if (chance(sim, 0.25))
        await Bun.sleep(8_000).then(() => operator.attempt("migrate", operator.migrate));
      // Many states are from the middle of a backup.
      await Bun.sleep(upTo(15_000));
      const state = saveState();
      sim.trace("the state is saved");
      for (let left = upTo(3); left > 0; left -= 1) await takeStep();
      await backUpAll(0.5);
      await Bun.sleep(upTo(15_000));

      const former = sim.hosts.splice(0);
      for (const host of former) powerOff(sim, host);
      const isRehearsal = chance(sim, 0.3);
      const count = chance(sim, 0.4) ? 1 + upTo(former.length - 2) : former.length;
      const share = pick(sim, [0, 0.5, 1]) ?? 0;
      const [first, ...others] = former
        .slice(-count)
        .map(({ name }) => (chance(sim, share) ? name : undefined));
      sim.trace(
        `> all hosts are lost, and ${count} replace them${isRehearsal ? " in a rehearsal" : ""}`,
      );
      if (count < former.length) sim.count("fewer hosts");
      if (isRehearsal) sim.count("rehearsal");
      parts.endFaults();
      const checker = createChecker(sim, ledger, state);
      const contentOf = ({ exists, snapshots }: Sim["repository"]) =>
        `${exists} ${snapshots.map(({ id }) => id.slice(0, 8)).join()}`;
      const before = contentOf(sim.repository);
      await restoreState(state, isRehearsal, first);
      for (const name of others) {
        await Bun.sleep(upTo(3_000));
        join(name);
      }
      while (rows.nodes().some(({ status }) => status.state !== "ready")) await Bun.sleep(500);
      await recover(checker);

      await backUpAll(1);
      await Bun.sleep(15_000);
      if (isRehearsal && contentOf(sim.repository) !== before)
        sim.violation(
          "rehearsal",
          `the repository has changed from ${before} to ${contentOf(sim.repository)}`,
        );
    },
  };
}

type Checker = ReturnType<typeof createChecker>;

/** Call at the moment of the loss. After a slot's first start, the ledger's rules apply to it again. */
function createChecker(sim: Sim, ledger: Ledger, state: SavedState) {
  const { view } = sim;
  const lastId = ledger.lastId();
  const saved = ledger.allLost();
  const snapshots = sim.repository.snapshots.filter(({ isPartial }) => !isPartial);
  const withoutData = new Set<string>();
  const started: Container[] = [];
  const checked = new Set<string>();
  /** The slots whose data is from before the last migration. */
  const unmigrated: string[] = [];
  const isFormer = (token: Token | undefined): boolean => {
    let at = token;
    while (at && at.id > lastId) at = at.parent;
    return at !== undefined;
  };
  // Nothing is left of a slot that began to write after the state was saved, and has no snapshot.
  const hadData = (key: string) =>
    saved.has(key) && (state.written.has(key) || saved.get(key) !== undefined);

  const checkVolume = (host: Host, { task }: Container, name: string) => {
    const key = lineKey(task, name);
    if (checked.has(key)) return;
    checked.add(key);
    const { content, isPartial } = host.volumes.get(name) ?? {};
    const who = `${task.serviceName}.${task.slot} on ${host.name}`;
    if (withoutData.has(task.serviceName)) return;
    if (isPartial) sim.violation("partial-start", `${who} starts on a partial ${name}`);
    const wasSavedEmpty =
      !saved.get(key) &&
      snapshots.some(({ contents }) => contents.has(name) && !contents.get(name));
    if (hadData(key) && !isFormer(content) && !wasSavedEmpty)
      sim.violation("empty-start", `${who} starts on an empty ${name}`);
    if (task.serviceLabels[ROLE_LABEL] === "db" && content && content.id <= state.migratedId)
      unmigrated.push(who);
  };
  /** Returns a service that `service` needs, directly or through a job, and that has not started on the new hosts. */
  const unmetDependency = ({ spec }: Service): string | undefined =>
    dependenciesOf(spec.Labels).flatMap(({ serviceName, condition }) => {
      const required = view.serviceByName(serviceName);
      if (!required) return serviceName;
      const own = started.filter(({ task }) => task.serviceId === required.id);
      if (isJob(required.spec)) {
        const isDue = own.length > 0 || unmigrated.length > 0;
        if (own.some(({ isComplete }) => isComplete)) return [];
        return isDue ? serviceName : (unmetDependency(required) ?? []);
      }
      const replicas = replicasOf(required.spec) ?? 0;
      const slots = new Set(own.map(({ task }) => task.slot));
      return slots.size < (condition === "healthy" ? replicas : Math.min(1, replicas))
        ? serviceName
        : [];
    })[0];

  sim.onStart = (host, container) => {
    const { serviceId, serviceName } = container.task;
    const service = view.service(serviceId);
    const isFirst = !started.some(({ task }) => task.serviceId === serviceId);
    const unmet = service && isFirst ? unmetDependency(service) : undefined;
    if (unmet !== undefined) sim.violation("start-order", `${serviceName} starts before ${unmet}`);
    if (isFirst && service && isJob(service.spec)) sim.count("migrated again");
    started.push(container);
    for (const name of container.names) checkVolume(host, container, name);
  };

  return {
    withoutData,
    /** Names the held services with `--without-data` that have a slot of which no snapshot is known. */
    giveUpUnsaved(problem = ""): void {
      for (const { spec, isHeld } of view.services()) {
        const role = `${spec.Labels?.[ROLE_LABEL]}.`;
        const own = [...saved].filter(([key]) => key.startsWith(role));
        // The ledger does not know a slot whose disk failed right after its first write.
        const slot = new RegExp(`no snapshot of ${spec.Name}\\.(\\d+)`).exec(problem)?.[1];
        const known = own.filter(
          ([key]) => slot === undefined || key.startsWith(`${role}${slot}/`),
        );
        const isSaved = known.length > 0 && own.every(([, token]) => token);
        const isForgotten = [...state.written].some(
          (key) => key.startsWith(role) && !saved.has(key),
        );
        const hasVolumes = (spec.TaskTemplate.ContainerSpec.Mounts ?? []).length > 0;
        // No snapshot has both the database and the files that may lie beside it.
        const isBeside = problem.includes(`${spec.Name} stays stopped, because it lacks any files`);
        const isWhole = isSaved && !isForgotten && !isBeside;
        if (!isHeld || !hasVolumes || isWhole || withoutData.has(spec.Name)) continue;
        withoutData.add(spec.Name);
        sim.count("without-data");
      }
    },
    checkSuccess(): void {
      for (const host of sim.hosts) {
        for (const { task, names, isRunning } of host.containers.values()) {
          if (!isRunning || view.task(task.id)?.desiredState !== "running") continue;
          for (const name of names) {
            const token = saved.get(lineKey(task, name));
            if (token) sim.count("slot checked");
            if (contains(host.volumes.get(name)?.content, token)) continue;
            const who = `${task.serviceName}.${task.slot} on ${host.name}`;
            sim.violation("false-recovery", `${who} lacks token ${token?.id} of ${name}`);
          }
        }
      }
    },
  };
}
