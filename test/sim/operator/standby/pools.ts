/** `StandbyNodes` on tokens, with the checks of source.ts and held-copies.ts in agent/features/volumes/standby. */
import { ageBetween } from "../../../../agent/features/volumes/standby/held-copies.ts";
import {
  type AnswerOf,
  type Manifest,
  type ParamsOf,
  type StandbyCall,
  type StandbyNodes,
} from "../../../../agent/features/volumes/standby/protocol.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { isSameData } from "../../../../core/objects/volume.ts";
import { asideName } from "../../../../core/standby/advice.ts";
import { copyProblem } from "../../../../core/standby/failover.ts";
import { LOSS_TEXTS, lossOf } from "../../../../core/volumes/loss.ts";
import { within } from "../../../../net/wait.ts";
import { simStamp } from "../../cluster/volumes.ts";
import { deleteDisk, ensureDisk, isMounted } from "../hosts.ts";
import { chance, type Disk, fail } from "../types.ts";
import type { Ledger } from "./ledger.ts";
import {
  type Agent,
  between,
  type Cluster,
  type Contents,
  type Machine,
  type Pool,
  send,
  type Term,
  unavailable,
  uptimeMs,
} from "./types.ts";

type Node = { cluster: Cluster; ledger: Ledger; host: Machine; agent: Agent; pool: Pool };
type Stream = { contents: Contents; parent: string | undefined };
type Call = Exclude<StandbyCall, "send" | "receive">;

export const newPool = (): Pool => ({ isFull: false, sent: new Map(), held: new Map() });

function requireRoom({ pool }: Node): void {
  if (pool.isFull) throw refusal("its pool is nearly full");
}

function requireUnmounted({ host }: Node, name: string): void {
  if (isMounted(host, name)) throw new ClusterError("busy", `a container mounts ${name}`);
}

function requireRecorded({ host }: Node, { name, marker }: Omit<ParamsOf<"fill">, "group">): Disk {
  const disk = host.volumes.get(name);
  const loss = lossOf(marker, disk && { marker: disk.marker });
  if (!disk || loss) throw refusal(`volume ${name} ${LOSS_TEXTS[loss ?? "missing"]}`);
  return disk;
}

/** Takes a moment, in which the agent may die or the pool may go. */
async function work({ cluster, host, pool }: Node, msMax: number): Promise<void> {
  await Bun.sleep(between(cluster, 0, msMax));
  if (host.pool !== pool || pool.hidden) throw refusal("its pool is not mounted");
}

const now = ({ cluster, host }: Node) => ({
  bootId: String(host.boot?.atMs),
  uptimeMs: uptimeMs(cluster, host),
  atMs: Date.now(),
});

function heldCopy(node: Node, id: string) {
  const { manifest } = node.pool.held.get(id) ?? {};
  if (!manifest) return undefined;
  const { takenAt, ...rest } = manifest;
  return { ...rest, ageMs: ageBetween(takenAt, now(node)) };
}

function contentsOf({ pool }: Node, id: string): Contents {
  const { manifest, snapshots } = pool.held.get(id) ?? {};
  return snapshots?.get(manifest?.snapshot ?? "") ?? new Map();
}

const isEmpty = ({ group, content }: Disk) => !group && !content;

function claimVolume(node: Node, name: string, group?: string): Disk {
  const disk = ensureDisk(node.host, name);
  requireUnmounted(node, name);
  const isOwn = group !== undefined && disk.group === group;
  if ((disk.marker && !disk.marker.isStale) || !(isOwn || isEmpty(disk)))
    throw refusal(`volume ${name} now has other data, which a promotion never overwrites`);
  return disk;
}

/** `names` maps the copy's volumes to the ones that get their data. */
async function materialize(node: Node, id: string, group: string, names: [string, string][]) {
  const contents = contentsOf(node, id);
  for (const [, name] of names) claimVolume(node, name, group);
  for (const [from, name] of names) {
    await work(node, 300);
    const disk = ensureDisk(node.host, name);
    const before = disk.content;
    Object.assign(disk, { content: contents.get(from), group, isPartial: false });
    node.ledger.destroyed(before, `a promotion on ${node.host.name}`);
    node.host.reporter?.volumesChanged();
  }
}

