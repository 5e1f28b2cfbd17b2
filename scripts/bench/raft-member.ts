/**
 * One manager process of the benchmarks. It runs the real startManager (consensus and state workers, raft.db with
 * fsync) and the RPC server and pool over mutual TLS, wired as in agent/node/lifecycle/managing.ts, without an engine
 * or mesh. It serves node sessions (scale.ts) and reports the number of running tasks per image to its parent.
 *
 * Two RPCs behave differently for the load generator's certificate. `propose` takes the API's path (Manager.proposeRaw)
 * and responds once the entry is applied, which matches the guarantee of etcd's Put. `heartbeat` performs a
 * linearizable read of one config (Manager.read). Members and workers get the real handlers.
 */
import { readFileSync } from "node:fs";
import { managerRpc, type ManagerRpc } from "../../agent/manager/manager-handlers.ts";
import { type Relays, relaysOf } from "../../agent/manager/relays.ts";
import { spawnWorker } from "../../agent/spawn-workers.ts";
import { createLogger } from "../../agent/platform/host/logger.ts";
import { startManager } from "../../agent/manager/manager.ts";
import { systemRandom } from "../../agent/platform/host/random.ts";
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import { decodeProposal } from "../../core/store/proposal.ts";
import type { Proposal } from "../../core/store/action.ts";
import type { ClusterView } from "../../core/store/view.ts";
import type { ChangedTasks } from "../../core/threads/protocol.ts";
import { keepTrimmingHeap } from "../../core/threads/heap-trimmer.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { connectRpc } from "../../net/rpc/client.ts";
import { createPool } from "../../net/rpc/pool.ts";
import { type RpcHandlers, type RpcServerOptions, startRpcServer } from "../../net/rpc/server.ts";

export type MemberConfig = {
  nodeId: string;
  clusterId: string;
  dataDir: string;
  host: string;
  port: number;
  tls: TlsIdentity;
  /** The proposal that bootstraps the cluster. Only the first member has it. */
  founding?: Proposal;
  members: { nodeId: string; addr: string }[];
};

const JOIN_RETRY_MS = 100;
const CONNECT_TIMEOUT_MS = 5_000;
const TELL_RUNNING_MS = 50;

