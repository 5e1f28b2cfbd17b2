/**
 * This node's one session with the leader: assignments come in over it, heartbeats and task
 * statuses go out. Owns finding the leader, and the life of a session. Its parts: whom to ask (known-managers.ts), the
 * proof that nothing was missed (generations.ts) and that the leader lives (heartbeats.ts), the statuses until the
 * leader has taken them (status-report.ts). What assignments mean is the reconciler's and the mesh's.
 *
 * Invariants:
 * 1. At most one session; each begins with a complete set, then every generation follows its predecessor. A gap, a
 *    generation that does not come (each heartbeat's answer says which was sent last), or a heartbeat without answer
 *    ends the session, and the next one begins anew.
 *    Of what all nodes have it is told only what has changed since the last one (assignment-cache.ts).
 * 2. Statuses go by the rules of status-report.ts.
 * 3. A lost leader costs waiting, never state: statuses wait through disconnection (bounded; what
 *    the bound drops comes again, since the reconciler reports everything after a new session).
 */
import { assert } from "../../../core/assert.ts";
import { backOffMs, scatterMs } from "../../../core/back-off.ts";
import type { AssignmentsMessage, SharedUpdate } from "../../../core/dispatcher/assignment.ts";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { unpackUpdate } from "../../../core/leader/worker-update.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { NamedManagers } from "../../../core/threads/protocol.ts";
import type { Random } from "../../../core/random.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { followGenerations } from "./generations.ts";
import { createHeartbeats, type Heartbeats } from "./heartbeats.ts";
import { createHeldSet } from "./assignment-cache.ts";
import { createKnownManagers } from "./known-managers.ts";
import { createStatusReports, type StatusReport } from "./status-report.ts";

const BACKOFF_MS_MIN = 100;
const BACKOFF_MS_MAX = 2_000;
/** How many "ask the leader instead" answers are followed at once, before the back-off applies again. */
const REDIRECTS_MAX = 3;
const OPEN_TIMEOUT_MS = 10_000;
/** How long the complete set may take: ten configs of the largest size take so long at 2 Mbit/s. */
const COMPLETE_TIMEOUT_MS = 60_000;
/** How many notes may overtake the answer to session-open. */
const EARLY_NOTES_MAX = 64;
const ANOTHER_LEADS = "another manager leads now";
const DESCRIPTION_CHANGED = "this node's description has changed";

export type SessionState = "connected" | "disconnected";

export type SessionPorts = {
  /** The managers known before any answer (node.json), as of now. */
  managers(): ManagerAddress[];
  connect(addr: string): Promise<RpcConnection>;
  /** Asked for each session; a failure is tried again. */
  description(): Promise<NodeDescription>;
  dataPathAddr: string;
  /** Where managers would reach it as one of them. */
  advertiseAddr?: string;
  /** In order; `complete` first. `applied`: to be called once this node balances by the message, if that is wanted. */
  onAssignments(message: AssignmentsMessage, applied: () => void): void;
  /** Of what all nodes have. @default unpackUpdate */
  unpack?(step: Uint8Array): SharedUpdate | undefined;
  /** The managers as the leader tells them, when they have changed. */
  onManagers(managers: ManagerAddress[]): void;
  /** Who takes part in consensus, with each answer of the leader's. */
  onNamed?(managers: NamedManagers): void;
  /** Other managers may bring its session to the leader: not that of a manager, who knows the leader itself. */
  readonly mayBeRelayed?: boolean;
  /** The cluster's feature level, as the leader has it. */
  onLevel?(level: number): void;
  /** On each change of state, and of the reason why there is no session. */
  onState(state: SessionState, reason?: string): void;
  /** The leader refused to read a status; it is dropped. */
  onStatusRefused?(taskId: string, reason: string): void;
  random: Random;
};

