/**
 * Estimates the cluster's time on a host whose clock may be wrong. The estimate is used to validate and renew
 * certificates and, on managers, to run cron jobs. The system clock is never changed.
 *
 * 1. The estimate starts from the host's clock, or from the last time stored on disk if that is later.
 * 2. A worker adopts its manager's time, and a manager adopts the time of the majority of managers. The estimate never
 *    moves back before the stored time, unless a timestamp signed by the cluster's CA confirms it
 *    (net/rpc/ask-time.ts).
 * 3. A manager whose certificate appears expired is trusted only after such a signed timestamp has corrected the
 *    estimate.
 * 4. When the host's clock jumps, the estimate ignores the jump until the managers have been asked again.
 */
import { join } from "node:path";
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import {
  agreedAheadMs,
  CLOCK_TOLERANCE_MS,
  describeAhead,
} from "../../../core/objects/node-clock.ts";
import { crash } from "../../../core/threads/crash.ts";
import { readText, writeAtomically } from "../../../net/pki/atomic-file.ts";
import { type ClockError, type TlsIdentity, withClock } from "../../../net/pki/identity.ts";
import { readCertificate } from "../../../net/pki/read.ts";
import { pkiPaths } from "../../../net/pki/store.ts";
import { askTime } from "../../../net/rpc/ask-time.ts";
import { type ConnectOptions, connectRpc, isExpired } from "../../../net/rpc/client.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { Logger } from "../../host/logger.ts";

const PROOF_PAUSE_MS_MIN = 1_000;
const PROOF_PAUSE_MS_MAX = 60_000;
const PROOF_TIMEOUT_MS = 10_000;
/** Interval between checks for a jump of the host's clock. */
const CHECK_PERIOD_MS = 10_000;
/**
 * The clock counts as having jumped if it shifts by at least this much between two checks. Gradual NTP adjustments are
 * smaller.
 */
const SET_MS_MIN = 5_000;
const PERSIST_PERIOD_MS = 3_600_000;
const AGREE_PAUSE_MS_MIN = 60_000;
const AGREE_PAUSE_MS_MAX = 3_600_000;
const AGREE_TIMEOUT_MS = 5_000;
/** Maximum number of managers asked for the time. */
const ASKED_MAX = 8;

export type NodeClock = {
  /** Returns the known offset of the host's clock, or undefined if it is correct. */
  error(): ClockError | undefined;
  /** Returns the estimated cluster time. */
  nowMs(): UnixMs;
  /** Returns the estimated time if another node has confirmed it, and otherwise the last time stored on disk. */
  confirmedMs(): UnixMs;
  /**
   * Resets the estimate of the cluster time. Its lower bound is the time stored on disk, or the certificate's start
   * date if none is stored. Returns `tls` with the offset of the host's clock attached.
   */
  begin(tls: TlsIdentity): TlsIdentity;
  /**
   * Like `connectRpc`, but validates certificates against the estimated cluster time instead of the host's clock. On a
   * worker, it also uses the manager's time to correct that estimate.
   */
  connect(options: ConnectOptions): Promise<RpcConnection>;
  stop(): void;
};

export type ClockDeps = {
  dataDir: string;
  /** Returns the node's key and certificates, or undefined while the node is in no cluster. */
  tls(): TlsIdentity | undefined;
  /** Returns the other managers, or undefined on a worker. */
  otherManagers(): ManagerAddress[] | undefined;
  /** Called when the known offset of the host's clock changes. */
  onChanged(): void;
  /** Called when a worker's clock has jumped. The worker should reconnect, in order to learn a manager's time. */
  onSet(): void;
  log: Logger;
  /** Interval between checks for a jump of the host's clock. @default CHECK_PERIOD_MS */
  checkPeriodMs?: number;
};

