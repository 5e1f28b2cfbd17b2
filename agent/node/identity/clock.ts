/**
 * Estimates the cluster's time on a host whose clock may be wrong. The estimate is used to validate and renew
 * certificates and, on managers, to run cron jobs. The system clock is never changed.
 *
 * 1. The estimate starts from the host's clock. If the last time saved on disk is later, it starts from that time.
 * 2. A worker adopts its manager's time, and a manager adopts the time of the majority of managers.
 * 3. The estimate does not go back before the time saved on disk. The only exception is a timestamp signed by the
 *    cluster's CA (net/rpc/ask-time.ts).
 * 4. If a manager's certificate appears expired, this node first requests such a signed timestamp. It connects only if
 *    the timestamp corrects the estimate.
 * 5. When the host's clock jumps, the estimate ignores the jump until the managers have been asked again.
 */
import { join } from "node:path";
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import {
  agreedAheadMs,
  CLOCK_TOLERANCE_MS,
  describeClockSkew,
} from "../../../core/objects/node-clock.ts";
import { crash } from "../../../core/threads/crash.ts";
import { readText, writeAtomically } from "../../../net/pki/atomic-file.ts";
import { type ClockError, type TlsIdentity, withClock } from "../../../net/pki/identity.ts";
import { readCertificate } from "../../../net/pki/read.ts";
import { pkiPaths } from "../../../net/pki/store.ts";
import { fetchTrustedTime } from "../../../net/rpc/ask-time.ts";
import { type ConnectOptions, connectRpc, isExpired } from "../../../net/rpc/client.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { Logger } from "../../platform/host/logger.ts";

const PROOF_PAUSE_MS_MIN = 1_000;
const PROOF_PAUSE_MS_MAX = 60_000;
const PROOF_TIMEOUT_MS = 10_000;
/** Interval between checks for a jump of the host's clock. */
const CHECK_PERIOD_MS = 10_000;
/**
 * The clock counts as having jumped if it shifts by at least this much between two checks. Gradual NTP adjustments are
 * smaller.
 */
const JUMP_MS_MIN = 5_000;
const PERSIST_PERIOD_MS = 3_600_000;
const AGREE_PAUSE_MS_MIN = 60_000;
const AGREE_PAUSE_MS_MAX = 3_600_000;
const AGREE_TIMEOUT_MS = 5_000;
/** Maximum number of managers asked for the time. */
const QUERIED_MANAGERS_MAX = 8;

export type NodeClock = {
  /** Returns the known offset of the host's clock, or undefined if it is correct. */
  error(): ClockError | undefined;
  /** Returns the estimated cluster time. */
  nowMs(): UnixMs;
  /**
   * Returns the estimated cluster time if another node has confirmed it. Otherwise returns the last time saved on disk.
   */
  confirmedMs(): UnixMs;
  /**
   * Starts a new estimate of the cluster time. The estimate is never earlier than the last time saved on disk or, if
   * none was saved, the certificate's start date. Returns a copy of `tls` that includes the offset of the host's clock.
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
  /**
   * Called on a worker when its system clock has jumped. The worker should reconnect, because it learns the managers'
   * time when it connects.
   */
  onSet(): void;
  log: Logger;
  /** Interval between checks for a jump of the host's clock. @default CHECK_PERIOD_MS */
  checkPeriodMs?: number;
};