async function sendSnapshot(node: Node, params: ParamsOf<"send">): Promise<Stream> {
  const { host, pool, cluster } = node;
  const { standby, volumes, snapshot, parent, stage } = params;
  const isFinal = stage === "final";
  if (stage === undefined) requireRoom(node);
  const [group = ""] = snapshot.split("-");
  const check = ({ name, data, marker }: (typeof volumes)[number]) => {
    const disk = requireRecorded(node, { name, marker });
    if (!disk.marker || disk.marker.isStale || !isSameData(disk.marker.data, data))
      throw new ClusterError("busy", `volume ${name} does not have the recorded data`);
    if (disk.group !== group) throw refusal(`volume ${name} is not in the pool`);
    if (isFinal) requireUnmounted(node, name);
    return { name, disk };
  };
  for (const { name, disk } of volumes.map(check)) {
    host.sentTo.set(name, standby);
    if (isFinal) disk.sent = { content: disk.content };
  }
  await work(node, 200);
  const hasParent = parent !== undefined && pool.sent.get(standby.id)?.has(parent);
  pool.sent.set(standby.id, new Set(hasParent ? [parent, snapshot] : [snapshot]));
  const inGroup = [...host.volumes].filter(([, disk]) => disk.group === group);
  volumes.forEach(check);
  cluster.count(hasParent ? "incremental pass" : "full pass");
  const contents = new Map(inGroup.map(([name, { content }]) => [name, content]));
  return { contents, parent: hasParent ? parent : undefined };
}

async function receive(node: Node, { id, snapshot }: ParamsOf<"receive">, stream: Stream) {
  const { cluster, pool } = node;
  const { manifest, snapshots } = pool.held.getOrInsert(id, { snapshots: new Map() });
  if (manifest?.snapshot === snapshot) throw refusal(`${snapshot} has been received before`);
  for (const name of snapshots.keys()) if (name !== manifest?.snapshot) snapshots.delete(name);
  requireRoom(node);
  if (stream.parent !== undefined && !snapshots.has(stream.parent))
    throw refusal("btrfs receive: cannot find parent subvolume");
  await work(node, stream.parent === undefined ? 4_000 : 1_000);
  if (chance(cluster, 0.03)) throw unavailable("the transfer was interrupted");
  snapshots.set(snapshot, stream.contents);
}

const HANDLERS: {
  [Name in Call]: (node: Node, params: ParamsOf<Name>) => Promise<AnswerOf<Name>>;
} = {
  fill: async (node, params) => {
    const { name, group, sinceMs } = params;
    const startedAtMs = Date.now();
    if (requireRecorded(node, params).group === group) return { startedAtMs };
    if (sinceMs !== undefined) requireUnmounted(node, name);
    requireRoom(node);
    await work(node, 3_000);
    if (sinceMs === undefined) return { startedAtMs };
    requireUnmounted(node, name);
    requireRecorded(node, params).group = group;
    return { startedAtMs };
  },
  confirm: async (node, { name, data }) => {
    const { marker } = requireRecorded(node, { name });
    if (!isSameData(marker?.data, data) || marker?.isIncomplete)
      throw refusal(`volume ${name} ${LOSS_TEXTS.other}`);
    return {};
  },
  open: async (node, { id, sourceId, index }) => {
    await node.agent.grants.open(id, sourceId, index);
    return { now: now(node), copy: heldCopy(node, id) };
  },
  commit: async (node, { id, manifest }) => {
    const held = node.pool.held.get(id);
    const other = held?.manifest?.volumes.find(({ name, data }) =>
      manifest.volumes.some((it) => it.name === name && !isSameData(it.data, data)),
    );
    if (other) throw refusal(`its standby copy has other data of volume ${other.name}`);
    const contents = held?.snapshots.get(manifest.snapshot);
    if (!held || !contents) throw unavailable("the transfer was interrupted");
    const before = node.ledger.partsOf(held);
    Object.assign(held, { manifest, snapshots: new Map([[manifest.snapshot, contents]]) });
    for (const content of before) node.ledger.destroyed(content, `a pass to ${node.host.name}`);
    return {};
  },
  list: async (node, { sentIds }) => {
    const { pool, host } = node;
    for (const id of pool.sent.keys()) if (sentIds && !sentIds.includes(id)) pool.sent.delete(id);
    const ids = new Set([...pool.held.keys(), ...host.grants.keys()]);
    return { copies: [...ids].map((id) => ({ id, copy: heldCopy(node, id) })) };
  },
  refuse: async (node, { id, index }) => ({
    waitMs: await node.agent.grants.refuse(id, index),
    copy: heldCopy(node, id),
  }),
  promote: async (node, { id, group, volumes, snapshot, ageMsMax }) => {
    const { cluster, host } = node;
    const [held, copy] = [node.pool.held.get(id), heldCopy(node, id)];
    const problem = copyProblem(copy, volumes, ageMsMax);
    if (problem !== undefined || !held?.manifest) throw refusal(problem ?? "");
    if ((snapshot ?? copy?.snapshot) !== copy?.snapshot)
      throw new ClusterError("busy", "its standby copy is not that of the last pass");
    held.manifest = { ...held.manifest, group } satisfies Manifest;
    node.ledger.promoted(host, group, copy?.ageMs);
    const names = volumes.map(({ name }): [string, string] => [name, name]);
    await materialize(node, id, group, names);
    const stamps: AnswerOf<"promote">["stamps"] = {};
    for (const [name] of names) stamps[name] = await simStamp(host, name, newId(cluster.random));
    return { stamps, ageMs: copy?.ageMs };
  },
  drop: async (node, { id, kept, snapshot }) => {
    const held = node.pool.held.get(id);
    if (held?.manifest?.snapshot !== snapshot)
      throw new ClusterError("busy", "the copy has changed meanwhile");
    const names = (held?.manifest?.volumes ?? [])
      .filter(({ name }) => kept.includes(name))
      .map(({ name }): [string, string] => [name, asideName(name, "standby", id)]);
    await materialize(node, id, id, names);
    await node.agent.grants.remove(id);
    node.pool.held.delete(id);
    for (const content of held ? node.ledger.partsOf(held) : [])
      node.ledger.destroyed(content, `a sweep of ${node.host.name}`);
    node.cluster.count(names.length > 0 ? "copy set aside" : "copy dropped");
    return { names: names.map(([, name]) => name) };
  },
  clear: async (node, { name, asideName: aside, isSpare }) => {
    const { host, ledger, cluster } = node;
    const disk = host.volumes.get(name);
    if (disk) {
      requireUnmounted(node, name);
      const { content, group, sent, isPartial = false } = disk;
      const hasLateWrites = sent !== undefined && sent.content !== content;
      if (!isEmpty(disk) && (!isSpare || hasLateWrites)) {
        Object.assign(claimVolume(node, aside), { content, group, isPartial });
        cluster.count("volume set aside");
      }
      deleteDisk(host, name);
      host.sentTo.delete(name);
      if (!isPartial) ledger.destroyed(content, `a promotion on ${host.name}`);
    }
    return { isSetAside: host.volumes.has(aside) };
  },
};

