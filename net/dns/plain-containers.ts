/**
 * Tracks the standalone containers (not tasks) on this node that need special DNS handling: those on several overlay
 * networks, and those whose embedded resolver does not forward to this server. The main thread finds them
 * (agent/node/local/container-dns.ts). The list is saved to disk because DNS starts before the engine is queried.
 */
import { join } from "node:path";
import { reasonOf } from "../../core/errors.ts";
import { readText, writeAtomically } from "../pki/atomic-file.ts";
import { redirectResolvConf, type ResolvConfRedirect } from "./resolv-conf-redirect.ts";

const FILE_NAME = "dns-containers.json";

export type PlainContainer = {
  id: string;
  /** The container's IPv4 address on each overlay network. */
  addresses: string[];
  /** The container is also on a non-internal local network, so it may resolve external names. */
  hasOutsideNetwork: boolean;
  /** Set if its resolv.conf must name this server, which then passes other names to the engine's resolver. */
  redirect?: {
    resolvConfPath: string;
    gateway: string;
    /** Lower-case names of the containers on its host-local networks. They take precedence over cluster names. */
    localNames: string[];
    /**
     * The embedded resolver still forwards to the gateway of a network that the container has left, so it cannot
     * resolve external names.
     */
    isEngineUpstreamGone: boolean;
  };
};

export type PlainContainersConfig = {
  engineSocket: string;
  /** The setting `dns` of dockerd, which replaces the host's servers for all containers. */
  engineServers: string[];
  containers: PlainContainer[];
};

export type PlainContainers = {
  at(address: string): PlainContainer | undefined;
  /** Undefined until the main thread has sent it once. */
  engineSocket(): string | undefined;
  engineServers(): readonly string[];
  /** Replaces the list. Returns the problems, one for each file that could not be written or watched. */
  set(config: PlainContainersConfig): string[];
  stop(): void;
};

/** Starts with the list that the previous agent left in `dir`. */
export function openPlainContainers(dir: string): PlainContainers {
  const path = join(dir, FILE_NAME);
  let current: PlainContainersConfig | undefined;
  let byAddress = new Map<string, PlainContainer>();
  const redirects = new Map<string, { gateway: string; file: ResolvConfRedirect }>();

  const apply = (config: PlainContainersConfig): string[] => {
    current = config;
    byAddress = new Map(
      config.containers.flatMap((one) => one.addresses.map((address) => [address, one] as const)),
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
  // Containers may have been removed meanwhile. The main thread sends the list again, and logs the problems then.
  if (saved) apply(saved);

  return {
    at: (address) => byAddress.get(address),
    engineSocket: () => current?.engineSocket,
    engineServers: () => current?.engineServers ?? [],
    set: (config) => {
      const isSame = Bun.deepEquals(config, current);
      const problems = apply(config);
      try {
        if (!isSame) writeAtomically(path, JSON.stringify(config), 0o600);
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

function load(path: string): PlainContainersConfig | undefined {
  try {
    // Written by `set` above.
    const config = JSON.parse(readText(path) ?? "") as PlainContainersConfig;
    return config.containers.every(({ addresses }) => Array.isArray(addresses))
      ? config
      : undefined;
  } catch {
    // Missing or damaged: the main thread sends the list within a second.
    return undefined;
  }
}