export type Session = {
  close(): void;
  /**
   * Queued, sent in batches within 50 ms, repeated until the leader has taken them. `areAll`: with these the statuses
   * of all tasks have been given since the session began.
   */
  reportStatuses(statuses: StatusReport[], areAll?: boolean): void;
  isConnected(): boolean;
  /** The connection to the leader while there is a session, for other requests to it. */
  connection(): RpcConnection | undefined;
  /**
   * Word from this node's own consensus of who leads now: a session with another manager ends, and
   * the next attempt goes there at once. Without it a leader that is cut off is found out only by
   * heartbeats without answer.
   */
  leaderIs(leader: ManagerAddress): void;
  /** What `description()` gives has changed: a new session with the same manager tells it. */
  descriptionChanged(): void;
  /** Resolves with a session. @throws {ClusterError} deadline, with why there is none. */
  waitConnected(timeoutMs: number): Promise<void>;
};

/** One session while it lives. */
type Current = {
  sessionId: string;
  connection: RpcConnection;
  manager: ManagerAddress;
  heartbeats: Heartbeats;
  end(reason: string, leader?: ManagerAddress): void;
};
type SessionEnd = {
  reason: string;
  leader: ManagerAddress | undefined;
  /** `leader` is not one, but brings the session to the one that was asked. */
  isSentToRelay?: boolean;
  wasConnected: boolean;
};

