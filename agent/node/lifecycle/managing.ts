/**
 * Starts and stops a manager's components: its threads, RPC port and background services. They are stopped in the
 * reverse of their start order, even if only some of them had started.
 *
 * Events from the threads are ignored until all components exist. Each component is then initialized from the full
 * cluster state.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { NodeId } from "../../../core/ids.ts";
import { isDownOrRemoved } from "../../../core/objects/node.ts";
import { FIRST_LEVEL } from "../../../core/store/levels.ts";
import type { ManagerList, RaftStatus, StateOutput } from "../../../core/threads/protocol.ts";
import { watchDepartures } from "../../manager/departures.ts";
import { admit } from "../../manager/peer-admission.ts";
import { relaysOf } from "../../manager/relays.ts";
import {
  createStreams,
  forwardToNode,
  type Streams,
  sendStreamRequest,
  streamHandlers,
} from "../../platform/streams/streams.ts";
import {
  storeManagers,
  type Lifecycle,
  type ListenOptions,
  type ManagerStart,
  type ThreadsOptions,
} from "./context.ts";
import { managerOf, type ManagerComponents, type Member, otherManagers } from "./state.ts";

/**
 * Starts all manager components.
 * @throws {ClusterError} if a component fails to start. The other components are stopped first.
 */
export async function startManaging(
  lifecycle: Lifecycle,
  member: Member,
  start: ManagerStart,
): Promise<ManagerComponents> {
  const { deps } = lifecycle;
  const { nodeId } = member.identity;
  await using started = new AsyncDisposableStack();
  const threads = await deps.startThreads(member, {
    ...start,
    ...threadOptions(lifecycle, member),
  });
  started.defer(threads.stop);
  const { manager } = threads;
  const rpc = deps.serve(lifecycle, member, manager);
  const relays = relaysOf(manager, rpc, {
    ownId: nodeId,
    connect: (addr) => deps.connect(member, addr),
    serving: () => serving,
  });
  started.defer(relays.stop);
  const departures = watchDepartures({
    end: (shouldClose, reason) => {
      managerOf(member)?.server.end(shouldClose, reason);
      relays.end(shouldClose, reason);
    },
    sessionOf: (id) => rpc.sessionOf(id),
    find: (id) => manager.read((view) => view.node(id)),
  });
  const services = deps.startServices(lifecycle, member, { manager, rpc });
  started.defer(services.stop);
  const streams = createNodeStreams(lifecycle, member, { manager, rpc });
  const serving: ListenOptions = {
    handlers: relays.handlers({
      ...rpc.handlers,
      ...services.handlers,
      ...streamHandlers(async (request, connection) => {
        rpc.admitManager(connection);
        return forwardToNode(rpc.sessionOf, request);
      }),
    }),
    onStream: streams.accept,
    onRaftSocket: manager.acceptRaftSocket,
    notes: {
      ...relays.notes,
      raft: (body, connection) => rpc.onRaftNote(connection, body.data),
      "assignments-applied": (body, connection) => rpc.onAssignmentsApplied(connection, body),
    },
    admit: (peer, call) =>
      admit(peer, call, {
        level: managerOf(member)?.level ?? FIRST_LEVEL,
        wasRemoved: departures.wasRemoved(peer.nodeId ?? ""),
      }),
    onConnection: (connection) => services.logs.serve(connection),
  };
  const server = await deps.listen(member, serving);
  started.defer(async () => {
    await server.close();
  });
  started.defer(services.controllers.stop);
  const running = started.move();
  const parts: ManagerComponents = {
    manager,
    rpc,
    server,
    departures,
    relays,
    disk: threads.disk,
    services,
    streams,
    level: FIRST_LEVEL,
    stop: () => running.disposeAsync(),
  };
  member.duty = { type: "manager", parts };
  seed(parts);
  clusterChanged(lifecycle, member, parts);
  statusChanged(lifecycle, member, parts, manager.status());
  return parts;
}

/**
 * Creates the service that opens byte streams to other nodes. A request goes through the leader, which tells the target
 * node to connect back to this manager.
 */
function createNodeStreams(
  { random }: Lifecycle,
  member: Member,
  { manager, rpc }: Pick<ManagerComponents, "manager" | "rpc">,
): Streams {
  const { identity, pool } = member;
  return createStreams({
    self: () => ({ nodeId: identity.nodeId, addr: identity.advertiseAddr }),
    askLeader: async (request) => {
      const { isLeader, leaderId, members } = manager.status();
      if (isLeader) return forwardToNode(rpc.sessionOf, request);
      const leader = members.find(({ nodeId }) => nodeId === leaderId);
      if (!leader) throw new ClusterError("unavailable", "there is no leader at the moment");
      return sendStreamRequest(
        { request: (...call) => pool.request(leader.nodeId, leader.addr, ...call) },
        request,
      );
    },
    // Treat a removed node as down. Once this manager has stopped, treat every node as down.
    isDown: (id) =>
      managerOf(member)?.manager.readLocal((view) => isDownOrRemoved(view.node(id))) ?? true,
    random,
  });
}

/** Stops the manager. The node is marked as a worker first, so that no caller sees a half-stopped manager. */
export async function stopManaging(member: Member): Promise<void> {
  const parts = managerOf(member);
  if (!parts) return;
  member.duty = { type: "worker" };
  await parts.stop();
}

