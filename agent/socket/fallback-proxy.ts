/**
 * Who answers a client of a kept socket: the engine what is the engine's alone, the agent all else. While
 * the agent is away, calls wait for it; then the engine gives its own answer where it has one, and the rest
 * is refused with the reason.
 *
 * 1. A call that only the cluster can answer never reaches the engine: `docker swarm init` would put it
 *    into a swarm mode of its own.
 * 2. What the agent asks of the engine through a kept socket (default-socket.ts) goes to the engine: sent
 *    back to the agent it would go round for ever.
 */
import { statSync } from "node:fs";
import type net from "node:net";
import type { Refusal } from "../api/proxy/connection.ts";
import type { RequestHead } from "../../net/http/framing.ts";
import { type ContainerCall, containerCall } from "../api/remote/container-calls.ts";
import {
  isClusterOnly,
  isContainerRead,
  isShoalPath,
  splitVersion,
  upstreamOf,
} from "../api/request/paths.ts";
import type { UpstreamName } from "../api/request/proxy-routes.ts";
import { connectTo, isAlive, peerPidOf } from "../host/socket-peer.ts";

/** How long calls wait for an agent, from the end of the one before. */
export type Waits = {
  /** A restart takes some seconds, more with a hand-over and on a busy host. */
  clusterMs: number;
  /** Where the engine can answer, nobody is to wait for long for an agent that was stopped. */
  mergedMs: number;
};
const WAITS: Waits = { clusterMs: 30_000, mergedMs: 10_000 };
const LOOK_PERIOD_MS = 100;

const REFUSAL: Refusal = {
  status: 503,
  message:
    "Cannot reach the cluster: shoal's agent does not run on this host. See: systemctl status shoal",
};

export type StandIn = {
  choose(request: RequestHead, client: net.Socket): Promise<UpstreamName | Refusal>;
  /** Notices a stop and a return of the agent that no request has shown. */
  look(): Promise<void>;
};

/** The agent is the upstream "inner". `isHere`: whether the local engine has what a call is of. */
export function createStandIn(
  agentSocket: string,
  waits: Waits = WAITS,
  isHere: (call: ContainerCall) => Promise<boolean> = async () => true,
): StandIn {
  let agent: { pid: number; inode: number } | undefined;
  let awaySinceMs: number | undefined = performance.now();
  /** Have the engine's events instead of the agent's. */
  const makeshift = new Set<net.Socket>();

  const find = async (): Promise<{ pid: number } | undefined> => {
    const inode = statSync(agentSocket, { throwIfNoEntry: false })?.ino;
    if (agent && agent.inode === inode && isAlive(agent.pid)) return agent;
    agent = undefined;
    const connection = inode === undefined ? undefined : await connectTo(agentSocket);
    const pid = connection && peerPidOf(connection);
    connection?.destroy();
    // A holder keeps a dead agent's listener open, and so may this process.
    if (inode !== undefined && pid !== undefined && pid !== process.pid && isAlive(pid)) {
      agent = { pid, inode };
      awaySinceMs = undefined;
      for (const client of makeshift) client.destroy();
      makeshift.clear();
    } else awaySinceMs ??= performance.now();
    return agent;
  };

  return {
    look: async () => void (await find()),
    choose: async ({ method, target }, client) => {
      if (isContainerRead(method, target) && !isShoalPath(method, target)) {
        const found = await find();
        return found && found.pid !== peerPidOf(client) ? "inner" : "engine";
      }
      // Whether the cluster has events, the agent knows.
      if (upstreamOf(method, target, true) === "engine") {
        const call = containerCall(method, target);
        const found = call && (await find());
        if (!found || found.pid === peerPidOf(client) || (await isHere(call))) return "engine";
        // Another node may have it, and the agent finds it there (../api/remote/remote-containers.ts).
        return "inner";
      }
      const { path } = splitVersion(target);
      for (;;) {
        const found = await find();
        if (found) return found.pid === peerPidOf(client) ? "engine" : "inner";
        if (path === "/_ping") return "engine";
        const waitMs = isClusterOnly(target) ? waits.clusterMs : waits.mergedMs;
        const awayMs = performance.now() - (awaySinceMs ?? performance.now());
        if (awayMs > waitMs || client.destroyed) break;
        await Bun.sleep(LOOK_PERIOD_MS);
      }
      if (isClusterOnly(target)) return REFUSAL;
      if (path === "/events") {
        makeshift.add(client);
        client.once("close", () => makeshift.delete(client));
      }
      return "engine";
    },
  };
}