export function startSession(ports: SessionPorts): Session {
  let current: Current | undefined;
  let isClosed = false;
  /** Ends the wait between attempts. */
  let wake: (() => void) | undefined;
  /** The connection of the attempt under way. */
  let dialed: RpcConnection | undefined;
  /** Word of a leader that no attempt has followed yet. */
  let hinted: ManagerAddress | undefined;
  let descriptionChanges = 0;
  const holding = createHeldSet();
  const managers = createKnownManagers(ports);
  const state = createStateTeller(ports);

  // ---- statuses -----------------------------------------------------------------------------------

  const reports = createStatusReports<Current>({
    current: () => current,
    onLost: (session, error) => {
      if (isSessionLost(error)) session.end(error.message, leaderIn(error));
    },
    onFull: (reason) => current?.end(reason),
    onRefused: (taskId, reason) => ports.onStatusRefused?.(taskId, reason),
    crash,
  });

  // ---- one session --------------------------------------------------------------------------------

  const runSession = async (target: ManagerAddress): Promise<SessionEnd> => {
    const changesSeen = descriptionChanges;
    const description = await ports.description();
    outOfReach.add(target.addr);
    const connection = await ports.connect(target.addr);
    outOfReach.delete(target.addr);
    const ended = Promise.withResolvers<SessionEnd>();
    let session: Current | undefined;
    let isOver = false;
    let isRelayed = false;
    let early: (() => void)[] = [];

    const end = (reason: string, leader?: ManagerAddress) => {
      if (isOver) return;
      isOver = true;
      session?.heartbeats.stop();
      clearTimeout(completeTimer);
      const wasConnected = session !== undefined;
      if (current === session) current = undefined;
      ended.resolve({ reason, leader, wasConnected });
      connection.close();
    };
    const completeTimer = setTimeout(
      () => end(`no complete set came in ${COMPLETE_TIMEOUT_MS} ms`),
      OPEN_TIMEOUT_MS + COMPLETE_TIMEOUT_MS,
    );

    /** Notes may come before the answer that says which session they are for. */
    const inSession = (sessionId: string | undefined, act: () => void) => {
      const run = () => {
        if (!session || isOver) return;
        if (sessionId === undefined || session.sessionId === sessionId) act();
      };
      if (session) run();
      else if (early.length < EARLY_NOTES_MAX) early.push(run);
      else end("more notes than expected before the session opened");
    };
    const generations = followGenerations({
      holding,
      unpack: ports.unpack ?? unpackUpdate,
      deliver: (message, generation) => {
        clearTimeout(completeTimer);
        for (const { kind, body } of message.put) {
          if (kind !== "settings") continue;
          managers.learn(body.managers);
          session?.heartbeats.every(body.heartbeatPeriodMs);
        }
        // A note that is lost costs the leader its longest wait, nothing else.
        ports.onAssignments(message, () => {
          if (!session || isOver) return;
          connection.note("assignments-applied", { sessionId: session.sessionId, generation });
        });
      },
      onGap: (reason) => end(reason),
    });

    dialed = connection;
    connection.onClose((reason) => end(reason));
    connection.onNote("assignments", ({ sessionId, message }) =>
      inSession(sessionId, () => generations.take(message)),
    );
    // For whoever holds the connection.
    connection.onNote("shared", ({ step }) => inSession(undefined, () => generations.step(step)));
    connection.onNote("session-end", ({ sessionId, reason }) =>
      inSession(sessionId, () => {
        // Whoever brought it to the leader brings it to the next one.
        if (isRelayed) askedAgain = target;
        end(reason);
      }),
    );
    try {
      if (isClosed) {
        end("closed here");
        return await ended.promise;
      }
      // Nothing else would correct it for as long as the session lasts.
      if (descriptionChanges !== changesSeen) {
        end(DESCRIPTION_CHANGED, target);
        return await ended.promise;
      }
      // Word that came while we dialed: an open session with another manager would be of no use.
      if (hinted && hinted.nodeId !== connection.peer.nodeId) {
        end(ANOTHER_LEADS, hinted);
        return await ended.promise;
      }
      hinted = undefined;
      const answer = await connection.request(
        "session-open",
        {
          description,
          dataPathAddr: ports.dataPathAddr,
          mayBeQuiet: true,
          ...(ports.mayBeRelayed && !wantsLeader ? { mayBeRelayed: true } : {}),
          ...(connection.localAddress === undefined ? {} : { dialsFrom: connection.localAddress }),
          ...(ports.advertiseAddr === undefined ? {} : { advertiseAddr: ports.advertiseAddr }),
          ...holding.begin(),
        },
        { timeoutMs: OPEN_TIMEOUT_MS },
      );
      if (!isOver) {
        assert(!current, "A node has one session");
        const { sessionId } = answer;
        isRelayed = answer.isRelayed === true;
        const heartbeats = createHeartbeats({
          connection,
          sessionId,
          isQuiet: answer.isQuiet === true,
          onAnswer: (beat) => {
            managers.learnNamed(beat);
            generations.sent(beat.generation ?? 0);
          },
          // Whatever it is: without heartbeats the node is declared down, so look for the leader.
          onFailure: (error) => end(error.message, leaderIn(error)),
        });
        session = { sessionId, connection, manager: target, heartbeats, end };
        current = session;
        managers.learnNamed(answer);
        if (answer.level !== undefined) ports.onLevel?.(answer.level);
        heartbeats.every(answer.heartbeatPeriodMs);
        state.tell("connected");
        for (const run of early) run();
        early = [];
        reports.begin();
      }
      return await ended.promise;
    } catch (error) {
      end(reasonOf(error));
      throw error;
    } finally {
      dialed = undefined;
    }
  };

  // ---- finding the leader -------------------------------------------------------------------------

  const attempt = async (target: ManagerAddress | undefined): Promise<SessionEnd> => {
    if (!target) {
      return { reason: "no manager is known", leader: undefined, wasConnected: false };
    }
    try {
      return await runSession(target);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      const isSentToRelay = error.details["isRelay"] === true;
      return { reason: error.message, leader: leaderIn(error), isSentToRelay, wasConnected: false };
    }
  };

  /** Whom to ask next, in place of the manager whose turn it is. */
  let askedAgain: ManagerAddress | undefined;
  /** A manager that was to bring the session to the leader could not: until there is one it is the leader's own. */
  let wantsLeader = false;
  /** Managers whose last dial failed: to wait for one again may take longer than a node may be silent. */
  const outOfReach = new Set<string>();
  const mayRun = () => !isClosed;
  const run = async () => {
    let leader: ManagerAddress | undefined;
    /** The leader, after it has named a manager that brings the session to it. */
    let sentBy: ManagerAddress | undefined;
    /** Answers to ask another manager instead, one after the other. */
    let redirects = 0;
    let failures = 0;
    let justAsked: string | undefined;
    while (mayRun()) {
      leader = hinted ?? leader;
      hinted = undefined;
      // After some failures all of them have their turn: one may be back.
      const avoided = failures > 1 ? undefined : outOfReach;
      const target = leader ?? askedAgain ?? managers.next(justAsked, avoided);
      justAsked = target?.addr;
      askedAgain = undefined;
      const end = await attempt(target);
      if (isClosed) return;
      state.tell("disconnected", end.reason);
      if (end.wasConnected) {
        failures = 0;
        redirects = 0;
        wantsLeader = false;
      } else if (sentBy) wantsLeader = true;
      leader = end.leader ?? (wantsLeader ? sentBy : undefined);
      sentBy = end.isSentToRelay ? target : undefined;
      if (sentBy && leader && outOfReach.has(leader.addr)) {
        wantsLeader = true;
        leader = sentBy;
        sentBy = undefined;
      }
      if (leader && redirects < REDIRECTS_MAX) {
        redirects++;
        continue;
      }
      redirects = 0;
      const fullMs = backOffMs(failures, BACKOFF_MS_MIN, BACKOFF_MS_MAX);
      failures++;
      if (hinted) continue;
      await pause(scatterMs(fullMs, ports.random.next()));
    }
  };
  const pause = (ms: number) =>
    new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, ms);
      wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });

  run().catch(crash);

  return {
    close: () => {
      if (isClosed) return;
      isClosed = true;
      reports.stop();
      current?.end("closed here");
      dialed?.close();
      wake?.();
      state.close("closed here");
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
      if (current) current.end(ANOTHER_LEADS, leader);
      // An attempt that waits for another manager's answer may wait for one that is cut off.
      else if (dialed) dialed.close();
      else wake?.();
    },
    descriptionChanged: () => {
      descriptionChanges += 1;
      if (current) current.end(DESCRIPTION_CHANGED, current.manager);
      // The attempt under way may have the old one.
      else dialed?.close();
    },
    waitConnected: async (timeoutMs) => {
      if (!current) await state.connected(timeoutMs);
    },
  };
}