/** Joins Raft in the background, and maintains the membership for as long as this manager runs. */
export function stayInRaft({ now }: Lifecycle, member: Member): void {
  const parts = managerOf(member);
  if (!parts) return;
  member.raft.keep(parts, () => managerOf(member) === parts && !now.isStopping);
}

function threadOptions(lifecycle: Lifecycle, member: Member): ThreadsOptions {
  const { pool } = member;
  /** Runs `handle` only if all manager components have started. */
  const ifStarted = (handle: (parts: ManagerComponents) => void) => {
    const parts = managerOf(member);
    if (parts) handle(parts);
  };
  return {
    nodeId: member.identity.nodeId,
    random: lifecycle.random,
    sendRaft: (to, addr, data) => pool.note(to, addr, "raft", { data }),
    isEvicted: (id) => member.identity.formerManagers?.includes(id) === true,
    lastKnownAddr: (id) => member.identity.managers.find((m) => m.nodeId === id)?.addr,
    namedManagers: () => namedManagers(member),
    admitPeer: (nodeId, peerLevel) =>
      ifStarted(({ level, departures }) =>
        admit(
          { nodeId, role: "manager" },
          { level: peerLevel, role: "manager" },
          { level, wasRemoved: departures.wasRemoved(nodeId) },
        ),
      ),
    onUnknownPeer: (id) => ifStarted(({ departures }) => departures.verifyManager(id)),
    forwardProposal: async ({ nodeId, addr, term }, data, timeoutMs) => {
      await pool.request(nodeId, addr, "propose", { data, term }, { timeoutMs });
    },
    onStateOutput: (output) => ifStarted((parts) => stateChanged(lifecycle, member, parts, output)),
    onStatus: (status) => ifStarted((parts) => statusChanged(lifecycle, member, parts, status)),
    onRemoved: () =>
      lifecycle.log.warn(
        "This node is no longer a Raft member: it was removed from the cluster's managers",
      ),
  };
}

/**
 * Returns the list of managers that a leader last sent to this node, or else the list received when joining. Raft uses
 * the list from the join only until its log contains the entry that adds this node.
 */
function namedManagers({ identity }: Member): ManagerList {
  const nodeIds = (): NodeId[] => otherManagers(identity).map(({ nodeId }) => nodeId);
  return identity.named ?? { nodeIds: nodeIds(), asOf: 0 };
}

function seed({ manager, departures, services }: ManagerComponents): void {
  departures.seed(manager.readLocal((view) => view.nodes()));
  services.seed();
}

function stateChanged(
  lifecycle: Lifecycle,
  member: Member,
  parts: ManagerComponents,
  output: StateOutput,
): void {
  const { rpc, departures, relays, services } = parts;
  departures.take(output);
  rpc.onStateOutput(output);
  const changed = (table: string) =>
    output.type === "restored" ||
    (output.type === "applied" && output.changes.some((change) => change.table === table));
  if (changed("node")) relays.nodesChanged();
  if (changed("cluster")) clusterChanged(lifecycle, member, parts);
  services.take(output);
  services.controllers.take(output);
  if (output.type === "restored") seed(parts);
}

function clusterChanged(lifecycle: Lifecycle, member: Member, parts: ManagerComponents): void {
  applyFeatureLevel(lifecycle, member, parts);
  parts.services.clusterChanged();
}

/**
 * Handles a change of the cluster's feature level, and disconnects managers whose version does not support the new
 * level.
 */
function applyFeatureLevel(
  { deps, log }: Lifecycle,
  { pool }: Member,
  parts: ManagerComponents,
): void {
  const level = parts.manager.readLocal(deps.levels.of);
  if (level === parts.level) return;
  parts.level = level;
  log.info(
    { featureLevel: level },
    "The cluster's feature level changed; it determines which shoal features all managers support",
  );
  for (const connection of parts.server.connections()) {
    if (connection.peer.role === "manager" && connection.level < level) connection.close();
  }
  pool.reset();
}

function statusChanged(
  lifecycle: Lifecycle,
  member: Member,
  parts: ManagerComponents,
  status: RaftStatus,
): void {
  // Only the leader saves its Raft members as the list of known managers. A follower's Raft configuration may be
  // outdated. Saving it could drop the address of a newer manager, which may even be the leader.
  if (status.isLeader) {
    const voters = status.members.filter((peer) => !peer.isLearner);
    storeManagers(
      lifecycle,
      member,
      voters.map(({ nodeId, addr }) => ({ nodeId, addr })),
    );
  }
  parts.services.controllers.statusChanged();
  parts.relays.leaderChanged();
  parts.services.statusChanged(status);
  const leader = status.members.find((peer) => peer.nodeId === status.leaderId);
  const { nodeId, advertiseAddr } = member.identity;
  if (!leader) return;
  if (leader.nodeId !== nodeId)
    member.session?.leaderIs({ nodeId: leader.nodeId, addr: leader.addr });
  // A leader connects its own session to itself, but only once it is ready to serve as the leader.
  else if (status.isLeader) member.session?.leaderIs({ nodeId, addr: advertiseAddr });
}