export function createNodeClock(ports: ClockDeps): NodeClock {
  const { log } = ports;
  const time = createTimeEstimate(ports);
  const { nowMs, isAlone, change, believe, keep } = time;
  const proveOnce = createProver(time, log);
  let agreePauseMs = AGREE_PAUSE_MS_MIN;
  let agreeAtMs = 0;

  const dial = async (options: ConnectOptions): Promise<RpcConnection> => {
    const connect = () => {
      const { tls } = options;
      return connectRpc({ ...options, ...(tls ? { tls: withClock(tls, time.error()) } : {}) });
    };
    try {
      return await connect();
    } catch (failure) {
      if (!isExpired(failure) || !(await proveOnce(options))) throw failure;
      return connect();
    }
  };
  const connect = async (options: ConnectOptions): Promise<RpcConnection> => {
    const connection = await dial(options);
    const { peerAheadMs } = connection;
    if (peerAheadMs === undefined || ports.otherManagers()) return connection;
    if (connection.peer.role !== "manager") return connection;
    const toldMs = nowMs() + peerAheadMs;
    if (toldMs >= time.floorMs() - CLOCK_TOLERANCE_MS) believe(toldMs);
    else proveOnce(options).catch(crash);
    return connection;
  };

  /**
   * Asks the other managers for their time, and adopts the time that most managers agree on. This manager votes too:
   * `ownAheadMs` is how far its clock is ahead of the estimated cluster time.
   */
  const agree = async (others: ManagerAddress[], ownAheadMs: number) => {
    const tls = ports.tls();
    if (!tls) return;
    const asked = others.slice(0, ASKED_MAX).map(async ({ nodeId, addr }) => {
      try {
        const limits = { timeoutMs: AGREE_TIMEOUT_MS, expectNodeId: nodeId };
        const connection = await dial({ addr, tls, ...limits });
        connection.close();
        return connection.peerAheadMs;
      } catch (failure) {
        if (!(failure instanceof ClusterError)) throw failure;
        return undefined;
      }
    });
    const told = (await Promise.all(asked)).filter((one) => one !== undefined);
    // If some managers did not respond, ask again sooner, with exponential back-off.
    agreePauseMs =
      told.length === asked.length
        ? AGREE_PAUSE_MS_MAX
        : Math.min(AGREE_PAUSE_MS_MAX, agreePauseMs * 2);
    agreeAtMs = performance.now() + agreePauseMs;
    const timeMs = nowMs() + agreedAheadMs(ownAheadMs, told);
    if (told.length > 0 && timeMs >= time.floorMs() - CLOCK_TOLERANCE_MS) believe(timeMs);
  };

  let offsetMs = Date.now() - performance.now();
  const look = async () => {
    const jumpMs = Date.now() - performance.now() - offsetMs;
    offsetMs += jumpMs;
    const others = ports.otherManagers();
    if (Math.abs(jumpMs) >= SET_MS_MIN) await wasSet(jumpMs, others);
    else if (others && others.length > 0 && performance.now() >= agreeAtMs) await agree(others, 0);
    keep();
  };
  const wasSet = async (jumpMs: number, others: ManagerAddress[] | undefined) => {
    log.info({ byMs: Math.round(jumpMs) }, "Detected a jump of this host's system clock");
    if (!ports.tls()) return;
    if (isAlone()) time.lowerFloor(Date.now());
    // Trust the host's clock if this is the only manager, or if no other node has confirmed the time. Even then, never
    // go back before the last stored time.
    if (!time.isHeard() || isAlone()) {
      if (Date.now() >= time.floorMs()) change(0);
      else change(Date.now() - time.floorMs(), true);
      return;
    }
    change((time.error()?.aheadMs ?? 0) + jumpMs);
    if (others) await agree(others, time.error()?.aheadMs ?? 0);
    else ports.onSet();
  };
  let looking = Promise.resolve();
  let isLooking = false;
  const timer = setInterval(() => {
    if (isLooking) return;
    isLooking = true;
    looking = look().finally(() => {
      isLooking = false;
    });
    looking.catch(crash);
  }, ports.checkPeriodMs ?? CHECK_PERIOD_MS);

  return {
    error: time.error,
    nowMs: () => Math.round(nowMs()),
    confirmedMs: () => Math.round(time.isHeard() ? nowMs() : time.floorMs()),
    begin: time.begin,
    connect,
    stop: () => {
      clearInterval(timer);
      keep(true);
    },
  };
}

