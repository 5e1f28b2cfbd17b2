/**
 * Runs a benchmark's managers as processes (raft-member.ts), and issues their certificates and the load generator's.
 */
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildInitialCluster } from "../../agent/node/lifecycle/initial-objects.ts";
import { systemRandom } from "../../agent/platform/host/random.ts";
import { assert } from "../../core/assert.ts";
import { OWN_LEVEL } from "../../core/store/levels.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { CreateAction } from "../../core/store/action.ts";
import { createKeyAndCsr, issueCertificate } from "../../net/pki/issue.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { waitFor } from "../lab/command.ts";
import { freePort } from "../lab/ports.ts";
import type { MemberConfig } from "./raft-member.ts";

export type ShoalMember = {
  nodeId: string;
  addr: string;
  pid: number;
  isUp: boolean;
  status: RaftStatus | undefined;
  /** The number of running tasks per image, in the state that this member has applied. */
  running: Record<string, number>;
};
export type ShoalCluster = {
  members: ShoalMember[];
  clusterId: string;
  /** The worker join token. */
  joinToken: string;
  /** Issues a manager certificate from the cluster's CA, valid for 127.0.0.1. */
  issue(name: string): Promise<TlsIdentity>;
  leader(): Promise<ShoalMember>;
  kill(member: ShoalMember): Promise<void>;
  /** Restarts a killed member and waits until it has caught up with the leader's log. */
  start(member: ShoalMember): Promise<void>;
  residentMiB(member: ShoalMember): number;
  stop(): Promise<void>;
};

const HOST = "127.0.0.1";

/** Returns TCP ports that are currently unused. */
export async function freePorts(count: number): Promise<number[]> {
  return Promise.all(Array.from({ length: count }, freePort));
}

/** Returns a process's resident memory, its anonymous part (RssAnon) or its peak (VmHWM). */
export function residentMiB(pid: number, field: "VmRSS" | "RssAnon" | "VmHWM" = "VmRSS"): number {
  const line = new RegExp(`${field}:\\s+(\\d+) kB`).exec(
    readFileSync(`/proc/${pid}/status`, "utf8"),
  );
  return Number(line?.[1]) / 1024;
}

/** Returns the CPU time of all threads of a process, in milliseconds. */
export function processorMs(pid: number): number {
  // The command name in parentheses may contain spaces. The state follows it as field 3; utime is 14 and stime 15.
  const [, fields = ""] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ");
  const [utime = Number.NaN, stime = Number.NaN] = fields.split(" ").slice(11, 13).map(Number);
  return (utime + stime) * CLOCK_TICK_MS;
}
/** USER_HZ is 100 on every Linux. */
const CLOCK_TICK_MS = 10;

