/** The wrong host clock is this process's clock. Peers with the correct time carry an offset in their identity. */
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeAll, beforeEach, describe, expect, setSystemTime, test } from "bun:test";
import { createLogger } from "../../../../agent/platform/host/logger.ts";
import {
  type ClockDeps,
  createNodeClock,
  describeClock,
  type NodeClock,
} from "../../../../agent/node/identity/clock.ts";
import { agreedAheadMs, describeClockSkew } from "../../../../core/objects/node-clock.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import { createRootCa, issueCertificate } from "../../../../net/pki/issue.ts";
import type { RpcHandlers } from "../../../../net/rpc/serving.ts";
import { startRpcServer } from "../../../../net/rpc/server.ts";
import { HANG_MS } from "../../../../scripts/lab/command.ts";
import {
  failureOf,
  makeCluster,
  makeNode,
  type TestCluster,
  until,
} from "../../../net/rpc/identities.ts";

const DAY_MS = 86_400_000;
const MINUTE_MS = 60_000;
/** The true time. */
const NOW_MS = Date.now();

type Renew = NonNullable<RpcHandlers["renew-certificate"]>;
let cluster: TestCluster;
let worker: TlsIdentity;
beforeAll(async () => {
  cluster = await makeCluster("c1");
  // An old CA allows issuing certificates far in the past.
  cluster.ca = await createRootCa({ nowMs: NOW_MS - 1_000 * DAY_MS });
  worker = await makeNode(cluster, "worker", "w1", { nowMs: NOW_MS });
});

let dataDir = "";
const cleanups: (() => unknown)[] = [];
beforeEach(() => {
  dataDir = mkdtempSync(join(tmpdir(), "shoal-clock-"));
  mkdirSync(join(dataDir, "pki"));
});
afterEach(async () => {
  setSystemTime();
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
  rmSync(dataDir, { recursive: true });
});

const lastTimePath = () => join(dataDir, "pki", "last-time");
const lastTimeMs = () => Date.parse(readFileSync(lastTimePath(), "utf8").trim());
const days = (clock: NodeClock) => Math.round((clock.error()?.aheadMs ?? 0) / DAY_MS);

function makeClock(ports: Partial<ClockDeps> = {}): { clock: NodeClock; tls: TlsIdentity } {
  const clock = createNodeClock({
    dataDir,
    tls: () => worker,
    otherManagers: () => undefined,
    onChanged: () => undefined,
    onSet: () => undefined,
    log: createLogger("silent"),
    ...ports,
  });
  cleanups.push(clock.stop);
  return { clock, tls: clock.begin(worker) };
}

/** Signs certificates as a manager would at time `nowMs`. */
const signing =
  (nowMs: number): Renew =>
  async ({ csrPem }) => ({
    role: "worker",
    certificatePem: await issueCertificate({
      ca: cluster.ca,
      csrPem,
      nodeId: "w1",
      role: "worker",
      clusterId: "c1",
      lifetimeMs: 90 * DAY_MS,
      nowMs,
    }),
    caCertificatePem: cluster.ca.certificatePem,
  });

type Serving = {
  nodeId?: string;
  /** The time that the manager validates with and reports. */
  timeMs?: number;
  tls?: TlsIdentity;
  renew?: Renew;
};
/** Starts a manager. Call it after setting the system time. */
async function serveManager({ nodeId = "m1", timeMs = NOW_MS, tls, renew }: Serving = {}) {
  const identity = tls ?? (await makeNode(cluster, "manager", nodeId, { nowMs: timeMs }));
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls: { ...identity, clock: { aheadMs: Date.now() - timeMs } },
    handlers: { "renew-certificate": renew ?? signing(timeMs) },
  });
  cleanups.push(() => server.close());
  // The server shares this process's clock, so call this after a step to keep it at its own time.
  const ignoreStep = () => server.setTls({ ...identity, clock: { aheadMs: Date.now() - timeMs } });
  return { nodeId, addr: `127.0.0.1:${server.port}`, ignoreStep };
}

const connect = async (clock: NodeClock, addr: string, tls = worker) => {
  const connection = await clock.connect({ addr, tls, timeoutMs: HANG_MS });
  connection.close();
  return connection.peer.nodeId;
};

