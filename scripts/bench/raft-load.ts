/**
 * The load generator process. It runs closed loops of writers or readers against one member: shoal through its
 * `propose` RPC (see raft-member.ts), and etcd through etcd-client.ts. Jobs arrive by IPC, one at a time.
 *
 * A write sets a 256-character value on one of 1,000 existing objects. For etcd that is a Put. For shoal it is an
 * update of a config's label, which carries about 170 more bytes (IDs, time, names, JSON). A read fetches one of these
 * objects linearizably.
 */
import { ClusterError } from "../../core/errors.ts";
import { encodeProposal } from "../../core/store/proposal.ts";
import type { StoreAction } from "../../core/store/action.ts";
import { connectRpc } from "../../net/rpc/client.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { connectEtcd } from "./etcd-client.ts";
import { spread } from "./spread.ts";

export type LoadTarget = { kind: "shoal" | "etcd"; addr: string; tls: TlsIdentity };
export type LoadJob =
  /** Creates the objects. */
  | { type: "prepare"; target: LoadTarget }
  | {
      type: "load";
      target: LoadTarget;
      operation: "write" | "read";
      workers: number;
      warmupMs: number;
      /** The load stops after this time or after `count` operations, whichever comes first. */
      durationMs: number;
      count?: number;
    }
  /** Tries the targets round-robin until one acknowledges a write. */
  | { type: "next-write"; targets: LoadTarget[]; attemptMs: number };
export type LoadResult = {
  perSecond: number;
  p50Ms: number;
  p99Ms: number;
  count: number;
  /** The number of operations, including the warm-up. */
  totalCount: number;
  errorCount: number;
};

const OBJECTS = 1_000;
const VALUE_BYTES = 256;
/** Workers share connections, this many on each. */
const WORKERS_PER_CONNECTION = 64;
const RETRY_MS = 5;
const PREPARE_WORKERS = 32;

type Store = { write(n: number): Promise<void>; read(n: number): Promise<void>; close(): void };

const VALUES = Array.from({ length: 64 }, (_, i) =>
  String.fromCharCode(65 + (i % 26))
    .repeat(VALUE_BYTES - 4)
    .concat(String(1000 + i)),
);
const value = (n: number) => VALUES[n % VALUES.length] ?? "";
const objectId = (n: number) => `bench${String(n % OBJECTS).padStart(20, "0")}`;
const runId = crypto.randomUUID().slice(0, 8);
let proposalCount = 0;

function configSpec(n: number) {
  return { Name: objectId(n), Labels: { value: value(proposalCount) } };
}

function proposalBytes(action: StoreAction): Uint8Array {
  proposalCount++;
  return encodeProposal({
    id: `${runId}${String(proposalCount).padStart(17, "0")}`,
    atMs: Date.now(),
    mode: "all",
    actions: [action],
  });
}

async function openStore(target: LoadTarget, timeoutMs = 5_000): Promise<Store> {
  if (target.kind === "etcd") {
    const client = await connectEtcd(target.addr, target.tls, timeoutMs);
    return {
      write: (n) => client.put(objectId(n), value(proposalCount++)),
      read: async (n) => {
        if ((await client.range(objectId(n))) < VALUE_BYTES) throw missing(n);
      },
      close: () => client.close(),
    };
  }
  const connection: RpcConnection = await connectRpc({
    addr: target.addr,
    tls: target.tls,
    timeoutMs,
  });
  return {
    write: async (n) => {
      const set = { spec: configSpec(n) };
      const data = proposalBytes({ type: "update", table: "config", id: objectId(n), set });
      await connection.request("propose", { data });
    },
    read: async (n) => {
      const { managers } = await connection.request("heartbeat", { sessionId: objectId(n) });
      if (managers[0]?.addr.length !== VALUE_BYTES) throw missing(n);
    },
    close: () => connection.close(),
  };
}

function missing(n: number): Error {
  return new Error(`Object ${objectId(n)} does not exist`);
}

async function prepare(target: LoadTarget): Promise<LoadResult> {
  const startedMs = performance.now();
  if (target.kind === "etcd") {
    const store = await openStore(target);
    await spread(PREPARE_WORKERS, OBJECTS, (n) => store.write(n));
    store.close();
  } else {
    const connection = await connectRpc({ addr: target.addr, tls: target.tls, timeoutMs: 5_000 });
    await spread(PREPARE_WORKERS, OBJECTS, async (n) => {
      const object = { id: objectId(n), spec: configSpec(n) };
      await connection.request("propose", {
        data: proposalBytes({ type: "create", table: "config", object }),
      });
    });
    connection.close();
  }
  return summary(new Float64Array(0), {
    count: OBJECTS,
    totalCount: OBJECTS,
    tookMs: performance.now() - startedMs,
    errorCount: 0,
  });
}

