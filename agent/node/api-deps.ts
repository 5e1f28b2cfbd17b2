/** Implements the node interface that the HTTP API uses (lifecycle/node-api.ts). */
import { ClusterError } from "../../core/errors.ts";
import { signExternally } from "../../net/pki/external-ca.ts";
import { createKeyAndCsr } from "../../net/pki/issue.ts";
import { readListeners } from "../../net/sockets/listeners.ts";
import { within } from "../../net/wait.ts";
import type { LogDeps } from "../features/monitoring/logs/collect.ts";
import { openLogLink } from "../features/monitoring/logs/link.ts";
import { currentReadMark } from "../manager/stale.ts";
import { createEngine } from "../platform/engine/client.ts";
import { planRotation } from "../platform/sealing/data-keys.ts";
import { LOCKED } from "../platform/sealing/lock.ts";
import { CONNECT_TIMEOUT_MS } from "./host-deps.ts";
import { reportBug } from "./report-bug.ts";
import { tryTcp } from "../../net/sockets/try-tcp.ts";
import { callOnLeader, clusterStatus } from "./leader-calls.ts";
import type { Lifecycle } from "./lifecycle/context.ts";
import { nodeCounts, renderMetrics } from "./metrics.ts";
import {
  collectManagerReports,
  managerStatus,
  recordBackupTime,
  statusOf,
} from "./lifecycle/manager-status.ts";
import { localComponentsOf, type NodeHost, sessionOf } from "./lifecycle/node-host.ts";
import type { ApiDeps, LocalNode } from "./lifecycle/node-api.ts";
import { IS_PREPARING, IS_WORKER, NOT_IN_SWARM } from "./lifecycle/errors.ts";
import { identityOf, type ManagerComponents, managerOf, type Member } from "./lifecycle/state.ts";

/** How long an API request waits if the node is still starting, being promoted or otherwise changing its state. */
const START_WAIT_MS = 5_000;
const QUERY_TIMEOUT_MS = 2_000;
const FIND_TIMEOUT_MS = 3_000;
const CONNECTIONS_TIMEOUT_MS = 6_000;
const REFUSAL_TIMEOUT_MS = 2_000;

/** The API calls that change the node's cluster membership or unlock it. */
export type LifecycleSteps = Pick<ApiDeps, "init" | "join" | "leave" | "unlock" | "restore">;

