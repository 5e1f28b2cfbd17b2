/** Polls the cluster once per second while any page is subscribed, and sends the subscribers the changes. */
import { ClusterError } from "../../../core/errors.ts";
import { type ClusterApi, messageOf, textOf } from "../api-client.ts";
import type { NodeUsage } from "../../../net/rpc/methods.ts";
import type { ClusterState, Parts, Update } from "./messages/cluster.ts";
import { fullHosts } from "./usage.ts";

const PERIOD_MS = 1_000;
const RETRY_MS = 2_000;
/** Interval between checks for nearly full disks and memory on the hosts. It is long because both fill up slowly. */
const FULL_PERIOD_MS = 30_000;
const KINDS = ["nodes", "services", "tasks"] as const;

type Known = Record<(typeof KINDS)[number], Map<string, string>>;
export type Watch = {
  /**
   * Subscribes to updates: calls `onUpdate` with the full state, and then with each change. Returns a function that
   * unsubscribes.
   */
  follow(onUpdate: (update: Update) => void): () => void;
};

export function createWatch(api: ClusterApi): Watch {
  const subscribers = new Set<(update: Update) => void>();
  /** The JSON of each object as it was last sent to the subscribers, used to detect changes. */
  const known: Known = { nodes: new Map(), services: new Map(), tasks: new Map() };
  let cluster = "";
  let failure = "";
  let etag = "";
  let isRunning = false;
  let full: ClusterState["full"];
  let fullAtMs = Number.NEGATIVE_INFINITY;

  /**
   * Checks for hosts whose disk or memory is nearly full. The check queries every host. It runs in the background, so
   * that a slow host cannot delay the once-per-second poll.
   */
  const checkCapacity = async () => {
    if (performance.now() - fullAtMs < FULL_PERIOD_MS) return;
    fullAtMs = performance.now();
    try {
      full = fullHosts((await api.json("/shoal/v1/use")) as NodeUsage[]);
    } catch (error) {
      // Ignore the error: older managers lack this route, and the main poll reports any other failure.
      if (!(error instanceof ClusterError)) throw error;
      full = undefined;
    }
  };

  const poll = async (): Promise<Update> => {
    const response = await api.call("/shoal/v1/picture", {
      headers: etag === "" ? {} : { "if-none-match": etag },
    });
    const text = await textOf(response);
    if (!response.ok && response.status !== 304) {
      throw new ClusterError("docker", messageOf(text) || `status ${response.status}`);
    }
    void checkCapacity();
    const state = {
      ...clusterState(await api.json("/shoal/v1/status")),
      ...(full === undefined || full.length === 0 ? {} : { full }),
    };
    // Nothing below this line may throw. changesOf() records the changed objects as already sent, so after an exception
    // the subscribers would never receive them.
    const update: Update = {};
    if (response.ok) {
      etag = response.headers.get("etag") ?? "";
      Object.assign(update, changesOf(known, JSON.parse(text) as Parts));
    }
    const stateText = JSON.stringify(state);
    if (stateText !== cluster) update.cluster = state;
    cluster = stateText;
    return update;
  };

  const publish = (update: Update) => {
    if (Object.keys(update).length === 0) return;
    for (const onUpdate of subscribers) onUpdate(update);
  };

  const run = async () => {
    isRunning = true;
    while (subscribers.size > 0) {
      let waitMs = PERIOD_MS;
      try {
        const update = await poll();
        publish(failure === "" ? update : { ...update, failure: "" });
        failure = "";
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        if (error.message !== failure) publish({ failure: error.message });
        failure = error.message;
        waitMs = RETRY_MS;
      }
      await Bun.sleep(waitMs);
    }
    isRunning = false;
  };

  return {
    follow: (onUpdate) => {
      onUpdate(fullUpdate(known, cluster, failure));
      subscribers.add(onUpdate);
      if (!isRunning) void run();
      return () => void subscribers.delete(onUpdate);
    },
  };
}

/** Returns the objects that have changed since they were last recorded in `known`, and updates `known`. */
export function changesOf(known: Known, parts: Parts): Update {
  const update: Record<string, Record<string, unknown>> = {};
  for (const kind of KINDS) {
    const before = known[kind];
    const removed = new Set(before.keys());
    const changes: Record<string, unknown> = {};
    for (const object of parts[kind]) {
      const text = JSON.stringify(object);
      removed.delete(object.id);
      if (before.get(object.id) === text) continue;
      before.set(object.id, text);
      changes[object.id] = object;
    }
    for (const id of removed) {
      before.delete(id);
      changes[id] = null;
    }
    if (Object.keys(changes).length > 0) update[kind] = changes;
  }
  return update;
}

function fullUpdate(known: Known, cluster: string, failure: string): Update {
  const all = KINDS.map((kind) => [
    kind,
    Object.fromEntries([...known[kind]].map(([id, text]) => [id, JSON.parse(text) as unknown])),
  ]);
  return {
    ...(Object.fromEntries(all) as Update),
    ...(cluster === "" ? {} : { cluster: JSON.parse(cluster) as ClusterState }),
    failure,
  };
}

type Status = {
  version: string;
  node: {
    error?: string;
    disk?: { state: string; freeBytes: number };
    certificate?: { notAfterMs?: number; error?: string };
  };
  raft: {
    leaderId: string | null;
    members: { nodeId: string; isReachable?: boolean; isLearner: boolean }[];
  } | null;
  raftError: { message: string } | null;
};

function clusterState(response: unknown): ClusterState {
  // `response` is the body of GET /shoal/v1/status.
  const { version, node, raft, raftError } = response as Status;
  const troubles = [node.error, raftError?.message].filter((text) => text !== undefined);
  if (node.disk && node.disk.state !== "ok")
    troubles.push(
      `The disk of the connected manager is ${node.disk.state === "low" ? "nearly full" : "full"}`,
    );
  return {
    version,
    troubles: [...new Set(troubles)],
    // Leave out Raft learners, which are still catching up and have no vote.
    managers: (raft?.members ?? [])
      .filter(({ isLearner }) => !isLearner)
      .map(({ nodeId, isReachable }) => ({
        nodeId,
        isLeader: nodeId === raft?.leaderId,
        isReachable: nodeId === raft?.leaderId || isReachable !== false,
      })),
  };
}