async function load(job: Extract<LoadJob, { type: "load" }>): Promise<LoadResult> {
  const connections = Math.max(1, Math.ceil(job.workers / WORKERS_PER_CONNECTION));
  const stores = await Promise.all(
    Array.from({ length: connections }, () => openStore(job.target)),
  );
  const beginMs = performance.now() + job.warmupMs;
  const endMs = beginMs + job.durationMs;
  let latencies = new Float64Array(1 << 16);
  let sampleCount = 0;
  let doneCount = 0;
  let totalCount = 0;
  let errorCount = 0;
  let lastMs = beginMs;
  let step = 0;
  const worker = async (i: number) => {
    const store = stores[i % stores.length];
    if (!store) return;
    for (;;) {
      const startMs = performance.now();
      if (startMs >= endMs || doneCount >= (job.count ?? Infinity)) return;
      try {
        // 7 is coprime to OBJECTS, so concurrent workers use different objects.
        const n = step++ * 7;
        await (job.operation === "write" ? store.write(n) : store.read(n));
      } catch (error) {
        errorCount++;
        if (!(error instanceof ClusterError)) throw error;
        await Bun.sleep(RETRY_MS);
        continue;
      }
      const nowMs = performance.now();
      totalCount++;
      if (startMs < beginMs || nowMs > endMs) continue;
      doneCount++;
      lastMs = nowMs;
      if (sampleCount === latencies.length) {
        const grown = new Float64Array(latencies.length * 2);
        grown.set(latencies);
        latencies = grown;
      }
      latencies[sampleCount++] = nowMs - startMs;
    }
  };
  await Promise.all(Array.from({ length: job.workers }, (_, i) => worker(i)));
  for (const store of stores) store.close();
  const tookMs = job.count === undefined ? job.durationMs : lastMs - beginMs;
  return summary(latencies.subarray(0, sampleCount), {
    count: doneCount,
    totalCount,
    tookMs,
    errorCount,
  });
}

function summary(
  latencies: Float64Array,
  counted: { count: number; totalCount: number; tookMs: number; errorCount: number },
): LoadResult {
  const { count, totalCount, tookMs, errorCount } = counted;
  latencies.sort();
  const at = (part: number) => latencies[Math.floor(latencies.length * part)] ?? Number.NaN;
  return {
    perSecond: (count * 1000) / tookMs,
    p50Ms: at(0.5),
    p99Ms: at(0.99),
    count,
    totalCount,
    errorCount,
  };
}

/** Keeps connections to all members open, as a real client would have them before the leader fails. */
const held = new Map<string, Promise<Store>>();

async function nextWrite(job: Extract<LoadJob, { type: "next-write" }>): Promise<LoadResult> {
  const startedMs = performance.now();
  let errorCount = 0;
  for (;;) {
    const target = job.targets[errorCount % job.targets.length];
    if (!target) throw new Error("The job has no targets");
    const key = `${target.kind} ${target.addr}`;
    try {
      let opening = held.get(key);
      if (!opening) {
        opening = openStore(target, job.attemptMs);
        held.set(key, opening);
      }
      const write = opening.then((store) => store.write(errorCount));
      await Promise.race([write, late(job.attemptMs, write)]);
      const tookMs = performance.now() - startedMs;
      return summary(new Float64Array(0), { count: 1, totalCount: 1, tookMs, errorCount });
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      errorCount++;
      if (error.code !== "deadline") {
        held.delete(key);
        await Bun.sleep(RETRY_MS);
      }
    }
  }
}

async function late(timeoutMs: number, forgotten: Promise<void>): Promise<never> {
  await Bun.sleep(timeoutMs);
  // Ignore the abandoned attempt's result; the caller starts another.
  forgotten.catch(() => undefined);
  throw new ClusterError("deadline", "The attempt timed out");
}

if (import.meta.main) {
  process.on("disconnect", () => process.exit(0));
  process.on("message", (message) => {
    // The messages come only from raft.ts.
    const { id, job } = message as { id: number; job: LoadJob };
    const done =
      job.type === "prepare"
        ? prepare(job.target)
        : job.type === "load"
          ? load(job)
          : nextWrite(job);
    done.then(
      (result) => process.send?.({ id, result }),
      (error: unknown) => process.send?.({ id, error: String(error) }),
    );
  });
  process.send?.({ id: 0, result: undefined });
}