export function createApiDeps(life: Lifecycle, host: NodeHost, steps: LifecycleSteps): ApiDeps {
  const { options, vault, attachments, clusterEvents, specVersions } = host;
  const requireManager = () => managingMember(life, host);
  const node = () => statusOf(life, host);
  const callLeader: ApiDeps["callLeader"] = async (method, params, limits) => {
    const { member, parts } = await requireManager();
    const { manager, services } = parts;
    return callOnLeader({ member, manager, methods: services.methods }, method, params, limits);
  };
  let declaredVolumes: ApiDeps["declaredVolumes"] | undefined;
  return {
    ...steps,
    engineSocket: options.engineSocket,
    version: options.version,
    localNode: node,
    read: async (read) => {
      const { manager } = (await requireManager()).parts;
      const mark = currentReadMark();
      return manager.read(
        (view) => {
          if (!view.cluster()) throw new ClusterError("unavailable", IS_PREPARING);
          return read(view);
        },
        mark &&
          ((staleness) => {
            mark.stale = staleness;
          }),
      );
    },
    propose: async (actions, by) =>
      (await requireManager()).parts.manager.propose(actions, "all", by),
    clusterStatus: async () => {
      const { member, parts } = await requireManager();
      return clusterStatus(member, parts.manager);
    },
    health: async () => {
      const monitor = (await requireManager()).parts.services.health?.();
      if (!monitor) throw new ClusterError("unavailable", IS_PREPARING);
      return monitor;
    },
    managers: async () => {
      const { member, parts } = await requireManager();
      return collectManagerReports(
        member,
        parts.manager.status().members,
        managerStatus(host, node()),
      );
    },
    attach: attachments.attach,
    keepsNetworkOf: async (id) => (await localComponentsOf(life.now)?.keepsNetworkOf(id)) ?? false,
    attached: attachments.settle,
    refreshContainerDns: async (isAttached) =>
      localComponentsOf(life.now)?.refreshContainerDns(isAttached),
    resolvConfs: host.resolvConfs,
    findNetwork: async (ref) => {
      const managers = identityOf(life.now.state)?.managers ?? [];
      return (await life.ask("find-network", { ref }, FIND_TIMEOUT_MS, managers)).network;
    },
    onChanges: (handler) => {
      host.changeListeners.add(handler);
      return () => void host.changeListeners.delete(handler);
    },
    writeEventLog: (entry) => managerOf(life.now.state)?.services.eventLog?.write(entry),
    eventLogCursor: () => managerOf(life.now.state)?.services.eventLog?.cursor(),
    readEventLog: async (span) =>
      (await requireManager()).parts.services.eventLog?.read(span) ?? [],
    openLine: async (nodeId, user) =>
      (await requireManager()).parts.streams.open(nodeId, "http", user),
    images: async () => {
      await requireManager();
      const images = await host.images.get();
      return {
        push: images.manager().push,
        upload: images.store.upload,
        load: (it) => images.load(it),
      };
    },
    declaredVolumes: async (reference, auth) => {
      const { createDeclaredVolumes } = await import(
        "../features/images/store/declared-volumes.ts"
      );
      declaredVolumes ??= createDeclaredVolumes({
        engine: createEngine(options.engineSocket),
        stored: async () => (await host.images.get()).manager().source,
      });
      return declaredVolumes(reference, auth);
    },
    hostPorts: async () => (await readListeners()).map(({ port }) => port),
    netDoctor: async ({ node: ref }) => {
      const { state } = life.now;
      if (state.type === "out") throw new ClusterError("unavailable", NOT_IN_SWARM);
      const why = host.lock.isLocked() ? "this manager is locked" : "this node is not a manager";
      const parts = managerOf(state);
      const manager = state.type === "member" && parts ? { ...parts, pool: state.pool } : { why };
      const { nodeId } = state.identity;
      const { createDoctorRouter } = await import("../features/monitoring/doctor/ask.ts");
      return createDoctorRouter({ doctor: host.doctor, nodeId, manager }).examine(ref);
    },
    callLeader,
    isRefused: async ({ host: address, port }) =>
      (await tryTcp(address, port, REFUSAL_TIMEOUT_MS)).type === "refused",
    connections: async () =>
      (await callLeader("net-connections", {}, { timeoutMs: CONNECTIONS_TIMEOUT_MS })).nodes,
    use: async (params) => (await callLeader("use", params)).nodes,
    backup: async () => backup(host, await requireManager()),
    logs: logDeps(life, host),
    rotateDataKey: async () => {
      const { manager } = (await requireManager()).parts;
      const cluster = await manager.read((view) => view.cluster());
      if (!cluster) throw new ClusterError("unavailable", IS_PREPARING);
      await manager.propose(planRotation(cluster, vault.createNextKey(host.clock.nowMs())));
    },
    proveExternalCa: async (urls, rootPem) => {
      const { member } = await requireManager();
      const { nodeId, clusterId } = member.identity;
      const { csrPem } = await createKeyAndCsr();
      const request = { csrPem, nodeId, role: "manager" as const, clusterId };
      await signExternally({ urls, rootPem, tls: member.tls, request, nowMs: host.clock.nowMs() });
    },
    readCompose: host.composeThread.read,
    vault,
    clusterEvents,
    specVersions,
    metrics: () => metrics(life, host, node()),
    reportBug: (where, error) => reportBug(host, where, error),
    nowMs: host.clock.nowMs,
    random: life.random,
  };
}

type Managing = { member: Member; parts: ManagerComponents };

/**
 * Returns this node's running manager, waiting briefly if the agent is still starting.
 * @throws {ClusterError} with code `unavailable` and Docker's message if the node is not a running manager.
 */