async function main(config: MemberConfig): Promise<void> {
  const { nodeId, members } = config;
  const log = createLogger("warn");
  const addr = `${config.host}:${config.port}`;
  const pool = createPool({
    tls: () => config.tls,
    onUnreachable: (peer) => holder.manager?.reportUnreachable(peer),
  });
  const running = countRunning((images) => process.send?.({ type: "running", images }));
  const holder: {
    rpc?: ManagerRpc;
    relays?: Relays;
    manager?: Awaited<ReturnType<typeof startManager>>;
  } = {};
  const manager = await startManager(
    {
      // Encrypt the storage, as a real manager does.
      storageKey: new Uint8Array(32).fill(7),
      nodeId,
      dataDir: config.dataDir,
      ...(config.founding ? { bootstrap: { addr } } : {}),
      log,
      random: systemRandom,
      tls: config.tls,
      sendRaft: (to, peerAddr, data) => pool.note(to, peerAddr, "raft", { data }),
      lastKnownAddr: (peer) => members.find((m) => m.nodeId === peer)?.addr,
      namedManagers: () => ({
        nodeIds: members.map((member) => member.nodeId),
        asOf: Number.MAX_SAFE_INTEGER,
      }),
      onUnknownPeer: (peer) => log.warn({ peer }, "Received a Raft message from a non-member"),
      forwardProposal: async ({ nodeId, addr, term }, data, timeoutMs) => {
        await pool.request(nodeId, addr, "propose", { data, term }, { timeoutMs });
      },
      onStateOutput: (output) => {
        holder.rpc?.onStateOutput(output);
        if (output.type !== "applied") return;
        const { changes, tasks } = output;
        if (changes.some(({ table }) => table === "node")) holder.relays?.nodesChanged();
        if (tasks) holder.manager?.readLocal((view) => running.take(tasks, view));
      },
      onStatus: (status) => {
        process.send?.({ type: "status", status });
        holder.relays?.leaderChanged();
      },
      onRemoved: () => log.warn("Removed from the membership"),
      onCrash: (name, code, error) => {
        log.fatal({ code, err: error?.stack }, `The ${name} worker exited`);
        process.exit(1);
      },
    },
    spawnWorker,
  );
  holder.manager = manager;
  const rpc = managerRpc({ manager, nodeId, log, random: systemRandom });
  holder.rpc = rpc;
  const { propose, heartbeat } = rpc.handlers;
  assert(propose && heartbeat, "managers serve both");
  const isMember = (id: string | undefined) => members.some((m) => m.nodeId === id);
  const relays = relaysOf(manager, rpc, {
    ownId: nodeId,
    connect: (addr) => connectRpc({ addr, tls: config.tls, timeoutMs: CONNECT_TIMEOUT_MS }),
    serving: () => serving,
  });
  holder.relays = relays;
  const handlers: RpcHandlers = relays.handlers({
    ...rpc.handlers,
    propose: (params, connection) =>
      isMember(connection.peer.nodeId)
        ? propose(params, connection)
        : manager.proposeRaw(decodeProposal(params.data)),
    heartbeat: async (params, connection) => {
      const { role, nodeId: callerId } = connection.peer;
      if (role === "worker" || isMember(callerId)) return heartbeat(params, connection);
      const id = params.sessionId;
      const config = await manager.read((view) => view.config(id));
      return { managers: [{ nodeId: id, addr: config?.spec.Labels?.["value"] ?? "" }] };
    },
  });
  const serving: Pick<RpcServerOptions, "handlers" | "notes"> = {
    handlers,
    notes: {
      ...relays.notes,
      raft: (body, connection) => rpc.onRaftNote(connection, body.data),
      "assignments-applied": (body, connection) => rpc.onAssignmentsApplied(connection, body),
    },
  };
  await startRpcServer({
    host: config.host,
    port: config.port,
    tls: config.tls,
    clusterId: config.clusterId,
    ...serving,
    onRaftSocket: manager.acceptRaftSocket,
    onError: (where, error) => log.warn({ where, err: String(error) }, "RPC"),
  });
  if (config.founding && !manager.readLocal((view) => view.cluster())) {
    await manager.proposeRaw(config.founding);
  }
  process.on("message", (message) => {
    if (message !== "status") return;
    manager.freshStatus().then(
      (status) => process.send?.({ type: "status", status }),
      (error: unknown) => log.warn({ err: String(error) }, "Failed to read the Raft status"),
    );
  });
  keepTrimmingHeap();
  process.send?.({ type: "started" });
  const isVoter = () => manager.status().members.some((m) => m.nodeId === nodeId && !m.isLearner);
  while (!isVoter()) {
    for (const member of members.filter((m) => m.nodeId !== nodeId)) {
      try {
        const leader = [member.nodeId, member.addr] as const;
        const limits = { timeoutMs: 20_000 };
        const params = { isLinearizable: true };
        manager.beginJoin((await pool.request(...leader, "cluster-status", params, limits)).status);
        await pool.request(...leader, "raft-join", { addr }, limits);
        break;
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
      }
    }
    await Bun.sleep(JOIN_RETRY_MS);
  }
}

/** Counts running tasks per image and reports the counts shortly after each change. */
function countRunning(tell: (images: Record<string, number>) => void) {
  const imageOf = new Map<string, string>();
  const firstImages = new Map<string, string | undefined>();
  let timer: Timer | undefined;
  const count = () => {
    timer = undefined;
    const images: Record<string, number> = {};
    for (const image of imageOf.values()) images[image] = (images[image] ?? 0) + 1;
    tell(images);
  };
  return {
    take: (tasks: readonly ChangedTasks[], view: ClusterView) => {
      for (const { serviceId, states } of tasks) {
        const image = view.service(serviceId)?.spec.TaskTemplate.ContainerSpec.Image;
        if (!firstImages.has(serviceId)) firstImages.set(serviceId, image);
        // The tasks of a service that was never updated need not be read, because they all have its image.
        const common = firstImages.get(serviceId) === image ? image : undefined;
        for (const [id, state] of states) {
          if (state !== "running") imageOf.delete(id);
          else imageOf.set(id, common ?? view.task(id)?.spec.ContainerSpec.Image ?? "");
        }
      }
      timer ??= setTimeout(count, TELL_RUNNING_MS);
    },
  };
}

if (import.meta.main) {
  // Exit when the parent process does, even if it was killed.
  process.on("disconnect", () => process.exit(0));
  // Written by raft-cluster.ts.
  await main(JSON.parse(readFileSync(process.argv[2] ?? "", "utf8")) as MemberConfig);
}
