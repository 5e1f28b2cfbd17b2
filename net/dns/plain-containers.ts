/**
 * Tracks the standalone containers (not tasks) on this node that need special DNS handling. A container needs it if it
 * is on several overlay networks, or if its embedded Docker resolver does not forward to this server.
 *
 * The main thread supplies the list (agent/node/local/container-dns.ts). The list is saved to disk, because after a
 * restart the DNS server runs before the agent has queried the Docker Engine.
 */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { reasonOf } from "../../core/errors.ts";
import { readText, writeAtomically } from "../pki/atomic-file.ts";
import { redirectResolvConf, type ResolvConfRedirect } from "./resolv-conf-redirect.ts";

const FILE_NAME = "dns-containers.json";

export type StandaloneContainer = {
  id: string;
  /** The container's IPv4 address on each overlay network. */
  addresses: string[];
  /** True if the container is also on a non-internal, host-local network, and so may resolve external names. */
  hasOutsideNetwork: boolean;
  /**
   * Set if the container's resolv.conf must point directly at this node's DNS server. The server then passes
   * non-cluster names on to Docker's embedded resolver.
   */
  redirect?: {
    resolvConfPath: string;
    gateway: string;
    /**
     * The lower-case names of the containers that share a host-local network with this container. They take precedence
     * over cluster names.
     */
    localNames: string[];
    /**
     * True if Docker's embedded resolver cannot resolve external names, because it still forwards to the gateway of a
     * network that the container has left.
     */
    isEngineUpstreamGone: boolean;
  };
};

export type StandaloneContainersConfig = {
  engineSocket: string;
  /** The DNS servers from dockerd's `dns` setting. They replace the host's DNS servers for all containers. */
  engineServers: string[];
  containers: StandaloneContainer[];
};

export type StandaloneContainers = {
  at(address: string): StandaloneContainer | undefined;
  /** Returns the path of the Docker Engine's socket, or undefined if the main thread has never sent it. */
  engineSocket(): string | undefined;
  engineServers(): readonly string[];
  /** Replaces the list of containers. Returns an error message for each file that could not be written or watched. */
  set(config: StandaloneContainersConfig): string[];
  stop(): void;
};

/**
 * Creates the list of standalone containers, initialized from the copy that the previous agent process saved in `dir`.
 */
export function openStandaloneContainers(dir: string): StandaloneContainers {
  const path = join(dir, FILE_NAME);
  let current: StandaloneContainersConfig | undefined;
  let byAddress = new Map<string, StandaloneContainer>();
  const redirects = new Map<string, { gateway: string; file: ResolvConfRedirect }>();

  const apply = (config: StandaloneContainersConfig): string[] => {
    current = config;
    byAddress = new Map(
      config.containers.flatMap((container) =>
        container.addresses.map((address) => [address, container] as const),
      ),
    );
    const desired = new Map(
      config.containers.flatMap(({ redirect }) =>
        redirect ? [[redirect.resolvConfPath, redirect.gateway] as const] : [],
      ),
    );
    for (const [resolvConfPath, { gateway, file }] of redirects) {
      if (desired.get(resolvConfPath) === gateway) continue;
      if (desired.has(resolvConfPath)) file.close();
      else file.restore();
      redirects.delete(resolvConfPath);
    }
    const problems: string[] = [];
    for (const [resolvConfPath, gateway] of desired) {
      if (redirects.has(resolvConfPath)) continue;
      try {
        redirects.set(resolvConfPath, {
          gateway,
          file: redirectResolvConf(resolvConfPath, gateway),
        });
      } catch (error) {
        problems.push(`Failed to watch ${resolvConfPath}: ${reasonOf(error)}`);
      }
    }
    return problems;
  };

  const saved = load(path);
  // Ignore errors here, since saved containers may no longer exist. The main thread soon sends a current list and logs
  // any errors that remain.
  if (saved) apply(saved);

  return {
    at: (address) => byAddress.get(address),
    engineSocket: () => current?.engineSocket,
    engineServers: () => current?.engineServers ?? [],
    set: (config) => {
      const isSame = Bun.deepEquals(config, current);
      const problems = apply(config);
      try {
        if (!isSame) {
          // On a node that has just joined, the mesh thread has not created the directory yet.
          mkdirSync(dir, { recursive: true, mode: 0o700 });
          writeAtomically(path, JSON.stringify(config), 0o600);
        }
      } catch (error) {
        problems.push(`Failed to write ${path}: ${reasonOf(error)}`);
      }
      return problems;
    },
    stop: () => {
      for (const { file } of redirects.values()) file.close();
      redirects.clear();
    },
  };
}

function load(path: string): StandaloneContainersConfig | undefined {
  try {
    // The cast is safe because only `set` above writes this file.
    const config = JSON.parse(readText(path) ?? "") as StandaloneContainersConfig;
    return config.containers.every(({ addresses }) => Array.isArray(addresses))
      ? config
      : undefined;
  } catch {
    // The file is missing or corrupt. Start without it: the main thread sends the current list within a second.
    return undefined;
  }
}
