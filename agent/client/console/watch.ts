/** Polls the cluster once per second while any page is subscribed, and sends the subscribers the changes. */
import { ClusterError } from "../../../core/errors.ts";
import { changesOf, CURSOR_HEADER } from "../../specs/overview-changes.ts";
import type { OverviewChanges } from "../../specs/overview.ts";
import { type ClusterApi, messageOf, textOf } from "../api-client.ts";
import { createHealthReader } from "../health-reader.ts";
import { applyUpdate, emptyClusterState, partsOf, unknownHealth } from "./model/cluster-state.ts";
import type { ClusterState, Parts, Update } from "./messages/cluster.ts";
import { poll, POLL_TIMES, type PollApi, type PollTimes } from "./poll.ts";

/** After a changed overview, the pause grows with its size, which bounds the load on the manager. */
const TASKS_PER_PERIOD = 5_000;
const START: Position = { etag: "", cursor: "none" };

type Subscriber = (update: Update) => void;
export type Watch = {
  /**
   * Subscribes to updates: calls `onUpdate` with the full state once there is one, and then with each change. Returns a
   * function that unsubscribes.
   */
  follow(onUpdate: Subscriber): () => void;
};

export function createWatch(api: ClusterApi, times: Partial<PollTimes> = {}): Watch {
  const subscribers = new Set<Subscriber>();
  /** The state exists only while it is being polled, so a new subscriber cannot get the state of an earlier visit. */
  let polling: Polling | undefined;
  return {
    follow: (onUpdate) => {
      polling ??= startPolling(api, { ...POLL_TIMES, ...times }, (update) => {
        for (const subscriber of subscribers) subscriber(update);
      });
      subscribers.add(onUpdate);
      const full = polling.fullUpdate();
      if (full) onUpdate(full);
      return () => {
        subscribers.delete(onUpdate);
        if (subscribers.size > 0) return;
        polling?.stop();
        polling = undefined;
      };
    },
  };
}

type Polling = {
  /** Returns undefined until the first poll has succeeded or failed. */
  fullUpdate(): Update | undefined;
  stop(): void;
};

function startPolling(api: ClusterApi, times: PollTimes, send: Subscriber): Polling {
  const abort = new AbortController();
  const state = emptyClusterState();
  let position = START;
  // The reader's background requests outlive a poll, so each request has its own timeout.
  const readHealth = createHealthReader({
    json: (path) =>
      api.json(path, {
        signal: AbortSignal.any([abort.signal, AbortSignal.timeout(times.timeoutMs)]),
      }),
  });

  const isLoaded = () => state.cluster !== undefined || state.failure !== "";
  const fullUpdate = (): Update => ({
    nodes: Object.fromEntries(state.nodes),
    services: Object.fromEntries(state.services),
    tasks: Object.fromEntries(state.tasks),
    ...(state.cluster ? { cluster: state.cluster } : {}),
    ...(state.health ? { health: state.health } : {}),
    failure: state.failure,
  });
  const publish = (update: Update) => {
    for (const field of ["cluster", "health", "failure"] as const) {
      if (Bun.deepEquals(update[field], state[field])) delete update[field];
    }
    if (Object.keys(update).length === 0) return;
    const hadState = state.cluster !== undefined;
    applyUpdate(state, update);
    if (isLoaded()) send(hadState ? update : fullUpdate());
  };

  void poll(
    api,
    {
      read: (pollApi) => Promise.all([readOverview(pollApi, position), readStatus(pollApi)]),
      onResult: ([overview, cluster]) => {
        position = overview?.position ?? position;
        const { body } = overview ?? {};
        const changes = body && ("changes" in body ? body.changes : changesOf(state, body));
        publish({ ...changes, cluster, failure: "" });
      },
      onFailure: (failure) => {
        publish({ failure });
        void api.reconnect?.();
      },
      periodsAfter: ([overview]) =>
        Math.max(1, (overview ? state.tasks.size : 0) / TASKS_PER_PERIOD),
    },
    times,
    abort.signal,
  );
  // The health report has its own loop. It queries other nodes, which must not delay the first page, and it must be
  // able to explain why the overview fails.
  void poll(
    api,
    {
      read: () =>
        readHealth(state.cluster && state.failure === "" ? { overview: partsOf(state) } : {}),
      onResult: (health) => publish({ health }),
      onFailure: (reason) => publish({ health: unknownHealth(state.health, reason) }),
    },
    times,
    abort.signal,
  );
  return { fullUpdate: () => (isLoaded() ? fullUpdate() : undefined), stop: () => abort.abort() };
}

async function bodyOf(response: Response): Promise<unknown> {
  const text = await textOf(response);
  if (response.ok) return JSON.parse(text);
  throw new ClusterError("docker", messageOf(text) || `status ${response.status}`);
}

type Position = { etag: string; cursor: string };
type OverviewBody = Parts | { changes: OverviewChanges };

/** Returns undefined if the overview still has this ETag. A manager that does not know the cursor sends everything. */
async function readOverview(
  api: PollApi,
  { etag, cursor }: Position,
): Promise<{ position: Position; body: OverviewBody } | undefined> {
  const headers = { [CURSOR_HEADER]: cursor, ...(etag !== "" && { "if-none-match": etag }) };
  const response = await api.call("/shoal/v1/picture", { headers });
  if (response.status === 304) return undefined;
  const position = {
    etag: response.headers.get("etag") ?? "",
    cursor: response.headers.get(CURSOR_HEADER) ?? START.cursor,
  };
  return { position, body: (await bodyOf(response)) as OverviewBody };
}

type Status = {
  version: string;
  raft: {
    leaderId: string | null;
    members: { nodeId: string; isReachable?: boolean; isLearner: boolean }[];
  } | null;
};

async function readStatus(api: PollApi): Promise<ClusterState> {
  const { version, raft } = (await bodyOf(await api.call("/shoal/v1/status"))) as Status;
  return {
    version,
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