/** Returns the calls of one leader, which reach the nodes that have a session with it. */
export function createStandbyNodes(cluster: Cluster, ledger: Ledger, term: Term): StandbyNodes {
  const request = async <T>(
    nodeId: string,
    { subject, signal }: { subject: string | undefined; signal: AbortSignal },
    handle: (node: Node) => Promise<T>,
  ): Promise<T> => {
    const host = cluster.hosts.find(({ id }) => id === nodeId) ?? fail("no such host");
    const { agent } = host;
    const { session } = agent ?? {};
    const isOpen = () =>
      agent?.process.isAlive && agent.session === session && !session?.isEnded && host.isOn;
    const run = async () => {
      if (!agent || term.number < agent.term) throw unavailable("it has a later leader");
      agent.term = term.number;
      const { pool } = host;
      if (!pool || pool.hidden) throw refusal("its pool is not mounted");
      const result = await handle({ cluster, ledger, host, agent, pool });
      cluster.at("step", host);
      return result;
    };
    try {
      signal.throwIfAborted();
      if (!agent || session?.term !== term || !isOpen() || host.cuts.fromLeader)
        throw unavailable("the node is not connected");
      let isLost = false;
      const answer = send(
        cluster,
        [term.process, agent.process],
        async () => ({
          result: await (subject === undefined ? run() : agent.inTurn(subject, run)),
        }),
        () => {
          isLost = host.cuts.toLeader === true;
          return isLost ? undefined : 5;
        },
      );
      for (;;) {
        const done = await within(answer, 1_000);
        signal.throwIfAborted();
        if (done) return done.result;
        if (isLost || !isOpen()) throw unavailable("the stream was closed");
      }
    } catch (error) {
      if (signal.aborted) throw error;
      if (!(error instanceof ClusterError)) {
        // The sweeper would only log it.
        cluster.violation("bug", String(error));
        throw error;
      }
      throw new ClusterError(error.code, `${host.name}: ${error.message}`, { details: { nodeId } });
    }
  };
  return {
    call: (nodeId, name, params, signal) => {
      const { id, name: volume }: { id?: string; name?: string; sentIds?: unknown } = params;
      return request(
        nodeId,
        { subject: name === "confirm" ? undefined : (id ?? volume), signal },
        (node) => {
          if (name !== "open" && name !== "commit" && name !== "list")
            cluster.trace(`  ${node.host.name}: ${name} ${JSON.stringify(params)}`);
          return HANDLERS[name](node, params);
        },
      );
    },
    transfer: async (sourceId, params, signal, onBytes) => {
      const { standby, snapshot } = params;
      const options = { subject: standby.id, signal };
      const stream = await request(sourceId, options, (node) => sendSnapshot(node, params));
      await request(standby.nodeId, options, (node) =>
        receive(node, { id: standby.id, snapshot }, stream),
      );
      onBytes(1);
      return { labels: {}, idMapping: "" };
    },
  };
}
