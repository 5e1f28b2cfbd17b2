/** What the drivers ask of the hosts: restic jobs, transfers and deletions, with the guards of the real nodes. */
import type { SnapshotQuery } from "../../../agent/features/volumes/backups/former-names.ts";
import type { SendJob } from "../../../agent/features/volumes/backups/job-client.ts";
import {
  incompleteTags,
  isDump,
  tagValue,
} from "../../../agent/features/volumes/backups/snapshot-tags.ts";
import type {
  AskToInspect,
  AskToRemove,
} from "../../../agent/features/volumes/inventory/removal-driver.ts";
import type { MoveNodes } from "../../../agent/features/volumes/move/nodes.ts";
import { asOverwritten } from "../../../agent/platform/engine/volume-markers.ts";
import { ClusterError, refusal } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import type { ExpectedVolume, VolumeCopy } from "../../../core/objects/volume.ts";
import { hasOwnData, lossOf, startProblem } from "../../../core/volumes/loss.ts";
import { volumesOf } from "../../../core/volumes/task-volumes.ts";
import type {
  BackupJob,
  JobResult,
  JobStatus,
  Sandbox,
  Series,
} from "../../../net/rpc/backup-schemas.ts";
import { simStamp } from "../cluster/volumes.ts";
import { deleteDisk, ensureDisk, isMounted } from "./hosts.ts";
import { contains, type DataLedger } from "./ledger.ts";
import {
  chance,
  fail,
  type Disk,
  type Host,
  ROLE_LABEL,
  type SavedSnapshot,
  type Sim,
  type Token,
} from "./types.ts";

const GRADUAL_MS = 2_000;

type Replacement = Extract<BackupJob, { type: "restore" | "load" }>;
const isReplacement = (job: BackupJob) => job.type === "restore" || job.type === "load";
const isStamping = (job: Replacement) => job.type === "load" || job.shouldStamp === true;

export type Storage = ReturnType<typeof createStorage>;