/** Holds the correction of the host's clock and the last confirmed time, which is stored in `pki/last-time`. */
function createTimeEstimate(ports: ClockDeps) {
  const { log } = ports;
  const path = join(pkiPaths(ports.dataDir).dir, "last-time");
  let error: ClockError | undefined;
  /** A lower bound: the real time is known to be no earlier than this. */
  let floorMs = 0;
  /** True if another node has confirmed the time since the estimate was last reset. */
  let isHeard = false;
  let keepAtMs = 0;

  const nowMs = () => Date.now() - (error?.aheadMs ?? 0);
  const isAlone = () => ports.otherManagers()?.length === 0;

  const change = (aheadMs: number, isGuess = false) => {
    const isRight = Math.abs(aheadMs) < CLOCK_TOLERANCE_MS && !isGuess;
    const next = isRight ? undefined : { aheadMs, ...(isGuess ? { isGuess } : {}) };
    const differsMs = Math.abs((next?.aheadMs ?? 0) - (error?.aheadMs ?? 0));
    if (differsMs < CLOCK_TOLERANCE_MS / 2 && next?.isGuess === error?.isGuess) return;
    error = next;
    if (error) log.warn(describeClock(error));
    else log.info("This host's clock is correct again");
    ports.onChanged();
  };
  const believe = (timeMs: UnixMs) => {
    isHeard = true;
    change(Date.now() - timeMs);
    keep();
  };

  const keep = (isLast = false) => {
    if (!ports.tls() || !(isHeard || isAlone()) || error?.isGuess) return;
    if (!isLast && performance.now() < keepAtMs) return;
    keepAtMs = performance.now() + PERSIST_PERIOD_MS;
    floorMs = nowMs();
    try {
      writeAtomically(path, `${new Date(floorMs).toISOString()}\n`, 0o644);
    } catch (cause) {
      // Usually a full disk. The previously stored time is still a valid lower bound.
      log.warn(
        { err: String(cause) },
        "Failed to save the current time to pki/last-time. The file is used to detect a wrong system clock after a restart",
      );
    }
  };

  const begin = (tls: TlsIdentity): TlsIdentity => {
    const kept = Date.parse(readText(path)?.trim() ?? "");
    floorMs = Number.isFinite(kept) ? kept : readCertificate(tls.certificatePem).notBeforeMs;
    isHeard = false;
    keepAtMs = 0;
    const behindMs = floorMs - Date.now();
    error = behindMs > CLOCK_TOLERANCE_MS ? { aheadMs: -behindMs, isGuess: true } : undefined;
    if (error) log.warn(describeClock(error));
    return withClock(tls, error);
  };

  return {
    error: () => error,
    floorMs: () => floorMs,
    isHeard: () => isHeard,
    nowMs,
    isAlone,
    change,
    believe,
    keep,
    begin,
    lowerFloor: (timeMs: UnixMs) => {
      floorMs = Math.min(floorMs, timeMs);
    },
    acceptProof: (fromMs: UnixMs, untilMs: UnixMs) => {
      // Accept the CA-signed time even if it is earlier than the stored lower bound on the current time. That bound may
      // have been stored while the clock was wrong.
      floorMs = fromMs;
      keepAtMs = 0;
      believe(untilMs);
    },
  };
}

/**
 * Returns a function that checks this node's estimate of the cluster time against a timestamp signed by the cluster's
 * CA. The function sends one request at a time, with back-off.
 */
function createProver(time: ReturnType<typeof createTimeEstimate>, log: Logger) {
  /** Number of consecutive requests that did not change the estimated time. It determines the back-off. */
  let unprovenCount = 0;
  let proofAtMs = 0;
  let proving: Promise<boolean> | undefined;

  /** Requests a CA-signed timestamp, and returns true if it corrected the estimated time. */
  const prove = async ({ addr, tls }: Pick<ConnectOptions, "addr" | "tls">): Promise<boolean> => {
    if (!tls || performance.now() < proofAtMs) return false;
    try {
      const { fromMs, untilMs } = await askTime({ addr, tls, timeoutMs: PROOF_TIMEOUT_MS });
      const isEarly = time.nowMs() < fromMs - CLOCK_TOLERANCE_MS;
      if (isEarly || time.nowMs() > untilMs + CLOCK_TOLERANCE_MS) {
        unprovenCount = 0;
        time.acceptProof(fromMs, untilMs);
        return true;
      }
    } catch (failure) {
      if (!(failure instanceof ClusterError)) throw failure;
      log.debug(
        { addr, err: failure.message },
        "Failed to check this host's clock: could not get the current time from a manager",
      );
    }
    const pauseMs = backOffMs(unprovenCount++, PROOF_PAUSE_MS_MIN, PROOF_PAUSE_MS_MAX);
    proofAtMs = performance.now() + pauseMs;
    return false;
  };
  return (options: ConnectOptions) => {
    proving ??= prove(options).finally(() => {
      proving = undefined;
    });
    return proving;
  };
}

/** Returns a message for logs and `docker info` that says how far off the host's clock is. */
export function describeClock({ aheadMs, isGuess }: ClockError): string {
  const of = isGuess ? "the last time recorded on it" : "the cluster's time";
  return `This host's clock is ${describeAhead(aheadMs) ?? "a little off"}, compared with ${of}: set it, and keep it synchronized (NTP)`;
}