export function createNodeClock(deps: ClockDeps): NodeClock {
  const { log } = deps;
  const time = createTimeEstimate(deps);
  const { nowMs, isOnlyManager, setOffset, adoptTime, persist } = time;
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
    if (peerAheadMs === undefined || deps.otherManagers()) return connection;
    if (connection.peer.role !== "manager") return connection;
    const managerTimeMs = nowMs() + peerAheadMs;
    if (managerTimeMs >= time.floorMs() - CLOCK_TOLERANCE_MS) adoptTime(managerTimeMs);
    else proveOnce(options).catch(crash);
    return connection;
  };

  /**
   * Asks the other managers for their time, and adopts the time that most managers agree on. This manager votes too:
   * `ownAheadMs` is how far its clock is ahead of the estimated cluster time.
   */
  const agree = async (others: ManagerAddress[], ownAheadMs: number) => {
    const tls = deps.tls();
    if (!tls) return;
    const requests = others.slice(0, QUERIED_MANAGERS_MAX).map(async ({ nodeId, addr }) => {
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
    const offsets = (await Promise.all(requests)).filter((offset) => offset !== undefined);
    // If some managers did not respond, ask again sooner, with exponential back-off.
    agreePauseMs =
      offsets.length === requests.length
        ? AGREE_PAUSE_MS_MAX
        : Math.min(AGREE_PAUSE_MS_MAX, agreePauseMs * 2);
    agreeAtMs = performance.now() + agreePauseMs;
    const timeMs = nowMs() + agreedAheadMs(ownAheadMs, offsets);
    if (offsets.length > 0 && timeMs >= time.floorMs() - CLOCK_TOLERANCE_MS) adoptTime(timeMs);
  };

  let offsetMs = Date.now() - performance.now();
  const checkClock = async () => {
    const jumpMs = Date.now() - performance.now() - offsetMs;
    offsetMs += jumpMs;
    const others = deps.otherManagers();
    if (Math.abs(jumpMs) >= JUMP_MS_MIN) await handleJump(jumpMs, others);
    else if (others && others.length > 0 && performance.now() >= agreeAtMs) await agree(others, 0);
    persist();
  };
  const handleJump = async (jumpMs: number, others: ManagerAddress[] | undefined) => {
    log.info({ byMs: Math.round(jumpMs) }, "Detected a jump of this host's system clock");
    if (!deps.tls()) return;
    if (isOnlyManager()) time.lowerFloor(Date.now());
    // The host's new clock value is the best information if this is the only manager, or if no other node has confirmed
    // the time yet. Accept it, unless it is earlier than the last time saved on disk.
    if (!time.isConfirmed() || isOnlyManager()) {
      if (Date.now() >= time.floorMs()) setOffset(0);
      else setOffset(Date.now() - time.floorMs(), true);
      return;
    }
    setOffset((time.error()?.aheadMs ?? 0) + jumpMs);
    if (others) await agree(others, time.error()?.aheadMs ?? 0);
    else deps.onSet();
  };
  let checking = Promise.resolve();
  let isChecking = false;
  const timer = setInterval(() => {
    if (isChecking) return;
    isChecking = true;
    checking = checkClock().finally(() => {
      isChecking = false;
    });
    checking.catch(crash);
  }, deps.checkPeriodMs ?? CHECK_PERIOD_MS);

  return {
    error: time.error,
    nowMs: () => Math.round(nowMs()),
    confirmedMs: () => Math.round(time.isConfirmed() ? nowMs() : time.floorMs()),
    begin: time.begin,
    connect,
    stop: () => {
      clearInterval(timer);
      persist(true);
    },
  };
}

/**
 * Holds the estimate of the cluster time: the offset of the host's clock, and the last confirmed time, which is saved
 * in `pki/last-time`.
 */
function createTimeEstimate(deps: ClockDeps) {
  const { log } = deps;
  const path = join(pkiPaths(deps.dataDir).dir, "last-time");
  let error: ClockError | undefined;
  /** A lower bound: the real time is known to be no earlier than this. */
  let floorMs = 0;
  /** True if another node has confirmed the time since the estimate was last reset. */
  let isConfirmed = false;
  let persistAtMs = 0;

  const nowMs = () => Date.now() - (error?.aheadMs ?? 0);
  const isOnlyManager = () => deps.otherManagers()?.length === 0;

  const setOffset = (aheadMs: number, isGuess = false) => {
    const isCorrect = Math.abs(aheadMs) < CLOCK_TOLERANCE_MS && !isGuess;
    const next = isCorrect ? undefined : { aheadMs, ...(isGuess ? { isGuess } : {}) };
    const differsMs = Math.abs((next?.aheadMs ?? 0) - (error?.aheadMs ?? 0));
    if (differsMs < CLOCK_TOLERANCE_MS / 2 && next?.isGuess === error?.isGuess) return;
    error = next;
    if (error) log.warn(describeClock(error));
    else log.info("This host's clock is correct again");
    deps.onChanged();
  };
  const adoptTime = (timeMs: UnixMs) => {
    isConfirmed = true;
    setOffset(Date.now() - timeMs);
    persist();
  };

  const persist = (isLast = false) => {
    if (!deps.tls() || !(isConfirmed || isOnlyManager()) || error?.isGuess) return;
    if (!isLast && performance.now() < persistAtMs) return;
    persistAtMs = performance.now() + PERSIST_PERIOD_MS;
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
    const savedMs = Date.parse(readText(path)?.trim() ?? "");
    floorMs = Number.isFinite(savedMs) ? savedMs : readCertificate(tls.certificatePem).notBeforeMs;
    isConfirmed = false;
    persistAtMs = 0;
    const behindMs = floorMs - Date.now();
    error = behindMs > CLOCK_TOLERANCE_MS ? { aheadMs: -behindMs, isGuess: true } : undefined;
    if (error) log.warn(describeClock(error));
    return withClock(tls, error);
  };

  return {
    error: () => error,
    floorMs: () => floorMs,
    isConfirmed: () => isConfirmed,
    nowMs,
    isOnlyManager,
    setOffset,
    adoptTime,
    persist,
    begin,
    lowerFloor: (timeMs: UnixMs) => {
      floorMs = Math.min(floorMs, timeMs);
    },
    acceptProof: (fromMs: UnixMs, untilMs: UnixMs) => {
      // Accept the time that the CA has signed, even if it is earlier than the time saved on disk (`floorMs`). The
      // saved time may have been written while the clock was wrong.
      floorMs = fromMs;
      persistAtMs = 0;
      adoptTime(untilMs);
    },
  };
}

/**
 * Returns a function that checks this node's estimate of the cluster time against a timestamp signed by the cluster's
 * CA. The function sends one request at a time, with back-off.
 */
function createProver(time: ReturnType<typeof createTimeEstimate>, log: Logger) {
  /** Number of consecutive timestamp requests that did not change the estimated time. The back-off grows with it. */
  let unprovenCount = 0;
  let proofAtMs = 0;
  let proving: Promise<boolean> | undefined;

  /** Requests a CA-signed timestamp, and returns true if it corrected the estimated time. */
  const prove = async ({ addr, tls }: Pick<ConnectOptions, "addr" | "tls">): Promise<boolean> => {
    if (!tls || performance.now() < proofAtMs) return false;
    try {
      const { fromMs, untilMs } = await fetchTrustedTime({
        addr,
        tls,
        timeoutMs: PROOF_TIMEOUT_MS,
      });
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
  const reference = isGuess ? "the last time recorded on it" : "the cluster's time";
  return `This host's clock is ${describeClockSkew(aheadMs) ?? "a little off"}, compared with ${reference}: set it, and keep it synchronized (NTP)`;
}
