/**
 * Simulated volumes and their transfer. A volume is a list of rows, to which every running container that mounts it
 * keeps appending. The reporter, the operation runner and the move driver are the real code.
 */
import type { MoveNodes } from "../../../agent/features/volumes/move/nodes.ts";
import {
  type MarkerStore,
  stampVolume,
  type VolumeLocation,
} from "../../../agent/platform/engine/volume-markers.ts";
import { ClusterError } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import type { Marker, VolumeCopy } from "../../../core/objects/volume.ts";
import type { SimContainer } from "./engine.ts";
import type { HostContext, SimHost, SimVolume } from "./host.ts";

const CALL_MS_MAX = 50;
const PASS_MS_MAX = 2_500;

export function volumeNamesOf({ body }: SimContainer): string[] {
  const mounts: Record<string, unknown>[] = body.HostConfig.Mounts ?? [];
  return mounts.filter(({ Type }) => Type === "volume").map(({ Source }) => String(Source));
}

/** Returns the volume, which is created if it is missing, as the engine does for a container that mounts it. */
export function ensureVolume(host: SimHost, name: string): SimVolume {
  return host.volumes.getOrInsert(name, { rows: [] });
}

/**
 * Returns the response to the engine's GET /volumes. The volumes have no mount point, because the reporter would open
 * it, and real I/O completes only after the simulation has ended. An option names them for `simMarkers` instead.
 */
export function volumeListing(host: { volumes: ReadonlyMap<string, unknown> }) {
  const describe = (Name: string) => ({ Name, Driver: "local", Mountpoint: "", Options: { Name } });
  return { Volumes: [...host.volumes.keys()].map(describe) };
}

export function simMarkers(host: {
  volumes: ReadonlyMap<string, { marker?: Marker }>;
}): MarkerStore {
  const find = ({ Options }: VolumeLocation) => host.volumes.get(Options?.["Name"] ?? "");
  return {
    read: async (volume) => find(volume)?.marker,
    write: async (location, marker) => {
      const volume = find(location);
      if (!volume) throw new Error("no such directory");
      volume.marker = marker;
    },
  };
}

export const simStamp = (host: Parameters<typeof simMarkers>[0], Name: string, id: string) =>
  stampVolume({ Mountpoint: "", Options: { Name } }, simMarkers(host), id);

/** Returns the calls that the leader `self` makes to other nodes in `term`, with the guards of the real nodes. */
export function simMoveNodes(self: SimHost, context: HostContext, term: number): MoveNodes {
  const { random, network, hosts } = context;
  const reach = (nodeId: string): SimHost => {
    const host = hosts().find(({ identity }) => identity?.nodeId === nodeId);
    if (!host?.life || !self.life || network.isCut(self.life.process, host.life.process)) {
      throw new ClusterError("unavailable", "the node is not connected");
    }
    if (term < (host.life.transferTerm ?? 0)) {
      throw new ClusterError("unavailable", "the request comes from a former leader");
    }
    host.life.transferTerm = term;
    return host;
  };
  /** Waits, and fails if one of the nodes was lost or its agent restarted meanwhile. */
  const work = async (nodeIds: string[], msMax: number, signal: AbortSignal) => {
    const lives = nodeIds.map((id) => reach(id).life);
    await Bun.sleep(random.next() * msMax);
    signal.throwIfAborted();
    if (nodeIds.some((id, index) => reach(id).life !== lives[index])) {
      throw new ClusterError("unavailable", "the stream was closed");
    }
  };
  const unmounted = ({ nodeId, name }: VolumeCopy): SimVolume => {
    const host = reach(nodeId);
    for (const container of host.engine.containers.values()) {
      if (container.state !== "running" || !volumeNamesOf(container).includes(name)) continue;
      throw new ClusterError("busy", `${container.name} still mounts ${name}`);
    }
    return ensureVolume(host, name);
  };
  return {
    inspect: async ({ nodeId, name }, signal) => {
      await work([nodeId], CALL_MS_MAX, signal);
      const volume = { labels: {}, usedBytes: 1, largestBytes: 1, apparentBytes: 1 };
      const facts = { freeBytes: 2 ** 40, idMapping: "" };
      return reach(nodeId).volumes.has(name) ? { ...facts, volume } : facts;
    },
    pull: (nodeId, _image, signal) => work([nodeId], CALL_MS_MAX, signal),
    create: async ({ nodeId, name }, _labels, signal) => {
      await work([nodeId], CALL_MS_MAX, signal);
      ensureVolume(reach(nodeId), name);
    },
    copy: async ({ sourceId, targetId, name }, { isFinal }, signal) => {
      await work([sourceId, targetId], CALL_MS_MAX, signal);
      const startedAtMs = Date.now();
      const source = isFinal
        ? unmounted({ nodeId: sourceId, name })
        : ensureVolume(reach(sourceId), name);
      const [rows, target] = [[...source.rows], unmounted({ nodeId: targetId, name })];
      // An interrupted pass leaves a partial copy.
      target.rows = rows.slice(0, Math.floor(random.next() * rows.length));
      await work([sourceId, targetId], PASS_MS_MAX, signal);
      target.rows = rows;
      return startedAtMs;
    },
    stamp: async ({ nodeId, name }, signal) => {
      await work([nodeId], CALL_MS_MAX, signal);
      unmounted({ nodeId, name });
      return simStamp(reach(nodeId), name, newId(random));
    },
    verify: async ({ sourceId, targetId, name }, _sinceMs, signal) => {
      await work([sourceId, targetId], CALL_MS_MAX, signal);
      const [source, target] = [sourceId, targetId].map((nodeId) => unmounted({ nodeId, name }));
      return Bun.deepEquals(source?.rows, target?.rows) ? undefined : "rows differ";
    },
  };
}
