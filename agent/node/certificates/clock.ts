/**
 * Estimates the cluster's time on a host whose clock may be wrong. Certificates are validated and renewed by this time,
 * and managers run cron jobs by it. The system clock is never changed.
 *
 * 1. It starts from the host's clock, or from the last stored time if that is later.
 * 2. A worker follows its manager, and a manager follows the majority of managers. The time never goes back before the
 *    stored time unless the cluster's CA proves it (net/rpc/ask-time.ts).
 * 3. A manager whose certificate appears expired is trusted only after such a proof.
 * 4. When the host's clock is stepped, the estimate ignores the step until the managers have been asked again.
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
/** Interval between checks for a step of the host's clock. */
const CHECK_PERIOD_MS = 10_000;
/** The smallest jump that counts as a step. NTP slewing stays below it between two checks. */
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
  /** Returns the latest time confirmed by other nodes, or else the stored time. */
  confirmedMs(): UnixMs;
  /**
   * Resets the estimate from the stored time or the certificate. Returns the identity with the clock offset attached.
   */
  begin(tls: TlsIdentity): TlsIdentity;
  /** Like `connectRpc`, but uses the estimated time and corrects it from the manager's. */
  connect(options: ConnectOptions): Promise<RpcConnection>;
  stop(): void;
};

export type ClockDeps = {
  dataDir: string;
  /** Returns undefined while the node is in no cluster. */
  tls(): TlsIdentity | undefined;
  /** Returns the other managers, or undefined on a worker. */
  otherManagers(): ManagerAddress[] | undefined;
  /** Called when the result of `error()` changes. */
  onChanged(): void;
  /** Called when a worker's clock was stepped, so that it reconnects and learns a manager's time. */
  onSet(): void;
  log: Logger;
  /** @default LOOK_MS */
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

  /** Adopts the time that most managers agree on. `ownAheadMs` is this manager's own vote, relative to the estimate. */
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
    // Retry sooner until every manager has responded.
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
    // No other node has confirmed the time, so trust the host's clock unless it is before the stored time.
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
  /** The real time is known to be no earlier than this. */
  let floorMs = 0;
  /** Another node has confirmed the time since `begin`. */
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
      log.warn({ err: String(cause) }, "Failed to write pki/last-time");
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
      // This may lower the floor, because a wrong clock may have written the stored time.
      floorMs = fromMs;
      keepAtMs = 0;
      believe(untilMs);
    },
  };
}

/** Returns a function that asks the cluster's CA to prove the time, with back-off and one request at a time. */
function createProver(time: ReturnType<typeof createTimeEstimate>, log: Logger) {
  /** Consecutive requests that did not correct the time. */
  let unprovenCount = 0;
  let proofAtMs = 0;
  let proving: Promise<boolean> | undefined;

  /** Returns whether the proof changed the estimated time. */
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
        "Failed to get a CA-signed timestamp from a manager to check this host's clock",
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

/** Describes a wrong clock for logs and `docker info`. */
export function describeClock({ aheadMs, isGuess }: ClockError): string {
  const of = isGuess ? "the last time recorded on it" : "the cluster's time";
  return `This host's clock is ${describeAhead(aheadMs) ?? "a little off"}, compared with ${of}: set it, and keep it synchronized (NTP)`;
}