export async function startShoal(
  dir: string,
  { managerCount = 3, heartbeatMs }: { managerCount?: number; heartbeatMs?: number } = {},
): Promise<ShoalCluster> {
  const [port1 = 0, ...otherPorts] = await freePorts(managerCount);
  const founded = await buildInitialCluster({
    request: heartbeatMs
      ? { Spec: { Dispatcher: { HeartbeatPeriod: heartbeatMs * 1_000_000 } } }
      : {},
    addresses: {
      listen: { host: HOST, port: port1 },
      advertise: { host: HOST, port: port1 },
      dataPath: HOST,
    },
    nowMs: Date.now(),
    random: systemRandom,
  });
  const { clusterId, proposal } = founded;
  const cluster = proposal.actions
    .map((action) =>
      action.type === "create" && action.table === "cluster" ? action.object : undefined,
    )
    .find((object) => object);
  assert(cluster, "A founding proposal has the cluster");
  const { rootCa } = cluster;
  const issue = async (name: string): Promise<TlsIdentity> => {
    const { keyPem, csrPem } = await createKeyAndCsr();
    const certificatePem = await issueCertificate({
      ca: rootCa,
      csrPem,
      nodeId: name,
      role: "manager",
      clusterId,
      lifetimeMs: 86_400_000,
      nowMs: Date.now(),
      sans: [HOST],
    });
    return { certificatePem, keyPem, caCertificatePem: rootCa.certificatePem };
  };
  const places = [{ nodeId: founded.nodeId, port: port1, tls: founded.tls }];
  for (const port of otherPorts) {
    const name = `member${places.length + 1}`;
    places.push({ nodeId: name, port, tls: await issue(name) });
  }
  const members: ShoalMember[] = places.map(({ nodeId, port }) => ({
    nodeId,
    addr: `${HOST}:${port}`,
    pid: 0,
    isUp: false,
    status: undefined,
    running: {},
  }));
  const joined = places.slice(1).map(
    ({ nodeId, port }, i): CreateAction => ({
      type: "create",
      table: "node",
      object: {
        id: nodeId,
        spec: { Labels: {}, Role: "manager", Availability: "active" },
        status: { state: "unknown", message: "", addr: HOST },
        role: "manager",
        managerAddr: `${HOST}:${port}`,
        index: i + 2,
        meshAddress: `10.255.0.${i + 2}`,
        level: OWN_LEVEL,
        dataPathAddr: HOST,
      },
    }),
  );
  const founding = { ...proposal, actions: [...proposal.actions, ...joined] };
  for (const [i, place] of places.entries()) {
    const config: MemberConfig = {
      nodeId: place.nodeId,
      clusterId,
      dataDir: join(dir, place.nodeId),
      host: HOST,
      port: place.port,
      tls: place.tls,
      ...(i === 0 ? { founding } : {}),
      members: members.map(({ nodeId, addr }) => ({ nodeId, addr })),
    };
    mkdirSync(config.dataDir, { recursive: true });
    writeFileSync(join(dir, `${place.nodeId}.json`), JSON.stringify(config), { mode: 0o600 });
  }

  const processes = new Map<string, Bun.Subprocess>();
  const spawn = (member: ShoalMember) => {
    const config = join(dir, `${member.nodeId}.json`);
    const child = Bun.spawn(
      [process.execPath, ...profileFlags(), join(import.meta.dir, "raft-member.ts"), config],
      {
        stdin: "ignore",
        stdout: "inherit",
        stderr: "inherit",
        // The messages come only from raft-member.ts.
        ipc: (message: { type: string; status?: RaftStatus; images?: Record<string, number> }) => {
          if (message.status) member.status = message.status;
          if (message.images) member.running = message.images;
        },
      },
    );
    processes.set(member.nodeId, child);
    member.pid = child.pid;
    member.isUp = true;
  };
  const ask = (member: ShoalMember) => processes.get(member.nodeId)?.send("status");
  const leader = () =>
    waitFor("a leader", () => members.find((m) => m.isUp && m.status?.isLeader), {
      intervalMs: 10,
    });
  const caughtUp = (member: ShoalMember) =>
    waitFor(
      `${member.nodeId} to catch up`,
      async () => {
        const leading = await leader();
        ask(leading);
        const found = leading.status?.members.find((m) => m.nodeId === member.nodeId);
        const isCaughtUp =
          found?.isLearner === false &&
          found.isReachable === true &&
          (found.matchIndex ?? 0) >= (leading.status?.commitIndex ?? Infinity);
        return isCaughtUp && member.status?.leaderId === leading.nodeId;
      },
      { intervalMs: 20 },
    );
  const stop = async () => {
    for (const child of processes.values()) {
      // Bun writes a CPU profile only on a normal exit.
      if (profileFlags().length > 0) child.disconnect();
      else child.kill("SIGKILL");
    }
    await Promise.all([...processes.values()].map((child) => child.exited));
  };
  try {
    for (const member of members) {
      spawn(member);
      await leader();
    }
    for (const member of members) await caughtUp(member);
  } catch (error) {
    await stop();
    throw error;
  }

  return {
    members,
    clusterId,
    joinToken: cluster.joinTokens.worker,
    issue,
    leader,
    kill: async (member) => {
      const child = processes.get(member.nodeId);
      member.isUp = false;
      member.status = undefined;
      child?.kill("SIGKILL");
      await child?.exited;
    },
    start: async (member) => {
      spawn(member);
      await caughtUp(member);
    },
    residentMiB: (member) => residentMiB(member.pid),
    stop,
  };
}

/** Returns extra Bun flags for profiling, such as SHOAL_BENCH_PROFILE="--cpu-prof-md --cpu-prof-dir=/tmp/profiles". */
function profileFlags(): string[] {
  return (process.env["SHOAL_BENCH_PROFILE"] ?? "").split(" ").filter((flag) => flag !== "");
}
