/**
 * Tracks the volumes, network names and ports that a Docker Swarm on the same engine uses. It makes no calls on a host
 * without Swarm.
 */
import type { UnixMs } from "../../../core/ids.ts";
import type { SwarmContainer, SwarmNetwork } from "../../platform/engine/swarm.ts";
import type { SwarmUsage } from "./observed.ts";
import type { ReconcilerOutput } from "./protocol.ts";

/** The polling period of the routing mesh's ports, whose changes cause no engine event on a worker. */
const PORTS_PERIOD_MS = 1_000;
/** The polling period of containers and networks, in case an engine event was missed. */
const LISTS_PERIOD_MS = 10_000;
/** The polling period of everything while a task waits for Swarm, because its service is down during that time. */
const WAITING_PERIOD_MS = 400;
/** Reading the ports takes the iptables lock, so the period is at least this multiple of a reading's duration. */
const PORTS_PAUSE_FACTOR = 10;
const PORTS_PERIOD_MS_MAX = 15_000;

export type SwarmReader = {
  containers(): Promise<SwarmContainer[]>;
  networks(): Promise<SwarmNetwork[]>;
  /** Returns undefined if the ports cannot be read at the moment. */
  ingressPorts(): Promise<string[] | undefined>;
};

export type SwarmWatch = {
  /** Records an engine event about one of Swarm's objects. */
  markStale(): void;
  /**
   * Returns Swarm's usage and the time of the next poll, or undefined if there is no Swarm.
   * @throws {ClusterError} if the engine's state cannot be read.
   */
  refresh(now: {
    isInSwarm: boolean;
    isTaskWaiting(): boolean;
  }): Promise<{ usage: SwarmUsage; wakeAtMs: UnixMs } | undefined>;
};

export function createSwarmWatch(options: {
  reader: SwarmReader | undefined;
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
}): SwarmWatch {
  const { reader, nowMs, output } = options;
  let containers: SwarmContainer[] = [];
  let networks: SwarmNetwork[] = [];
  let ingressPorts: string[] = [];
  let isStale = false;
  let listedAtMs = -Infinity;
  let polledAtMs = -Infinity;
  let pauseMs = 0;
  let sentPorts = "";
  const isDue = (atMs: UnixMs, periodMs: number) => Math.abs(nowMs() - atMs) >= periodMs;

  return {
    markStale: () => {
      isStale = true;
    },
    refresh: async ({ isInSwarm, isTaskWaiting }) => {
      const isPresent = () => isInSwarm || containers.length + networks.length > 0;
      if (!reader || !(isStale || isPresent())) return undefined;
      const isWaiting = isTaskWaiting();
      if (isStale || isDue(listedAtMs, isWaiting ? WAITING_PERIOD_MS : LISTS_PERIOD_MS)) {
        // Cleared first, so that an event during the calls causes another listing. So does a failed call.
        isStale = false;
        listedAtMs = -Infinity;
        [containers, networks] = await Promise.all([reader.containers(), reader.networks()]);
        listedAtMs = nowMs();
      }
      const periodMs = () => Math.max(pauseMs, isWaiting ? WAITING_PERIOD_MS : PORTS_PERIOD_MS);
      if (!networks.some(({ isIngress }) => isIngress)) {
        // The engine can leave its NAT rules behind when it leaves Swarm.
        ingressPorts = [];
        polledAtMs = nowMs();
      } else if (isDue(polledAtMs, periodMs())) {
        const startedAtMs = nowMs();
        ingressPorts = (await reader.ingressPorts()) ?? ingressPorts;
        polledAtMs = nowMs();
        pauseMs = Math.min((polledAtMs - startedAtMs) * PORTS_PAUSE_FACTOR, PORTS_PERIOD_MS_MAX);
      }
      const ports = new Set([...ingressPorts, ...containers.flatMap((one) => one.ports)].sort());
      const text = [...ports].join();
      if (text !== sentPorts) output({ type: "swarm-ports", ports: [...ports] });
      sentPorts = text;
      if (!isPresent()) return undefined;
      const usage = {
        networkNames: new Set(networks.map(({ name }) => name)),
        volumes: new Map(
          containers.flatMap(({ name, volumes }) => volumes.map((volume) => [volume, name])),
        ),
        ports,
      };
      return { usage, wakeAtMs: polledAtMs + periodMs() };
    },
  };
}