describe("a worker's time", () => {
  test("two years ahead: the CA proves the time, which is then stored", async () => {
    setSystemTime(NOW_MS + 800 * DAY_MS);
    const { addr } = await serveManager();
    const { clock } = makeClock();
    expect(await connect(clock, addr)).toBe("m1");
    expect(days(clock)).toBe(800);
    expect(Math.abs(clock.nowMs() - NOW_MS)).toBeLessThan(HANG_MS);
    expect(Math.abs(lastTimeMs() - NOW_MS)).toBeLessThan(HANG_MS);
  });

  test("90 minutes ahead, with certificates that are valid for an hour", async () => {
    const lives = { nowMs: NOW_MS, lifetimeMs: 3_600_000 };
    const tls = await makeNode(cluster, "manager", "m1", lives);
    setSystemTime(NOW_MS + 90 * MINUTE_MS);
    const { addr } = await serveManager({ tls });
    const { clock } = makeClock();
    expect(await connect(clock, addr)).toBe("m1");
    expect(Math.round((clock.error()?.aheadMs ?? 0) / MINUTE_MS)).toBeWithin(85, 91);
  });

  test("behind: the stored time is used until a manager reports a later one", async () => {
    setSystemTime(NOW_MS - 20_000 * DAY_MS);
    writeFileSync(lastTimePath(), new Date(NOW_MS - 3 * DAY_MS).toISOString());
    const { addr } = await serveManager();
    const { clock, tls } = makeClock();
    expect(tls.clock).toEqual({ aheadMs: -19_997 * DAY_MS, isGuess: true });
    await connect(clock, addr);
    expect(clock.error()?.isGuess).toBeUndefined();
    expect(days(clock)).toBe(-20_000);
  });

  test("without a stored time, the node's certificate gives a lower bound", () => {
    setSystemTime(0);
    const { clock } = makeClock();
    expect(NOW_MS - clock.nowMs()).toBeGreaterThan(0);
    expect(NOW_MS - clock.nowMs()).toBeLessThanOrEqual(3_600_000 + 1_000);
  });

  test("an unreadable stored time is ignored", () => {
    writeFileSync(lastTimePath(), "\0\0\0");
    expect(makeClock().clock.error()).toBeUndefined();
  });

  test("only the CA, not a manager, can move the time before the stored time", async () => {
    writeFileSync(lastTimePath(), new Date(NOW_MS + 10 * DAY_MS).toISOString());
    setSystemTime(NOW_MS + 10 * DAY_MS);
    const lives = { nowMs: NOW_MS, lifetimeMs: 50 * DAY_MS };
    const tls = await makeNode(cluster, "manager", "m1", lives);
    const refusing = await serveManager({
      tls,
      renew: () => Promise.reject(new Error("it has no key of the CA")),
    });
    const { clock } = makeClock();
    const asWorker = await makeNode(cluster, "worker", "w1", lives);
    await connect(clock, refusing.addr, asWorker);
    expect(days(clock)).toBe(0);
    const { clock: other } = makeClock();
    await connect(other, (await serveManager({ tls })).addr, asWorker);
    await until("the proof", () => days(other) === 10);
  });
});

