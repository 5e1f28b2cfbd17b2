/**
 * What time it is, for a host whose clock may be wrong: it has no battery, was off for a day, or was set by mistake.
 * By this time certificates are judged and renewed, and on a manager schedules run. The clock itself is not touched.
 *
 * 1. It begins with the host's clock, or with the last time written down here, if that is later.
 * 2. A worker follows the manager that it talks to, a manager the time on which most managers agree. Never to before
 *    what was written down, unless the cluster's CA proves it (net/rpc/ask-time.ts).
 * 3. A manager whose certificate has ended by this time is believed only after such a proof.
 * 4. When the host's clock is set, the time goes on as it was until managers have been asked again.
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
/** How often it is looked whether the clock was set. */
const LOOK_MS = 10_000;
/** A clock that runs a little too fast, and is slowed down, does not get so far between two looks. */
const SET_MS_MIN = 5_000;
const KEEP_EVERY_MS = 3_600_000;
const AGREE_PAUSE_MS_MIN = 60_000;
const AGREE_PAUSE_MS_MAX = 3_600_000;
const AGREE_TIMEOUT_MS = 5_000;
/** Managers asked for the time; most clusters have fewer. */
const ASKED_MAX = 8;

export type NodeClock = {
  /** What is known to be wrong with the host's clock. */
  error(): ClockError | undefined;
  /** The time of the cluster, as far as it is known. */
  nowMs(): UnixMs;
  /** The latest time that others have confirmed since the start, or that was written down before it. */
  confirmedMs(): UnixMs;
  /** Begins anew, with the node's certificate and what is written down beside it; gives the identity with its clock. */
  begin(tls: TlsIdentity): TlsIdentity;
  /** As connectRpc, by this time, which is corrected by the manager's. */
  connect(options: ConnectOptions): Promise<RpcConnection>;
  stop(): void;
};

export type ClockPorts = {
  dataDir: string;
  /** Undefined while the node is in no cluster. */
  tls(): TlsIdentity | undefined;
  /** The others, of a manager; undefined on a worker. */
  otherManagers(): ManagerAddress[] | undefined;
  /** `error()` is another one. */
  onChanged(): void;
  /** A worker's clock was set: a manager shall be asked again. */
  onSet(): void;
  log: Logger;
  /** @default LOOK_MS */
  lookMs?: number;
};

export function createNodeClock(ports: ClockPorts): NodeClock {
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

  /** `ownAheadMs`: of the time that this manager would follow by itself. */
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
    // Until each has been heard, soon again.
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
    log.info({ byMs: Math.round(jumpMs) }, "This host's clock was set");
    if (!ports.tls()) return;
    if (isAlone()) time.lowerFloor(Date.now());
    // Nobody knows better yet, or there is nobody else.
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
  }, ports.lookMs ?? LOOK_MS);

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
function createTimeEstimate(ports: ClockPorts) {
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
    else log.info("This host's clock is right");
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
    keepAtMs = performance.now() + KEEP_EVERY_MS;
    floorMs = nowMs();
    try {
      writeAtomically(path, `${new Date(floorMs).toISOString()}\n`, 0o644);
    } catch (cause) {
      // A full disk, mostly. The older time is as true.
      log.warn({ err: String(cause) }, "The time was not written down");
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

  /** Whether the time is another one now. */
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
      log.debug({ addr, err: failure.message }, "The time was not proven");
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

/** For the user of the host. */
export function describeClock({ aheadMs, isGuess }: ClockError): string {
  const of = isGuess ? "the last time that was known here" : "its cluster's time";
  return `This host's clock is ${describeAhead(aheadMs) ?? "a little off"}, by ${of}: set it, and have it kept right (NTP)`;
}