/** Tells each change of state once, and those who wait for a session that there is one. */
function createStateTeller(ports: Pick<SessionPorts, "onState">) {
  let told: { state: SessionState; reason: string | undefined } = {
    state: "disconnected",
    reason: undefined,
  };
  const waiters = new Set<() => void>();
  return {
    tell: (state: SessionState, reason?: string) => {
      if (told.state === state && told.reason === reason) return;
      told = { state, reason };
      if (state === "connected") for (const resolve of waiters) resolve();
      ports.onState(state, reason);
    },
    /** Nothing more is told; who waits still hears of this reason. */
    close: (reason: string) => {
      told = { state: "disconnected", reason };
    },
    /** Resolves at the next session. */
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
              `No session with a leader after ${timeoutMs} ms: ${told.reason ?? "still connecting"}`,
              { retry: "later" },
            ),
          );
        }, timeoutMs);
        waiters.add(done);
      }),
  };
}

/** The leader does not know the session, or is none; other failures may pass. */
function isSessionLost(error: ClusterError): boolean {
  return ["not-leader", "not-found", "forbidden", "unauthenticated", "unavailable"].includes(
    error.code,
  );
}

/** The leader that a not-leader answer names. */
function leaderIn(error: ClusterError): ManagerAddress | undefined {
  const { leader } = error.details;
  if (error.code !== "not-leader" || typeof leader !== "object" || leader === null) {
    return undefined;
  }
  if (!("nodeId" in leader) || !("addr" in leader)) return undefined;
  const { nodeId, addr } = leader;
  return typeof nodeId === "string" && typeof addr === "string" ? { nodeId, addr } : undefined;
}
