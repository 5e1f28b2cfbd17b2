/** The operator's commands. Each runs the planning code of its API route, and throws if that refuses. */
import type { ApiContext } from "../../../agent/api/routes/common/context.ts";
import { acceptCopy } from "../../../agent/api/routes/volumes/volume-acceptance.ts";
import { startRemoval } from "../../../agent/api/routes/volumes/volume-removal.ts";
import {
  planRestore,
  restoreOperation,
} from "../../../agent/features/volumes/backups/restore-plan.ts";
import type { RestoreRequest } from "../../../agent/features/volumes/backups/restore-request.ts";
import {
  restoreQuery,
  snapshotQuery,
  sortSnapshots,
} from "../../../agent/features/volumes/backups/former-names.ts";
import { verifyOperation } from "../../../agent/features/volumes/backups/verify.ts";
import { newId } from "../../../core/ids.ts";
import type { RestoreSlot } from "../../../core/objects/backup.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { REPOSITORY_LABEL } from "../../../core/objects/backup-labels.ts";
import { MAINTENANCE_LOCK } from "../../../core/objects/maintenance.ts";
import type { NodeAvailability } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import { newVolumeMove } from "../../../core/operations/move-request.ts";
import { volumeBackupOperation } from "../../../core/orchestrator/scheduled-backups.ts";
import type { Draft, StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { policyOf } from "../../fixtures/backups.ts";
import type { Application } from "./application.ts";
import { powerOff } from "./faults.ts";
import { CRASHING_IMAGE, LATE_CRASHING_IMAGE } from "./hosts.ts";
import { contains, type DataLedger } from "./ledger.ts";
import { serveWith } from "./recover.ts";
import type { Storage } from "./storage.ts";
import { chance, DIRECTORY, fail, pick, ROLE_LABEL, type Sim, type Steps } from "./types.ts";

export type Operator = ReturnType<typeof createOperator>;

export function createOperator(sim: Sim, app: Application, ledger: DataLedger, storage: Storage) {
  const { view, random } = sim;
  const { file } = app;
  const any = <T>(items: readonly T[]) => pick(sim, items) ?? fail("nothing to choose");
  const deps = {
    random,
    nowMs: () => sim.nowMs(),
    read: async <T>(read: (view: ClusterView) => T) => read(view),
    propose: async (actions: StoreAction[]) => sim.propose(actions),
    // A modelled disk changes only while its host is off, so no task keeps a former one.
    callLeader: async () => ({ nodes: [] }),
  };
  // These routes need nothing else from an unrestricted caller's context.
  const context = { deps } as unknown as ApiContext;
  const start = (object: Draft<"operation">) =>
    sim.propose([{ type: "create", table: "operation", object }]);
  const maintain = (details: Draft<"operation">["details"]) =>
    start({
      id: newId(random),
      details,
      title: details.kind,
      state: "running",
      message: "",
      locks: [MAINTENANCE_LOCK],
      fenced: [],
    });
  const deploy = () =>
    app.isStateful || sim.hasDisaster || chance(sim, 0.5) ? app.deploy() : app.deployWithDocker();
  const setAvailability = (id: string, Availability: NodeAvailability) => {
    const { spec } = view.node(id) ?? fail("no such node");
    sim.propose([{ type: "update", table: "node", id, set: { spec: { ...spec, Availability } } }]);
  };
  /** The manual asks for this before a slot leaves a node that does not respond. */
  const powerOffAbsentHosts = () => {
    for (const host of sim.hosts)
      if (view.node(host.id)?.status.state === "down" && host.isOn) powerOff(sim, host);
  };

  const backedUp = () => view.services().filter(({ spec }) => spec.Labels?.[REPOSITORY_LABEL]);
  const backUp = (service: Service, options: { isForced?: true } = {}) =>
    start(volumeBackupOperation(newId(random), service, policyOf(service), options));
  const requestOf = (service: Service, wish: Partial<RestoreRequest>) => {
    const listed = sortSnapshots(view, service, storage.list(restoreQuery(view, service)));
    // `--load` is needed for the dumps of a service that is no longer saved as one.
    const policy = { ...policyOf(service), ...(sim.hasDumps && { load: "load" }) };
    return { service, policy, ...listed, isLostOnly: false, ...wish };
  };
  const migrate = () => ((file.schema = (file.schema ?? 0) + 1), deploy());
  const verify = (wish: Partial<RestoreRequest>) => {
    const request = { ...requestOf(any(backedUp()), wish), check: "check" };
    const operation = verifyOperation(view, newId(random), request);
    for (const { snapshotId } of operation.details.kind === "verify"
      ? operation.details.pending
      : [])
      if (
        !wish.snapshotRef &&
        sim.repository.snapshots.some((it) => it.id === snapshotId && it.isPartial)
      )
        sim.violation("partial-snapshot", `a verification picks ${snapshotId.slice(0, 8)}`);
    start(operation);
  };
  const plan = (service: Service, wish: Partial<RestoreRequest>) => {
    const request = requestOf(service, wish);
    const { slots, problems } = planRestore(view, request);
    for (const { snapshotId, sourceId = "", nodeId } of slots) {
      if (
        !wish.snapshotRef &&
        sim.repository.snapshots.find(({ id }) => id === snapshotId)?.isPartial
      )
        sim.violation("partial-snapshot", `a default restore picks ${snapshotId.slice(0, 8)}`);
      if (!wish.node && sourceId !== nodeId && view.node(sourceId)?.status.state === "unknown")
        sim.violation("unknown-node", `a restore gives up ${sourceId}, which is only unknown`);
    }
    if (wish.isLostOnly && isStateful(service.spec))
      for (const slot of slots) checkNoLaterCopy(service, slot);
    if (wish.isLostOnly && slots.length + problems.length === 0) checkNothingLost(service);
    return { request, slots, problems };
  };
  /** Checks what `restore --all` would do now, because the command is rarely drawn at the moment that matters. */
  const checkPlans = () => {
    if (!sim.repository.exists || sim.repository.trouble === "missing") return;
    for (const service of backedUp()) plan(service, { isLostOnly: true });
  };
  const restore = (service: Service, wish: Partial<RestoreRequest>) => {
    const { request, slots, problems } = plan(service, wish);
    if (slots.length === 0) fail(problems.join("; ") || "no volume is lost");
    powerOffAbsentHosts();
    start(restoreOperation(newId(random), request, slots));
    if (!wish.isLostOnly) for (const it of slots) askedFor.add(`${it.nodeId}/${it.snapshotId}`);
  };
  /** The nodes and snapshots of the restores that named a service, and so are a user's decision. */
  const askedFor = new Set<string>();
  const checkNoLaterCopy = ({ spec }: Service, { slot, snapshotId, volumes }: RestoreSlot) => {
    const { contents } = sim.repository.snapshots.find(({ id }) => id === snapshotId) ?? {};
    for (const name of volumes) {
      const key = `${spec.Labels?.[ROLE_LABEL]}.${slot}/${name}`;
      const host = ledger.laterHost(key, contents?.get(name));
      if (!host) continue;
      const { content } = host.volumes.get(name) ?? {};
      const isSaved = sim.repository.snapshots.some((it) => it.contents.get(name) === content);
      // `--all` may finish a restore that a user began over that copy, once the copy is saved.
      if (isSaved && askedFor.has(`${host.id}/${snapshotId}`)) continue;
      const text = `--all takes ${snapshotId.slice(0, 8)}, although ${host.name} has more of ${name}`;
      sim.violation("later-copy", text);
    }
  };
  const checkNothingLost = ({ id, spec }: Service) => {
    for (const { writer, tip, saved, name } of ledger.steadyLines()) {
      if (writer.task.serviceId !== id || contains(tip, saved)) continue;
      const text = `--all finds nothing lost, but ${spec.Name}.${writer.task.slot} lacks token ${saved?.id} of ${name}`;
      sim.violation("false-success", text);
    }
  };
  const accept = async (name: string, node: string, isForced: boolean) => {
    await acceptCopy(context, { name, node, isForced });
    const host = sim.hosts.find((it) => it.id === node || it.name === node);
    if (host) ledger.decided(host, name);
  };
  const moveAnywhere = (name: string, sourceId: string) => {
    const request = { id: newId(random), sourceId, targetId: any(view.nodes()).id, names: [name] };
    start(newVolumeMove(view, { ...request, nowMs: sim.nowMs() }));
  };
  const moveSlot = async (service: string, slot: string, Node: string, flag?: string) => {
    const hasData = flag === "--with-data";
    const path = `/shoal/v1/services/${service}/slots/${slot}${hasData ? "/move" : ""}`;
    const body = { Node, ...(flag === "--force" && { Force: true }) };
    await serveWith(view, deps, path, { method: "POST", body });
    if (sim.remoteTargets && flag === "--force") powerOffAbsentHosts();
    sim.count(hasData ? "slot moved with data" : "slot moved");
    if (hasData) return;
    const { id: nodeId = Node } = sim.hosts.find(({ name }) => name === Node) ?? {};
    // The decision is about the slot, whichever volumes its spec names when it starts.
    for (const name of ["queue", "cache", "data", "pgdata", "log-data"].flatMap((it) => [
      it,
      `${it}-${slot}`,
      `${DIRECTORY}${it}`,
    ]))
      ledger.decided({ id: nodeId }, name);
  };
  const removeCopy = async (name: string, node: string, isForced: boolean) => {
    const { id = "" } = sim.hosts.find((it) => it.id === node || it.name === node) ?? {};
    const isAway = view.volume(`${id}.${name}`)?.loss !== undefined;
    await startRemoval(context, { name, node, isForced }).catch((error: unknown) => {
      // The error lists the nodes that have this hostname.
      const [, readyId] = /is ambiguous: .*?(\w+) \(ready\)/.exec(String(error)) ?? [];
      if (readyId === undefined) throw error;
      return startRemoval(context, { name, node: readyId, isForced });
    });
    storage.forced[isForced ? "add" : "delete"](`${id}.${name}`);
    // Deleting the record of a removed node gives its data up too.
    const host = sim.hosts.find((it) => it.id === id);
    const disk = host?.volumes.get(name) ?? host?.unmounted?.get(name) ?? { content: undefined };
    if (host && isForced && isAway) ledger.dropped(host, name);
    if (host && isForced && (!view.node(id) || !host.volumes.has(name)))
      ledger.givenUp(host, name, disk, true);
  };

  const commands: Steps = {
    deploy: [3, () => ((file.image = any(["db:1", "db:2", "db:3"])), deploy())],
    "deploy-crashing": [
      1,
      () => {
        file.image = CRASHING_IMAGE;
        try {
          deploy();
        } finally {
          file.image = "db:1";
        }
      },
    ],
    canary: [1, () => ((file.image = any(["db:4", "db:5"])), app.deploy({ canaryTasks: 1 }))],
    promote: [1, app.promote],
    "roll-back": [2, app.rollBack],
    rename: [2, () => ((file.name = file.name === "db" ? "postgres" : "db"), deploy())],
    "change-volume": [
      1,
      () => ((file.volume = file.volume === "data" ? "pgdata" : "data"), deploy()),
    ],
    share: [
      2,
      () => {
        const shared = app.layout === "per-slot" ? `${file.volume}-1` : file.volume;
        file.worker = any([[], [shared], [shared, "queue"]]);
        deploy();
      },
    ],
    scale: [
      2,
      () => (
        (file.replicas = any(app.layout === "single" ? [0, 1, 1] : [0, 1, 2, 2, 3])), deploy()
      ),
    ],
    "remove-stack": [1, () => (app.remove(), ledger.stackRemoved())],
    "back-up": [8, () => backUp(any(backedUp()))],
    "back-up-forced": [1, () => backUp(any(backedUp()), { isForced: true })],
    restore: [1, () => restore(any(backedUp()), {})],
    "restore-all": [5, () => restore(any(backedUp()), { isLostOnly: true })],
    "restore-elsewhere": [
      3,
      () => restore(any(backedUp()), { slotKey: any(["1", "1", "2"]), node: any(view.nodes()) }),
    ],
    "restore-snapshot": [
      2,
      () => restore(any(backedUp()), { snapshotRef: any(sim.repository.snapshots).id }),
    ],
    move: [
      6,
      () => {
        const { nodeId: sourceId, name } = any(view.volumes().filter(({ stale }) => !stale));
        moveAnywhere(name, sourceId);
      },
    ],
    "delete-copy": [
      3,
      () => {
        const { name, nodeId } = any(view.volumes());
        return removeCopy(name, nodeId, false);
      },
    ],
    "delete-copy-forced": [
      1,
      () => {
        const { name, nodeId } = any(view.volumes());
        return removeCopy(name, nodeId, true);
      },
    ],
    accept: [
      1,
      () => {
        const { name, nodeId } = any(view.volumes());
        return accept(name, nodeId, chance(sim, 0.5));
      },
    ],
    cancel: [
      2,
      () => {
        const { id } = any(view.operations().filter(({ state }) => state === "running"));
        sim.propose([{ type: "update", table: "operation", id, set: { isCancelled: true } }]);
      },
    ],
    drain: [2, () => setAvailability(any(view.nodes()).id, "drain")],
    activate: [
      4,
      () =>
        setAvailability(
          any(view.nodes().filter(({ spec }) => spec.Availability !== "active")).id,
          "active",
        ),
    ],
    rebalance: [1, () => maintain({ kind: "rebalance", batch: [], movedCount: 0, failures: [] })],
    retire: [1, () => maintain({ kind: "retire", nodeId: any(view.nodes().slice(2)).id })],
    "remove-node": [
      1,
      () => {
        const { id } = any(
          view
            .nodes()
            .slice(2)
            .filter(({ status }) => status.state === "down"),
        );
        powerOffAbsentHosts();
        sim.propose([{ type: "remove", table: "node", id }]);
      },
    ],
    ...(sim.hasDumps && {
      verify: [4, () => verify({})],
      "verify-snapshot": [
        2,
        () => verify({ snapshotRef: any(sim.repository.snapshots).id, node: any(view.nodes()) }),
      ],
      "change-method": [1, () => ((file.isDumped = !file.isDumped), deploy())],
    }),
  };

  /** Goes back to the oldest snapshot between two backups, of which the second may expire the first. */
  const undo = async () => {
    const service = any(backedUp());
    backUp(service);
    await Bun.sleep(20_000);
    const [oldest] = storage.list(snapshotQuery(view, service));
    restore(view.service(service.id) ?? fail("no service"), { snapshotRef: oldest?.id ?? "" });
    await Bun.sleep(20_000);
    backUp(service);
  };

  /** Deploys a crashing version on another volume, which the database may already use, with an automatic rollback. */
  const crashOnOtherVolume = async (isInUse: boolean) => {
    // A rollback would keep a volume at a new path.
    file.path = `/${file.volume}`;
    file.volume = file.volume === "data" ? "pgdata" : "data";
    if (isInUse) {
      app.deployWithDocker();
      await Bun.sleep(30_000);
    }
    await crashLate();
  };

  /** The automatic rollback then returns to a revision that has the former name. */
  const crashAfterRename = async () => {
    app.deploy();
    await Bun.sleep(30_000);
    file.name = file.name === "db" ? "postgres" : "db";
    app.deployWithDocker();
    await Bun.sleep(30_000);
    await crashLate();
  };

  const crashLate = async () => {
    file.image = LATE_CRASHING_IMAGE;
    try {
      app.deploy({ supervision: { onFailure: "rollback", stableMs: 30_000 } });
    } finally {
      file.image = "db:1";
    }
    await Bun.sleep(60_000);
  };

  let refusals: string[] = [];
  /** Runs the first command of the advice that shoal accepts. Returns false if there is none. */
  const follow = async (service: Service, advice: string, isRefusal = false): Promise<boolean> => {
    refusals = [];
    const ways: (() => Promise<void> | void)[] = [];
    if (
      /shoal volume restore|repeat the restore/.test(advice) &&
      service.spec.Labels?.[REPOSITORY_LABEL]
    )
      ways.push(() => restore(service, { isLostOnly: true }));
    for (const [, name = "", node = "", flag] of advice.matchAll(
      /shoal volume accept (\S+) --node ([\w-]+)( --force)?/g,
    ))
      ways.push(() => accept(name, node, flag !== undefined));
    /** The other nodes that a user would try where the advice leaves the choice. */
    const retries: typeof ways = [];
    for (const [, name = "", slot = "", node = "", flag] of advice.matchAll(
      /shoal slots move (\S+) (\d+) --node ([\w-]+)(?: (--force|--with-data))?/g,
    )) {
      const target = node === "NODE" ? any(view.nodes()).id : node;
      ways.push(() => moveSlot(name, slot, target, flag));
      for (const { id } of node === "NODE" ? view.nodes() : [])
        if (id !== target) retries.push(() => moveSlot(name, slot, id, flag));
    }
    for (const [, name = "", node = "", flag] of advice.matchAll(
      /shoal volume rm (\S+) --node ([\w-]+)( --force)?/g,
    ))
      ways.push(() => removeCopy(name, node, flag !== undefined));
    for (const [, name = "", ...hosts] of advice.matchAll(
      /shoal volume move (\S+) --from ([\w-]+) --node ([\w-]+)/g,
    )) {
      const [sourceId = "", targetId = ""] = hosts.map(
        (host) => sim.hosts.find((it) => it.name === host)?.id,
      );
      retries.push(() =>
        start(
          newVolumeMove(view, {
            id: newId(random),
            sourceId,
            targetId,
            names: [name],
            nowMs: sim.nowMs(),
          }),
        ),
      );
    }
    const first = Math.floor(random.next() * ways.length);
    for (const way of [...ways.slice(first), ...ways.slice(0, first), ...retries])
      if (await attempt("advice", way)) return true;
    // A slot with a volume and a directory may need two decisions, and the refusal names the first.
    return sim.hasEdits === true && !isRefusal && follow(service, refusals.join(". "), true);
  };
  /** Runs the restore that the refusal of `--all` has offered instead. */
  const followRefusal = async (): Promise<boolean> => {
    const [, name = "", slotKey] =
      /"shoal volume restore (\S+) --slot (\d+)"/.exec(refusals.join()) ?? [];
    const service = view.serviceByName(name);
    return !!service && !!slotKey && attempt("advice", () => restore(service, { slotKey }));
  };
  const attempt = async (name: string, run: () => Promise<void> | void): Promise<boolean> => {
    sim.count(`${name} tried`);
    const names = () =>
      view
        .services()
        .map(({ spec }) => `${spec.Labels?.[ROLE_LABEL]}=${spec.Name}`)
        .join();
    try {
      sim.trace(`> ${name}`);
      await run();
    } catch (error) {
      if (!(error instanceof Error && "code" in error)) throw error;
      refusals.push(error.message);
      sim.trace(`  refused: ${error.message}`);
      return false;
    }
    sim.trace(`  ${names()} ${JSON.stringify(file)}`);
    sim.count(`${name} accepted`);
    return true;
  };

  return {
    commands,
    backedUp,
    backUp,
    migrate,
    undo,
    crashOnOtherVolume,
    crashAfterRename,
    checkPlans,
    attempt,
    follow,
    followRefusal,
    moveAnywhere,
    deploy,
    setAvailability,
  };
}
