/**
 * The node's session with the leader: assignments come in, heartbeats and task statuses go out. This file reconnects
 * for as long as the node runs; leader-search.ts chooses the manager, and attempt.ts runs one session.
 *
 * Invariants:
 * 1. There is at most one session. It starts with a complete assignment set, followed by consecutively numbered
 *    updates. The session ends if an update is skipped or never arrives (heartbeat responses carry the last number
 *    sent), or if a heartbeat is not answered. Assignments shared by all nodes are sent as a delta from the previous
 *    session (assignment-cache.ts).
 * 2. Losing the leader loses no state: statuses are queued while disconnected (status-report.ts). The queue is bounded,
 *    but the reconciler reports every status again in a new session.
 */
import { assert } from "../../../core/assert.ts";
import { withJitterMs } from "../../../core/back-off.ts";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import type { unpackUpdate } from "../../../core/leader/worker-update.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { Random } from "../../../core/random.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { ManagerList } from "../../../core/threads/protocol.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { createAssignmentCache } from "./assignment-cache.ts";
import { type OpenSession, startAttempt } from "./attempt.ts";
import { createKnownManagers } from "./known-managers.ts";
import { createLeaderSearch } from "./leader-search.ts";
import {
  causeOf,
  type Rejection,
  rejectionOf,
  isSessionLost,
  type SessionEnd,
} from "./session-end.ts";
import { createStatusReports, type StatusReport } from "./status-report.ts";

const LEADER_CHANGED = "the leader has changed";
const DESCRIPTION_CHANGED = "this node's description has changed";
const CLOSED = "closed locally";
const NO_MANAGER: SessionEnd = { reason: "no manager is known", wasConnected: false };

export type SessionState = "connected" | "disconnected";

export type SessionDeps = {
  /** Returns the managers stored in node.json. */
  managers(): ManagerAddress[];
  connect(addr: string): Promise<RpcConnection>;
  /**
   * Returns the node description to send to the leader. It is called on every connection attempt. If it throws, the
   * connection attempt is retried.
   */
  description(): Promise<NodeDescription>;
  dataPathAddr: string;
  /** The address at which other managers would dial this node if it were a manager. */
  advertiseAddr?: string;
  /**
   * Receives the leader's assignments (this node's desired state) in order. If the message asks for an acknowledgement,
   * call `applied` once the load balancer has been updated.
   */
  onAssignments(message: AssignmentsMessage, applied: () => void): void;
  /** Decodes an assignment update that the leader broadcast to all nodes. @default unpackUpdate */
  unpack?: typeof unpackUpdate;
  /** Called when the leader's list of managers changes. */
  onManagers(managers: ManagerAddress[]): void;
  /** Called with the list of Raft members whenever a response from the leader includes that list. */
  onNamed?(managers: ManagerList): void;
  /**
   * True if this node may connect to the leader through another manager, which acts as a relay. False on managers,
   * which always connect directly.
   */
  readonly mayBeRelayed?: boolean;
  /** Called with the cluster's feature level when a session opens. */
  onLevel?(level: number): void;
  /**
   * Called when the connection state or the disconnect reason changes. `rejection` is set if the managers refuse this
   * node.
   */
  onState(state: SessionState, reason: string | undefined, rejection: Rejection | undefined): void;
  /** Called when the leader rejects a status as malformed. The status is dropped. */
  onStatusRefused?(taskId: string, reason: string): void;
  random: Random;
};

export type Session = {
  close(): void;
  /**
   * Queues task statuses. They are sent in batches within 50 ms and retried until acknowledged. Set `areAll` once every
   * task's status has been queued in this session.
   */
  reportStatuses(statuses: StatusReport[], areAll?: boolean): void;
  isConnected(): boolean;
  /** Returns the session's connection, for other requests to the leader. */
  connection(): RpcConnection | undefined;
  /**
   * Tells the session which manager is the leader according to the local Raft state, and reconnects there immediately.
   * Without this, a partitioned leader would be noticed only through heartbeat timeouts.
   */
  leaderIs(leader: ManagerAddress): void;
  /** Reopens the session with the same manager, in order to send the new `description()`. */
  descriptionChanged(): void;
  /**
   * Resolves once a session is open.
   * @throws {ClusterError} with code `deadline` on timeout. The error includes the reason for the last disconnect.
   */
  waitConnected(timeoutMs: number): Promise<void>;
};

type CurrentSession = OpenSession & { manager: ManagerAddress };

