/** Opens a session with the leader over an established connection, and runs that session until it ends. */
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { unpackUpdate } from "../../../core/leader/worker-update.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { AssignmentCache } from "./assignment-cache.ts";
import { followGenerations } from "./generations.ts";
import { createHeartbeats, type Heartbeats } from "./heartbeats.ts";
import type { KnownManagers } from "./known-managers.ts";
import { causeOf, type EndCause, type SessionEnd } from "./session-end.ts";

const OPEN_TIMEOUT_MS = 10_000;
/**
 * The timeout for receiving this node's full assignments from the leader. It is enough for ten configs of the maximum
 * size at 2 Mbit/s.
 */
const COMPLETE_TIMEOUT_MS = 60_000;
/** The maximum number of notifications to buffer while waiting for the response to `session-open`. */
const EARLY_NOTES_MAX = 64;

export type OpenSession = {
  sessionId: string;
  connection: RpcConnection;
  heartbeats: Heartbeats;
  end(cause: EndCause): void;
};

export type AttemptDeps = {
  cache: AssignmentCache;
  managers: KnownManagers;
  unpack: typeof unpackUpdate | undefined;
  onAssignments(message: AssignmentsMessage, applied: () => void): void;
  /** Called when the leader has accepted the session, before any assignment is delivered. */
  onOpen(session: OpenSession, response: RpcMethods["session-open"]["result"]): void;
  /**
   * Called after `onOpen`, once the notifications that arrived before the `session-open` response have been delivered.
   */
  onReady(): void;
  /** Called synchronously when an open session ends. */
  onEnd(): void;
};

export function startAttempt(connection: RpcConnection, deps: AttemptDeps) {
  const { cache, managers } = deps;
  const ended = Promise.withResolvers<SessionEnd>();
  let session: OpenSession | undefined;
  let hasEnded = false;
  let isRelayed = false;
  let buffered: (() => void)[] = [];

  const end = (cause: EndCause) => {
    if (hasEnded) return;
    hasEnded = true;
    session?.heartbeats.stop();
    clearTimeout(completeTimer);
    if (session) deps.onEnd();
    ended.resolve({ ...cause, wasConnected: session !== undefined });
    connection.close();
  };
  const completeTimer = setTimeout(
    () =>
      end({
        reason: `the leader did not send this node's tasks and settings within ${COMPLETE_TIMEOUT_MS} ms`,
      }),
    OPEN_TIMEOUT_MS + COMPLETE_TIMEOUT_MS,
  );

  /**
   * Runs `handle` if the notification belongs to this session. Notifications that arrive before the `session-open`
   * response are buffered, because the session ID is not known yet.
   */
  const inSession = (sessionId: string | undefined, handle: () => void) => {
    const run = () => {
      if (!session || hasEnded) return;
      if (sessionId === undefined || session.sessionId === sessionId) handle();
    };
    if (session) run();
    else if (buffered.length < EARLY_NOTES_MAX) buffered.push(run);
    else end({ reason: "too many notifications arrived before the session opened" });
  };
  const generations = followGenerations({
    cache,
    unpack: deps.unpack ?? unpackUpdate,
    onSettings: (settings) => {
      managers.learn(settings.managers);
      session?.heartbeats.every(settings.heartbeatPeriodMs, settings.isHeartbeatScaled);
    },
    deliver: (message, generation) => {
      clearTimeout(completeTimer);
      // The acknowledgement is a one-way message. Losing it is harmless: the leader just waits until its timeout.
      deps.onAssignments(message, () => {
        if (!session || hasEnded) return;
        connection.note("assignments-applied", { sessionId: session.sessionId, generation });
      });
    },
    onGap: (reason) => end({ reason }),
  });

  connection.onClose((reason, error) => end({ reason, error }));
  connection.onNote("assignments", ({ sessionId, message }) =>
    inSession(sessionId, () => generations.take(message)),
  );
  connection.onNote("packed-assignments", ({ sessionId, packed }) =>
    inSession(sessionId, () => generations.takePacked(packed)),
  );
  // Updates that are broadcast to all nodes carry no session ID. They apply to whichever session uses this connection.
  connection.onNote("shared", ({ step }) => inSession(undefined, () => generations.step(step)));
  connection.onNote("session-end", ({ sessionId, reason }) =>
    inSession(sessionId, () => end({ reason, keepsRelay: isRelayed })),
  );

  const open = async (params: RpcMethods["session-open"]["params"]) => {
    const response = await connection.request("session-open", params, {
      timeoutMs: OPEN_TIMEOUT_MS,
    });
    if (hasEnded) return;
    const { sessionId } = response;
    isRelayed = response.isRelayed === true;
    const heartbeats = createHeartbeats({
      connection,
      sessionId,
      isQuiet: response.isQuiet === true,
      onAnswer: (beat) => {
        managers.learnNamed(beat);
        generations.sent(beat.generation ?? 0);
      },
      // Any failure ends the session, because a node without heartbeats is marked down.
      onFailure: (error) => end(causeOf(error)),
    });
    session = { sessionId, connection, heartbeats, end };
    deps.onOpen(session, response);
    for (const run of buffered) run();
    buffered = [];
    deps.onReady();
  };

  return { open, end, ended: ended.promise };
}