describe("a manager whose certificate has expired", () => {
  const THEN_MS = NOW_MS - 200 * DAY_MS;

  test("is not trusted, whatever time it reports or old certificate it presents as proof", async () => {
    const ended = await makeNode(cluster, "manager", "m0", { nowMs: THEN_MS });
    const oldOwn = await makeNode(cluster, "worker", "w1", { nowMs: THEN_MS });
    const foreign = await makeCluster("c1");
    const answer = (certificatePem: string) => async () => ({
      role: "worker" as const,
      certificatePem,
      caCertificatePem: foreign.ca.certificatePem,
    });
    const lies: Renew[] = [
      // Signed by the CA, but long ago.
      answer(oldOwn.certificatePem),
      answer(ended.certificatePem),
      answer("nonsense"),
      // Current, but signed by its own CA, which it claims is the cluster's.
      async ({ csrPem }) => ({
        role: "worker",
        certificatePem: await issueCertificate({
          ca: foreign.ca,
          csrPem,
          nodeId: "w1",
          role: "worker",
          clusterId: "c1",
          lifetimeMs: DAY_MS,
          nowMs: THEN_MS,
        }),
        caCertificatePem: foreign.ca.certificatePem,
      }),
      // A certificate that the real managers sign for that manager's own node.
      async ({ csrPem }) => ({
        role: "manager",
        certificatePem: await issueCertificate({
          ca: cluster.ca,
          csrPem,
          nodeId: "m0",
          role: "manager",
          clusterId: "c1",
          lifetimeMs: DAY_MS,
          nowMs: THEN_MS,
        }),
        caCertificatePem: cluster.ca.certificatePem,
      }),
    ];
    for (const renew of lies) {
      const { addr } = await serveManager({ tls: ended, timeMs: THEN_MS, renew });
      const { clock } = makeClock();
      const failure = await failureOf(connect(clock, addr));
      expect([failure.code, failure.message]).toEqual([
        "unavailable",
        expect.stringContaining("its certificate has expired"),
      ]);
      expect(clock.error()).toBeUndefined();
    }
  });

  test("is not trusted if the proof confirms this host's clock", async () => {
    const ended = await makeNode(cluster, "manager", "m1", { nowMs: THEN_MS });
    const { addr } = await serveManager({ tls: ended });
    const { clock } = makeClock();
    expect((await failureOf(connect(clock, addr))).code).toBe("unavailable");
    expect(clock.error()).toBeUndefined();
  });
});

describe("a clock that is stepped while the agent runs", () => {
  const LOOK_MS = 5;

  test("on a worker: the step is ignored and a manager is asked", async () => {
    const { addr } = await serveManager();
    let askedCount = 0;
    const { clock } = makeClock({
      checkPeriodMs: LOOK_MS,
      onSet: () => {
        askedCount++;
      },
    });
    await connect(clock, addr);
    setSystemTime(NOW_MS + 3 * DAY_MS);
    await until("it was noticed", () => askedCount === 1);
    expect(days(clock)).toBe(3);
    expect(Math.abs(clock.nowMs() - NOW_MS)).toBeLessThan(HANG_MS);
  });

  test("on the only manager: the new time is trusted", async () => {
    const { clock } = makeClock({ checkPeriodMs: LOOK_MS, otherManagers: () => [] });
    writeFileSync(lastTimePath(), new Date(NOW_MS + 800 * DAY_MS).toISOString());
    clock.begin(worker);
    expect(clock.error()).toMatchObject({ isGuess: true });
    setSystemTime(NOW_MS + DAY_MS);
    await until("it was noticed", () => clock.error() === undefined);
  });

  test("on one of three managers: the others' time is followed", async () => {
    const others = [await serveManager({ nodeId: "m2" }), await serveManager({ nodeId: "m3" })];
    const { clock } = makeClock({ checkPeriodMs: LOOK_MS, otherManagers: () => others });
    await until("they were asked", () => existsSync(lastTimePath()));
    setSystemTime(NOW_MS + 2 * DAY_MS);
    for (const other of others) other.ignoreStep();
    await until("it was noticed", () => days(clock) === 2);
  });
});

test("agreedAheadMs() follows the majority, or else the manager's own clock", () => {
  expect(agreedAheadMs(0, [])).toBe(0);
  expect(agreedAheadMs(0, [DAY_MS])).toBe(0);
  expect(agreedAheadMs(0, [DAY_MS, DAY_MS + 1])).toBe(DAY_MS);
  expect(agreedAheadMs(1, [0, DAY_MS])).toBe(1);
  expect(agreedAheadMs(0, [DAY_MS, -DAY_MS])).toBe(0);
});

test("describeClock() says how far off the clock is, and what to do", () => {
  expect(describeClock({ aheadMs: DAY_MS, isGuess: false })).toBe(
    "This host's clock is 1 day ahead, compared with the cluster's time: set it, and keep it synchronized (NTP)",
  );
});

test("describeClockSkew() gives the largest unit", () => {
  expect(describeClockSkew(MINUTE_MS - 1)).toBeUndefined();
  expect(describeClockSkew(-MINUTE_MS)).toBe("1 minute behind");
  expect(describeClockSkew(DAY_MS - 500)).toBe("1 day ahead");
  expect(describeClockSkew(3 * 3_600_000)).toBe("3 hours ahead");
});