export function createStorage(sim: Sim, ledger: DataLedger) {
  const { repository } = sim;
  const jobs = new Map<
    string,
    { host: Host; endsAtMs: number; agentAtMs: number; status?: JobStatus }
  >();
  /** The copies whose deletion a user has forced. */
  const forced = new Set<string>();
  let nextId = 1;

  const reach = (nodeId: string): Host => {
    const host = sim.hosts.find(({ id }) => id === nodeId);
    if (!host?.session.isOpen) throw new ClusterError("unavailable", "the node is not connected");
    return host;
  };
  const existing = (host: Host, name: string): Disk => {
    const disk = host.volumes.get(name);
    if (!disk) throw refusal(`volume ${name} does not exist on the node`);
    return disk;
  };
  const unmounted = (host: Host, name: string): Disk => {
    if (isMounted(host, name)) throw new ClusterError("busy", `a container mounts ${name}`);
    return existing(host, name);
  };
  let stampCount = 0;
  const stamp = (host: Host, name: string) => simStamp(host, name, `stamp-${++stampCount}`);
  const overwrite = (disk: Disk, content: Token | undefined, isPartial: boolean, how: string) => {
    const before = disk.isPartial ? undefined : disk.content;
    Object.assign(disk, {
      content,
      isPartial,
      isRolledBack: false,
      streak: undefined,
      provenMs: undefined,
    });
    if (!contains(content, before)) ledger.destroyed(before, how);
  };

  const save = (
    host: Host,
    { tags }: Series,
    names: string[],
    kind: "files" | "dump" | "safety",
  ): JobResult => {
    if (repository.trouble === "full") throw refusal("the disk is full");
    const isPartial = kind === "files" && chance(sim, 0.05);
    const id = String(nextId++).padStart(8, "0").padEnd(64, "0");
    const contents = new Map(names.map((name) => [name, existing(host, name).content]));
    const all = isPartial ? incompleteTags(tags) : tags;
    const snapshot = { id, atMs: sim.nowMs() + nextId / 1_000, tags: all, contents, isPartial };
    repository.snapshots.push(snapshot);
    sim.trace(
      `saved ${id.slice(0, 8)} ${[...contents].map(([name, it]) => `${name}=${it?.id}`).join(" ")}: ${tags.join(" ")}`,
    );
    const labels = sim.view.serviceByName(tagValue(snapshot, "service"))?.spec.Labels;
    if (kind !== "safety" && !isPartial) ledger.saved(host, snapshot, labels?.[ROLE_LABEL] ?? "");
    return isPartial ? { snapshotId: id, warning: "a file is unreadable" } : { snapshotId: id };
  };
  const select = (tags: readonly string[]) =>
    repository.snapshots.filter((it) => tags.every((tag) => it.tags.includes(tag)));
  const snapshotOf = (id: string) => {
    const snapshot = repository.snapshots.find((it) => it.id === id);
    if (!snapshot) throw refusal("the snapshot is not in the repository");
    return snapshot;
  };

  const requireExpected = (host: Host, volumes: readonly ExpectedVolume[] = []) => {
    for (const expected of volumes) {
      const problem = startProblem(expected, { marker: existing(host, expected.name).marker });
      if (problem !== undefined) throw refusal(problem);
    }
  };
  /** Returns the volumes' contents. restic finds no files of a volume in a dump, and a load no dump among files. */
  const read = (snapshotId: string, sandbox: Sandbox | undefined): SavedSnapshot["contents"] => {
    const snapshot = snapshotOf(snapshotId);
    if (!sandbox) return isDump(snapshot) ? new Map() : snapshot.contents;
    if (!isDump(snapshot)) throw refusal("the snapshot has no dump");
    const mounted = volumesOf(sandbox.task).map(({ name }) => name);
    if (!snapshot.contents.keys().some((name) => mounted.includes(name)))
      throw refusal("the service has written nothing to the volume");
    return snapshot.contents;
  };
  const diskIds = new Map<Disk, number>();
  const diskIdOf = (host: Host, { volumes }: Pick<Replacement, "volumes">) =>
    volumes.map(({ name }) => diskIds.getOrInsert(existing(host, name), diskIds.size)).join();
  const isSwapped = (host: Host, job: Replacement) =>
    job.diskId !== undefined && job.diskId !== diskIdOf(host, job);
  const replace = (host: Host, job: Replacement, isBroken: boolean) => {
    const contents = read(job.snapshotId, job.type === "load" ? job.sandbox : undefined);
    for (const { name, source } of job.volumes) {
      const disk = unmounted(host, name);
      const marker = isStamping(job) ? asOverwritten(disk.marker) : undefined;
      if (marker) disk.marker = marker;
      overwrite(disk, contents.get(source), isBroken, `a restore on ${host.name}`);
      if (!isBroken) ledger.decided(host, name);
    }
  };

  const runJob = (host: Host, job: BackupJob): JobResult => {
    if (job.type === "list" && (!repository.exists || repository.trouble === "missing")) {
      if (job.mustExist || !job.shouldPrepare) throw refusal(PEER_ERROR_TEXTS.noRepository);
      const service = job.tags.find((tag) => tag.startsWith("service=")) ?? "";
      const isKnown = select([service]).some(
        ({ contents, atMs }) =>
          !ledger.isForgotten(atMs) &&
          contents
            .entries()
            .some(
              ([name, it]) =>
                it && contains(host.volumes.get(name)?.content, it) && isMounted(host, name),
            ),
      );
      const isForced = sim.view
        .operations()
        .some(
          ({ state, details }) =>
            state === "running" && details.kind === "backup" && details.isForced,
        );
      if (isKnown && !isForced)
        sim.violation("vanished-repository", `${service} gets a new repository`);
      if (repository.trouble === "missing") throw refusal("the file system is read-only");
      repository.exists = true;
      return { snapshots: [], isNewRepository: true };
    }
    if (repository.trouble === "missing") throw refusal(PEER_ERROR_TEXTS.noRepository);
    if (job.type === "list") {
      const found = [job.tags, ...(job.alternatives ?? [])].flatMap(select);
      return { snapshots: repository.snapshots.filter((it) => found.includes(it)) };
    }
    if (job.type === "forget") {
      const old = select(job.tags).slice(0, -(job.keep.last ?? 1));
      repository.snapshots = repository.snapshots.filter((it) => !old.includes(it));
      for (const snapshot of old) ledger.expired(snapshot);
      if (old.length > 0) sim.count("expired");
      return {};
    }
    if (job.type === "check") return {};
    if (job.type === "save-dump") {
      requireExpected(host, job.expected);
      const container = host.containers.get(job.containerId);
      if (!container?.isRunning || chance(sim, 0.05)) throw refusal("the dump command failed");
      sim.count("dump saved");
      return save(host, job.series, container.names, "dump");
    }
    if (job.type === "verify") {
      const contents = read(job.snapshotId, job.load === undefined ? undefined : job.sandbox);
      if (chance(sim, 0.1)) throw refusal("the check failed");
      const missing = job.volumes.find((name) => !contents.has(name));
      if (missing !== undefined)
        sim.violation("false-proof", `a sandbox starts without ${missing}`);
      return {};
    }
    const names = job.volumes.map(({ name }) => name);
    if (job.type === "save-files") {
      requireExpected(host, job.expected);
      return save(host, job.series, names, "files");
    }
    snapshotOf(job.snapshotId);
    if (job.type === "prepare-restore") {
      for (const { name, marker } of job.expected ?? []) {
        const disk = host.volumes.get(name);
        if (!disk?.content && lossOf(marker, disk && { marker: disk.marker }))
          throw refusal(`volume ${name} has been deleted or emptied`);
      }
      for (const name of names) ensureDisk(host, name);
      const hasContent = names.map((name) => unmounted(host, name)).some((it) => it.content);
      if (hasContent && job.unsaved === "refuse") throw refusal("the volume has content");
      const saved = hasContent && !job.unsaved && save(host, job.safety, names, "safety");
      return { ...saved, diskId: diskIdOf(host, job) };
    }
    if (isSwapped(host, job)) {
      sim.count("disk swapped");
      return { isSwapped: true };
    }
    const isBroken = chance(sim, job.type === "load" ? 0.15 : 0.05);
    replace(host, job, isBroken);
    if (job.type === "load") sim.count(isBroken ? "load broken" : "load done");
    if (isBroken) throw refusal(`the ${job.type} failed midway`);
    return {};
  };

  const send: SendJob = async (nodeId, { id, job, shouldAbort }) => {
    await Bun.sleep(400);
    const host = sim.hosts.find((it) => it.id === nodeId);
    if (!host?.session.isOpen) return { problem: "it is not connected" };
    if (jobs.get(id)?.agentAtMs !== host.agentAtMs) jobs.delete(id);
    const durationMs = sim.random.next() * (repository.trouble === "slow" ? 20_000 : 1_500);
    const isNew = !jobs.has(id);
    // Such a job leaves a partial copy from its start, so that any fault can interrupt it.
    const isGradual = sim.hasDumps && isReplacement(job);
    const entry = jobs.getOrInsert(id, {
      host,
      endsAtMs: sim.nowMs() + durationMs + (isGradual ? GRADUAL_MS : 0),
      agentAtMs: host.agentAtMs,
    });
    if (shouldAbort) entry.status ??= { error: "the job was aborted" };
    if (
      sim.view.operation(id.split("/")[0] ?? "")?.details.kind === "verify" &&
      job.type !== "verify"
    )
      sim.violation("live-volume", `a verification sends ${host.name} the job ${job.type}`);
    try {
      if (!entry.status && isNew && isGradual && !isSwapped(host, job)) replace(host, job, true);
      if (!entry.status && sim.nowMs() >= entry.endsAtMs) {
        const result = runJob(host, job);
        entry.status = { result };
        const isDone = isReplacement(job) && !result.isSwapped;
        for (const { name } of isDone && isStamping(job) ? job.volumes : [])
          (result.stamps ??= []).push({ name, marker: await stamp(host, name) });
      }
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      entry.status = { error: error.message };
    }
    return { result: entry.status ?? {} };
  };

  const work = async (nodeIds: string[], msMax: number, signal: AbortSignal) => {
    const sessions = nodeIds.map((id) => reach(id).session);
    await Bun.sleep(sim.random.next() * msMax);
    signal.throwIfAborted();
    if (nodeIds.some((id, index) => reach(id).session !== sessions[index]))
      throw new ClusterError("unavailable", "the stream was closed");
  };
  const nodes: MoveNodes = {
    inspect: async ({ nodeId, name }, signal) => {
      await work([nodeId], 50, signal);
      const volume = { labels: {}, usedBytes: 1, largestBytes: 1, apparentBytes: 1 };
      const facts = { freeBytes: 2 ** 40, idMapping: "" };
      return reach(nodeId).volumes.has(name) ? { ...facts, volume } : facts;
    },
    pull: (nodeId, _image, signal) => work([nodeId], 50, signal),
    create: async ({ nodeId, name }, _labels, signal) => {
      await work([nodeId], 50, signal);
      ensureDisk(reach(nodeId), name);
    },
    copy: async ({ sourceId, targetId, name }, { isFinal, marker, target: known }, signal) => {
      await work([sourceId, targetId], 50, signal);
      const [from, to] = [reach(sourceId), reach(targetId)];
      const source = isFinal ? unmounted(from, name) : existing(from, name);
      const target = unmounted(to, name);
      if (lossOf(marker, { marker: source.marker }) ?? (known && hasOwnData(known, target.marker)))
        throw refusal(`volume ${name} is on another disk than when the move began`);
      const marked = known && asOverwritten(target.marker);
      if (marked) target.marker = marked;
      overwrite(target, source.content, true, `a move to ${to.name}`);
      await work([sourceId, targetId], 4_000, signal);
      target.isPartial = false;
      ledger.moved(from, to, name);
      return Date.now();
    },
    stamp: async ({ nodeId, name }) => {
      unmounted(reach(nodeId), name);
      return stamp(reach(nodeId), name);
    },
    verify: async ({ sourceId, targetId, name }, _sinceMs, signal) => {
      await work([sourceId, targetId], 50, signal);
      const [source, target] = [sourceId, targetId].map((id) => unmounted(reach(id), name));
      return source?.content === target?.content && !target?.isPartial ? undefined : "rows differ";
    },
  };

  const remove = async ({ nodeId, name }: VolumeCopy): ReturnType<AskToRemove> => {
    await Bun.sleep(100);
    const host = sim.hosts.find(({ id }) => id === nodeId);
    if (!host?.session.isOpen) return { problem: "it is not connected" };
    if (isMounted(host, name)) return { result: { state: "in-use" } };
    const disk = host.volumes.get(name);
    deleteDisk(host, name);
    if (forced.has(`${nodeId}.${name}`))
      ledger.givenUp(host, name, disk ?? { content: undefined }, !disk);
    else
      ledger.destroyed(disk?.isPartial ? undefined : disk?.content, `a deletion on ${host.name}`);
    return { result: { state: "removed" } };
  };

  const inspect: AskToInspect = async (nodeId) => {
    const host = sim.hosts.find(({ id }) => id === nodeId);
    if (!host?.session.isOpen) return { problem: "it is not connected" };
    const volumes = [...host.volumes].map(([name, { marker }]) => ({
      name,
      containers: [],
      ...(marker && { marker }),
    }));
    return { result: { volumes } };
  };

  const list = (query: SnapshotQuery) =>
    runJob(sim.hosts[0] ?? fail("no host"), { type: "list", ...query, shouldPrepare: false })
      .snapshots ?? [];

  return { send, nodes, remove, inspect, list, forced };
}
