/** Connects volume moves to this node. It is imported when the node first takes part in a move. */
import type { Socket } from "node:net";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { hostnameOf } from "../../core/scheduler/home.ts";
import { createEngine } from "../platform/engine/client.ts";
import { openRegistryAuth } from "../platform/sealing/vault.ts";
import type { MoveRun } from "../features/volumes/move/attempts.ts";
import { driveMove } from "../features/volumes/move/driver.ts";
import { createNodeCalls } from "../features/volumes/move/node-calls.ts";
import type { CallHandler } from "../features/volumes/move/protocol.ts";
import { createRemoteNodes } from "../features/volumes/move/remote-nodes.ts";
import { callOverStream, serveCall } from "../features/volumes/move/stream-call.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import { managerOf, type Member } from "./lifecycle/state.ts";

const handlers = new WeakMap<Member, CallHandler>();

function localHandler(host: NodeHost, member: Member): CallHandler {
  const handler =
    handlers.get(member) ??
    createNodeCalls({
      engine: createEngine(host.options.engineSocket),
      ensureImage: (image) => member.local.ensureImage(image),
    });
  handlers.set(member, handler);
  return handler;
}

/** Serves a stream that the leader has requested. */
export function serveMoveStream(host: NodeHost, member: Member, socket: Socket): void {
  serveCall(socket, localHandler(host, member));
}

/** Drives a move while this node is the leader. */
export function runMove(host: NodeHost, member: Member, run: MoveRun): Promise<void> {
  const remoteHandler =
    (nodeId: NodeId): CallHandler =>
    async (call, pipes, signal) => {
      const streams = managerOf(member)?.streams;
      if (!streams) throw new ClusterError("unavailable", "this manager is not running");
      return callOverStream(await streams.open(nodeId, "volume-move"), call, pipes, signal);
    };
  const nodes = createRemoteNodes({
    term: run.operation.term ?? 0,
    handlerOf: (nodeId) =>
      nodeId === member.identity.nodeId ? localHandler(host, member) : remoteHandler(nodeId),
    hostnameOf: (nodeId) => run.read((view) => hostnameOf(view, nodeId)),
    openAuth: (stored) => openRegistryAuth(host.vault, stored),
  });
  return driveMove(run, { nodes, nowMs: host.clock.nowMs });
}
