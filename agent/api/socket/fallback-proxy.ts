/**
 * Routes Docker API requests in the socket proxy process (keeper.ts), which keeps running while the agent is down.
 * Requests for the local engine go to the engine, and all others go to the agent. While the agent is down, its requests
 * wait. After a timeout they go to the engine if the engine can serve them, and are rejected otherwise.
 *
 * 1. A cluster-only request never reaches the engine: `docker swarm init` would start the engine's own swarm mode.
 * 2. The agent's own requests always go to the engine, because sending them back to the agent would loop forever.
 */
import { statSync } from "node:fs";
import type net from "node:net";
import type { RequestHead } from "../../../net/http/framing.ts";
import type { ProxyRejection } from "../proxy/upstreams.ts";
import { type ContainerCall, containerCall } from "../remote/container-calls.ts";
import {
  isClusterOnly,
  isContainerRead,
  isShoalPath,
  splitVersion,
  upstreamOf,
} from "../request/paths.ts";
import type { UpstreamName } from "../request/proxy-routes.ts";
import { connectTo, isAlive, peerPidOf } from "../../platform/host/socket-peer.ts";
import { isOnStandby } from "../../platform/host/standby-socket.ts";
import type { AgentUnitState } from "./agent-unit.ts";

/** How long requests wait for the agent to restart, counted from the moment it exited. */
export type Waits = {
  /**
   * The wait for requests that only the agent can serve. A restart takes seconds, or longer with a leadership transfer
   * or on a busy host.
   */
  clusterMs: number;
  /**
   * How long a request waits for the agent if the engine could also serve it. This wait is shorter than `clusterMs`,
   * because the agent may have been stopped on purpose.
   */
  mergedMs: number;
};
const WAITS: Waits = { clusterMs: 30_000, mergedMs: 10_000 };
const POLL_PERIOD_MS = 100;

const REFUSAL: ProxyRejection = {
  status: 503,
  message:
    "Cannot reach the cluster: the shoal agent is not running on this host. Check it with: systemctl status shoal",
};

export type FallbackProxy = {
  choose(request: RequestHead, client: net.Socket): Promise<UpstreamName | ProxyRejection>;
  /**
   * Checks whether the agent is running. Call this periodically, so that a stop or restart is noticed even without
   * requests.
   */
  look(): Promise<void>;
};

/**
 * Creates the router, which chooses the upstream "inner" (the agent) or "engine" for each request. `isHere` reports
 * whether the container named in a request exists in the local engine. `unitState` reports what systemd is doing with
 * the agent.
 */
export function createFallbackProxy(
  agentSocket: string,
  waits: Waits = WAITS,
  isHere: (call: ContainerCall) => Promise<boolean> = async () => true,
  unitState: () => Promise<AgentUnitState> = async () => "unknown",
): FallbackProxy {
  let agent: { pid: number; inode: number } | undefined;
  let awaySinceMs: number | undefined = performance.now();
  /**
   * Clients whose /events request went to the engine because the agent was down. They are disconnected when the agent
   * returns, so that they reconnect and also receive cluster events.
   */
  const makeshift = new Set<net.Socket>();

  const find = async (): Promise<{ pid: number } | undefined> => {
    const inode = statSync(agentSocket, { throwIfNoEntry: false })?.ino;
    if (agent && agent.inode === inode && isAlive(agent.pid)) return agent;
    agent = undefined;
    const isAbsent = inode === undefined || isOnStandby(agentSocket);
    const connection = isAbsent ? undefined : await connectTo(agentSocket);
    const pid = connection && peerPidOf(connection);
    connection?.destroy();
    // Check that the process that created the listener is still alive. A successful connection is not enough, because
    // this process or its supervisor (holder.ts) may keep a dead agent's listening socket open.
    if (inode !== undefined && pid !== undefined && pid !== process.pid && isAlive(pid)) {
      agent = { pid, inode };
      awaySinceMs = undefined;
      for (const client of makeshift) client.destroy();
      makeshift.clear();
    } else awaySinceMs ??= performance.now();
    return agent;
  };

  return {
    look: async () => {
      await find();
    },
    choose: async ({ method, target }, client) => {
      if (isContainerRead(method, target) && !isShoalPath(method, target)) {
        const found = await find();
        return found && found.pid !== peerPidOf(client) ? "inner" : "engine";
      }
      // Treat /events as a cluster route, since only the agent knows whether this node has cluster events.
      if (upstreamOf(method, target, true) === "engine") {
        const call = containerCall(method, target);
        const found = call && (await find());
        if (!found || found.pid === peerPidOf(client) || (await isHere(call))) return "engine";
        // The container may be on another node, where the agent can find it (../remote/remote-containers.ts).
        return "inner";
      }
      const { path } = splitVersion(target);
      const arrivedAtMs = performance.now();
      for (;;) {
        const found = await find();
        if (found) return found.pid === peerPidOf(client) ? "engine" : "inner";
        if (path === "/_ping") return "engine";
        const waitMs = isClusterOnly(target) ? waits.clusterMs : waits.mergedMs;
        const state = await unitState();
        // At boot, the agent starts after the engine, which may take longer than the whole wait.
        const sinceMs = state === "starting" ? arrivedAtMs : (awaySinceMs ?? arrivedAtMs);
        if (state === "stopped" || performance.now() - sinceMs > waitMs || client.destroyed) break;
        await Bun.sleep(POLL_PERIOD_MS);
      }
      // The agent may have started during the query to systemd.
      const found = await find();
      if (found && found.pid !== peerPidOf(client)) return "inner";
      if (isClusterOnly(target)) return REFUSAL;
      if (path === "/events") {
        makeshift.add(client);
        client.once("close", () => makeshift.delete(client));
      }
      return "engine";
    },
  };
}
