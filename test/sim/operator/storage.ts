/** What the drivers ask of the hosts: restic jobs, transfers and deletions, with the guards of the real nodes. */
import type { SnapshotQuery } from "../../../agent/features/volumes/backups/former-names.ts";
import type { SendJob } from "../../../agent/features/volumes/backups/job-client.ts";
import { incompleteTags, tagValue } from "../../../agent/features/volumes/backups/snapshot-tags.ts";
import type {
  AskToInspect,
  AskToRemove,
} from "../../../agent/features/volumes/inventory/removal-driver.ts";
import type { MoveNodes } from "../../../agent/features/volumes/move/nodes.ts";
import { asOverwritten } from "../../../agent/platform/engine/volume-markers.ts";
import { ClusterError, refusal } from "../../../core/errors.ts";
import type { VolumeCopy } from "../../../core/objects/volume.ts";
import { hasOwnData, lossOf, startProblem } from "../../../core/volumes/loss.ts";
import type { BackupJob, JobResult, JobStatus, Series } from "../../../net/rpc/backup-schemas.ts";
import { simStamp } from "../cluster/volumes.ts";
import { deleteDisk, ensureDisk, isMounted } from "./hosts.ts";
import { contains, type Ledger } from "./ledger.ts";
import { chance, fail, type Disk, type Host, ROLE_LABEL, type Sim, type Token } from "./types.ts";

export type Storage = ReturnType<typeof createStorage>;

export function createStorage(sim: Sim, ledger: Ledger) {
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

  const save = (host: Host, { tags }: Series, names: string[], mayFail: boolean): JobResult => {
    if (repository.trouble === "full") throw refusal("the disk is full");
    const isPartial = mayFail && chance(sim, 0.05);
    const id = String(nextId++).padStart(8, "0").padEnd(64, "0");
    const contents = new Map(names.map((name) => [name, existing(host, name).content]));
    const all = isPartial ? incompleteTags(tags) : tags;
    const snapshot = { id, atMs: sim.nowMs() + nextId / 1_000, tags: all, contents, isPartial };
    repository.snapshots.push(snapshot);
    sim.trace(
      `saved ${id.slice(0, 8)} ${[...contents].map(([name, it]) => `${name}=${it?.id}`).join(" ")}: ${tags.join(" ")}`,
    );
    const labels = sim.view.serviceByName(tagValue(snapshot, "service"))?.spec.Labels;
    if (mayFail && !isPartial) ledger.saved(host, snapshot, labels?.[ROLE_LABEL] ?? "");
    return isPartial ? { snapshotId: id, warning: "a file is unreadable" } : { snapshotId: id };
  };
  const select = (tags: readonly string[]) =>
    repository.snapshots.filter((it) => tags.every((tag) => it.tags.includes(tag)));
  const snapshotOf = (id: string) => {
    const snapshot = repository.snapshots.find((it) => it.id === id);
    if (!snapshot) throw refusal("the snapshot is not in the repository");
    return snapshot;
  };

  const runJob = (host: Host, job: BackupJob): JobResult => {
    if (job.type === "list" && (!repository.exists || repository.trouble === "missing")) {
      if (job.mustExist || !job.shouldPrepare) throw refusal("there is no repository");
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
    if (repository.trouble === "missing") throw refusal("there is no repository");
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
    if (job.type === "save-dump" || job.type === "load" || job.type === "verify")
      throw refusal("dumps are not simulated");
    const names = job.volumes.map(({ name }) => name);
    if (job.type === "save-files") {
      for (const expected of job.expected ?? []) {
        const problem = startProblem(expected, { marker: existing(host, expected.name).marker });
        if (problem !== undefined) throw refusal(problem);
      }
      return save(host, job.series, names, true);
    }
    const { contents } = snapshotOf(job.snapshotId);
    if (job.type === "prepare-restore") {
      for (const name of names) ensureDisk(host, name);
      const hasContent = names.map((name) => unmounted(host, name)).some((it) => it.content);
      return hasContent ? save(host, job.safety, names, false) : {};
    }
    const isBroken = chance(sim, 0.05);
    for (const { name, source } of job.volumes) {
      const disk = unmounted(host, name);
      const marker = job.shouldStamp ? asOverwritten(disk.marker) : undefined;
      if (marker) disk.marker = marker;
      overwrite(disk, contents.get(source), isBroken, `a restore on ${host.name}`);
      if (!isBroken) ledger.decided(host, name);
    }
    if (isBroken) throw refusal("restic failed");
    return {};
  };

  const send: SendJob = async (nodeId, { id, job, shouldAbort }) => {
    await Bun.sleep(400);
    const host = sim.hosts.find((it) => it.id === nodeId);
    if (!host?.session.isOpen) return { problem: "it is not connected" };
    if (jobs.get(id)?.agentAtMs !== host.agentAtMs) jobs.delete(id);
    const durationMs = sim.random.next() * (repository.trouble === "slow" ? 20_000 : 1_500);
    const entry = jobs.getOrInsert(id, {
      host,
      endsAtMs: sim.nowMs() + durationMs,
      agentAtMs: host.agentAtMs,
    });
    if (shouldAbort) entry.status ??= { error: "the job was aborted" };
    if (!entry.status && sim.nowMs() >= entry.endsAtMs) {
      try {
        const result = runJob(host, job);
        entry.status = { result };
        for (const { name } of job.type === "restore" && job.shouldStamp ? job.volumes : [])
          (result.stamps ??= []).push({ name, marker: await stamp(host, name) });
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        entry.status = { error: error.message };
      }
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