export function startSession(deps: SessionDeps): Session {
  let current: CurrentSession | undefined;
  let isClosed = false;
  /** The connection that is currently being used to open a session. */
  let dialed: RpcConnection | undefined;
  /** A leader that was reported through `leaderIs`, but that no connection attempt has tried yet. */
  let hinted: ManagerAddress | undefined;
  let descriptionChanges = 0;
  const cache = createAssignmentCache();
  const managers = createKnownManagers(deps);
  const search = createLeaderSearch(managers);
  const state = createStateNotifier(deps);
  const backOff = createSleep();
  const reports = createStatusReports<CurrentSession>({
    current: () => current,
    onLost: (session, error) => {
      if (isSessionLost(error)) session.end(causeOf(error));
    },
    onFull: (reason) => current?.end({ reason }),
    onRefused: (taskId, reason) => deps.onStatusRefused?.(taskId, reason),
    crash,
  });

  const attemptOn = (connection: RpcConnection, manager: ManagerAddress) =>
    startAttempt(connection, {
      cache,
      managers,
      unpack: deps.unpack,
      onAssignments: deps.onAssignments,
      onOpen: (session, response) => {
        assert(!current, "a node must not have two open sessions");
        current = { ...session, manager };
        managers.learnNamed(response);
        if (response.level !== undefined) deps.onLevel?.(response.level);
        session.heartbeats.every(response.heartbeatPeriodMs);
        state.notify("connected");
      },
      onReady: () => reports.begin(),
      onEnd: () => {
        current = undefined;
      },
    });

  const runSession = async (target: ManagerAddress): Promise<SessionEnd> => {
    const changesSeen = descriptionChanges;
    const description = await deps.description();
    search.unreachable.add(target.addr);
    const connection = await deps.connect(target.addr);
    search.unreachable.delete(target.addr);
    dialed = connection;
    const attempt = attemptOn(connection, target);
    try {
      // While dialing, the session may have been closed, or the node's description or the leader may have changed.
      if (isClosed) attempt.end({ reason: CLOSED });
      else if (descriptionChanges !== changesSeen) {
        attempt.end({ reason: DESCRIPTION_CHANGED, leader: target });
      } else if (hinted && hinted.nodeId !== connection.peer.nodeId) {
        attempt.end({ reason: LEADER_CHANGED, leader: hinted });
      } else {
        hinted = undefined;
        await attempt.open({
          description,
          ...addressParams(deps, connection),
          mayBeQuiet: true,
          ...(deps.mayBeRelayed && !search.needsDirectSession() ? { mayBeRelayed: true } : {}),
          ...cache.begin(),
        });
      }
      return await attempt.ended;
    } catch (error) {
      attempt.end({ reason: reasonOf(error) });
      throw error;
    } finally {
      dialed = undefined;
    }
  };

  const run = async () => {
    for (;;) {
      const target = search.next(hinted);
      hinted = undefined;
      const end = await (target
        ? runSession(target).catch(failedAttempt)
        : Promise.resolve(NO_MANAGER));
      if (isClosed) return;
      state.notify("disconnected", end.reason, rejectionOf(end));
      const delayMs = search.record(target, end);
      if (delayMs !== undefined && !hinted)
        await backOff.sleep(withJitterMs(delayMs, deps.random.next()));
      if (isClosed) return;
    }
  };
  run().catch(crash);

  return {
    close: () => {
      if (isClosed) return;
      isClosed = true;
      reports.stop();
      current?.end({ reason: CLOSED });
      dialed?.close();
      backOff.wake();
      state.close(CLOSED);
    },
    reportStatuses: (statuses, areAll = false) => {
      if (isClosed) return;
      reports.add(statuses, areAll);
      if (statuses.length > 0) current?.heartbeats.probe();
    },
    isConnected: () => current !== undefined,
    connection: () => current?.connection,
    leaderIs: (leader) => {
      if (current?.connection.peer.nodeId === leader.nodeId) return;
      if (dialed?.peer.nodeId === leader.nodeId) return;
      hinted = leader;
      if (current) current.end({ reason: LEADER_CHANGED, leader });
      // Abort the connection attempt in progress, which may be waiting for a manager that is cut off by a network
      // partition.
      else if (dialed) dialed.close();
      else backOff.wake();
    },
    descriptionChanged: () => {
      descriptionChanges += 1;
      if (current) current.end({ reason: DESCRIPTION_CHANGED, leader: current.manager });
      // Abort the connection attempt in progress, which may already have sent the old description.
      else dialed?.close();
    },
    waitConnected: async (timeoutMs) => {
      if (!current) await state.connected(timeoutMs);
    },
  };
}

function addressParams(
  { dataPathAddr, advertiseAddr }: SessionDeps,
  { localAddress }: RpcConnection,
) {
  return {
    dataPathAddr,
    ...(localAddress === undefined ? {} : { dialsFrom: localAddress }),
    ...(advertiseAddr === undefined ? {} : { advertiseAddr }),
  };
}

function failedAttempt(error: unknown): SessionEnd {
  if (!(error instanceof ClusterError)) throw error;
  return {
    ...causeOf(error),
    isSentToRelay: error.details["isRelay"] === true,
    wasConnected: false,
  };
}

/** A sleep that `wake` ends early. */
function createSleep() {
  let wake: (() => void) | undefined;
  return {
    sleep: (ms: number) =>
      new Promise<void>((resolve) => {
        const timer = setTimeout(resolve, ms);
        wake = () => {
          clearTimeout(timer);
          resolve();
        };
      }),
    wake: () => wake?.(),
  };
}

/**
 * Calls `onState` when the session's state changes, skipping repeats, and wakes the callers that wait for a session to
 * open.
 */
function createStateNotifier(deps: Pick<SessionDeps, "onState">) {
  let lastState: { state: SessionState; reason: string | undefined } = {
    state: "disconnected",
    reason: undefined,
  };
  const waiters = new Set<() => void>();
  return {
    notify: (state: SessionState, reason?: string, rejection?: Rejection) => {
      if (lastState.state === state && lastState.reason === reason) return;
      lastState = { state, reason };
      if (state === "connected") for (const resolve of waiters) resolve();
      deps.onState(state, reason, rejection);
    },
    /**
     * Records why the session was closed, for callers that are still waiting for it to open. Does not call `onState`.
     */
    close: (reason: string) => {
      lastState = { state: "disconnected", reason };
    },
    /** Resolves when the next session opens. */
    connected: (timeoutMs: number) =>
      new Promise<void>((resolve, reject) => {
        const done = () => {
          clearTimeout(timer);
          waiters.delete(done);
          resolve();
        };
        const timer = setTimeout(() => {
          waiters.delete(done);
          reject(
            new ClusterError(
              "deadline",
              `Failed to open a session with the leader within ${timeoutMs} ms: ${lastState.reason ?? "still connecting"}`,
            ),
          );
        }, timeoutMs);
        waiters.add(done);
      }),
  };
}
