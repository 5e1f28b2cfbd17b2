/** Connects to the other hosts of the site, and ranks the hosts so that all of them choose the same one for a job. */
import { ClusterError } from "../../../../core/errors.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import { connectRpc } from "../../../../net/rpc/client.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";

export type SiteHost = { nodeId: string; meshAddress: string };

const CONNECT_TIMEOUT_MS = 3_000;

export type SitePeers = {
  /** Returns the hosts in their order for `key`, by rendezvous hashing. `undefined` stands for this host. */
  ranked(key: string): (SiteHost | undefined)[];
  /**
   * Returns the connection to a host, and opens it if necessary.
   * @throws {ClusterError} with code `unavailable` or `deadline` if the host cannot be reached.
   */
  connect(host: SiteHost): Promise<RpcConnection>;
  /** Closes all connections. They are reopened on demand. */
  disconnect(): void;
};

export function createSitePeers(deps: {
  /** Returns this node's identity, or undefined while it has no usable certificate. */
  identity(): { nodeId: string; tls: TlsIdentity } | undefined;
  /** Returns the other hosts of the site. */
  hosts(): readonly SiteHost[];
  port: number;
}): SitePeers {
  const connections = new Map<string, Promise<RpcConnection>>();
  return {
    ranked: (key) => {
      const self = deps.identity()?.nodeId ?? "";
      return [undefined, ...deps.hosts()]
        .map((host) => ({ host, rank: Bun.hash.xxHash64(`${key} ${host?.nodeId ?? self}`) }))
        .toSorted((one, other) => (one.rank < other.rank ? -1 : 1))
        .map(({ host }) => host);
    },
    connect: ({ nodeId, meshAddress }) => {
      const known = connections.get(nodeId);
      if (known) return known;
      const own = deps.identity();
      if (!own)
        throw new ClusterError(
          "unavailable",
          "cannot fetch image layers from other nodes: this node has no certificate",
        );
      const made = connectRpc({
        addr: `${meshAddress}:${deps.port}`,
        tls: own.tls,
        timeoutMs: CONNECT_TIMEOUT_MS,
        expectNodeId: nodeId,
        expectRole: "any",
      });
      connections.set(nodeId, made);
      const forget = () => {
        if (connections.get(nodeId) === made) connections.delete(nodeId);
      };
      made.then((connection) => connection.onClose(forget), forget);
      return made;
    },
    disconnect: () => {
      for (const connection of connections.values()) {
        connection.then(
          (open) => open.close(),
          () => undefined,
        );
      }
      connections.clear();
    },
  };
}
