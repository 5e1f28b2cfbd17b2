/** Connects volume moves to this node. It is imported when the node first takes part in a move. */
import type { Socket } from "node:net";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import { hostnameOf } from "../../core/scheduler/home.ts";
import { createEngine } from "../platform/engine/client.ts";
import { POOL_DIR } from "../platform/pool/pool.ts";
import { openRegistryAuth } from "../platform/sealing/vault.ts";
import type { MoveRun } from "../features/volumes/move/attempts.ts";
import type { MoveNodes } from "../features/volumes/move/nodes.ts";
import { createNodeCalls } from "../features/volumes/move/node-calls.ts";
import type { CallHandler } from "../features/volumes/move/protocol.ts";
import { createRemoteNodes, type RemoteDeps } from "../features/volumes/move/remote-nodes.ts";
import { callOverStream, serveCall } from "../features/volumes/move/stream-call.ts";
import { driveAnyMove } from "../features/volumes/standby/drivers.ts";
import type { StandbyNodes } from "../features/volumes/standby/protocol.ts";
import { createStandbyNodes } from "../features/volumes/standby/remote-nodes.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import { managerOf, type Member } from "./lifecycle/state.ts";

const handlers = new WeakMap<Member, CallHandler>();

function localHandler(host: NodeHost, member: Member): CallHandler {
  return handlers.getOrInsertComputed(member, () => {
    const engine = createEngine(host.options.engineSocket);
    return createNodeCalls({
      engine,
      ensureImage: (image) => member.local.ensureImage(image),
      standby: async (request, pipes, signal) => {
        const { runStandbyCall } = await import("../features/volumes/standby/node-calls.ts");
        return runStandbyCall({ engine, pool: POOL_DIR, pipes, signal }, request);
      },
    });
  });
}

/** Serves a stream that the leader has requested. */
export function serveMoveStream(host: NodeHost, member: Member, socket: Socket): void {
  serveCall(socket, localHandler(host, member));
}

/** Returns the leader's means of calling the nodes in one term. */
export function connectNodes(
  host: NodeHost,
  member: Member,
  term: number,
  read: MoveRun["read"],
): { nodes: MoveNodes; standby: StandbyNodes } {
  const remoteHandler =
    (nodeId: NodeId): CallHandler =>
    async (call, pipes, signal) => {
      const streams = managerOf(member)?.streams;
      if (!streams) throw new ClusterError("unavailable", "this manager is not running");
      return callOverStream(await streams.open(nodeId, "volume-move"), call, pipes, signal);
    };
  const deps: RemoteDeps = {
    term,
    handlerOf: (nodeId) =>
      nodeId === member.identity.nodeId ? localHandler(host, member) : remoteHandler(nodeId),
    hostnameOf: (nodeId) => read((view) => hostnameOf(view, nodeId)),
    openAuth: (stored) => openRegistryAuth(host.vault, stored),
  };
  return { nodes: createRemoteNodes(deps), standby: createStandbyNodes(deps) };
}

/** Drives a move while this node is the leader. */
export function runMove(
  host: NodeHost,
  member: Member,
  run: MoveRun,
  random: Random,
): Promise<void> {
  const connected = connectNodes(host, member, run.operation.term ?? 0, (read) => run.read(read));
  return driveAnyMove(run, { ...connected, nowMs: host.clock.nowMs, random });
}