async function managingMember(
  { now, deps, exclusive }: Lifecycle,
  host: NodeHost,
): Promise<Managing> {
  const currentManager = (): Managing | undefined => {
    const parts = managerOf(now.state);
    return parts && now.state.type === "member" ? { member: now.state, parts } : undefined;
  };
  if (now.state.type !== "out") {
    if (host.lock.isLocked()) throw new ClusterError("unavailable", LOCKED);
    const transitionsEnded = () => exclusive(async () => {});
    if (!currentManager()) await within(transitionsEnded(), START_WAIT_MS);
  }
  const managing = currentManager();
  if (managing) return managing;
  const { state, isEntering, blockingError: trouble } = now;
  // Report why startup is blocked: the disk is full, or the data files need another shoal version.
  if (trouble && !isEntering && state.type !== "member") {
    throw new ClusterError("unavailable", trouble);
  }
  if (state.type === "out") {
    throw new ClusterError("unavailable", isEntering ? IS_PREPARING : NOT_IN_SWARM);
  }
  if (state.type !== "member" || deps.readCertificate(state.tls).role !== "manager") {
    throw new ClusterError("unavailable", IS_WORKER);
  }
  throw new ClusterError("unavailable", trouble ? `${IS_PREPARING} ${trouble}` : IS_PREPARING);
}

async function backup(
  { options, vault, clock, dataDir }: NodeHost,
  { member, parts: { manager } }: Managing,
): Promise<Uint8Array> {
  const { clusterId, nodeId } = member.identity;
  const mark = currentReadMark();
  const { encodeBackup } = await import("./state-archive/archive.ts");
  let isStale = false;
  const { index, data } = await manager.snapshot((staleness) => {
    isStale = true;
    if (mark) mark.stale = staleness;
  });
  const nowMs = clock.nowMs();
  recordBackupTime(dataDir, nowMs);
  return encodeBackup({
    header: {
      createdAt: new Date(nowMs).toISOString(),
      shoalVersion: options.version,
      clusterId,
      nodeId,
      index,
      isStale,
    },
    snapshot: data,
    dataKeys: vault.keys(),
  });
}

function logDeps(life: Lifecycle, host: NodeHost): LogDeps {
  return {
    link: async () => {
      const { member, parts } = await managingMember(life, host);
      return openLogLink({
        selfId: member.identity.nodeId,
        local: host.logSource.open,
        openStream: (nodeId, user) => parts.streams.open(nodeId, "logs", user),
        relay: parts.services.logs,
        leader: () => {
          const { leaderId, members } = parts.manager.status();
          return members.find((candidate) => candidate.nodeId === leaderId);
        },
        connect: ({ addr, nodeId: expectNodeId }) =>
          host.clock.connect({
            addr,
            tls: member.tls,
            timeoutMs: CONNECT_TIMEOUT_MS,
            expectNodeId,
          }),
      });
    },
    readLocal: (read) => {
      const parts = managerOf(life.now.state);
      if (!parts) throw new ClusterError("unavailable", IS_PREPARING);
      return parts.manager.readLocal(read);
    },
    onTasksChanged: (handler) => {
      host.taskListeners.add(handler);
      return () => void host.taskListeners.delete(handler);
    },
  };
}

async function metrics(
  { now }: Lifecycle,
  { options, clock }: NodeHost,
  node: LocalNode,
): Promise<string> {
  const local = localComponentsOf(now);
  const manager = managerOf(now.state)?.manager;
  const meshStatus = await local?.askMesh("status", QUERY_TIMEOUT_MS);
  // Reading the kernel's or the proxy's counters may time out. Serve the other metrics anyway.
  const omit = (error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    return undefined;
  };
  const [connections, proxy] = await Promise.all([
    local?.askMesh("connections", QUERY_TIMEOUT_MS).catch(omit),
    local?.askMesh("proxy-metrics", QUERY_TIMEOUT_MS).catch(omit),
  ]);
  return renderMetrics({
    version: options.version,
    node,
    isSessionOpen: sessionOf(now)?.isConnected() ?? false,
    ...(manager ? { raft: await manager.freshStatus(), nodes: manager.readLocal(nodeCounts) } : {}),
    ...(manager ? await certificateMetrics(manager, clock.nowMs()) : {}),
    ...(meshStatus ? { meshRepairs: meshStatus.repairs } : {}),
    ...(connections ? { connections: connections.counts } : {}),
    ...(proxy?.metrics ? { proxy: proxy.metrics } : {}),
    residentBytes: process.memoryUsage.rss(),
    uptimeSeconds: process.uptime(),
  });
}

async function certificateMetrics(manager: ManagerComponents["manager"], nowMs: number) {
  if (!manager.readLocal((view) => view.cluster()?.ingress)) return {};
  const { certificateSamples } = await import("../features/ingress/certificates/metrics.ts");
  return { ingressCertificates: manager.readLocal((view) => certificateSamples(view, nowMs)) };
}
