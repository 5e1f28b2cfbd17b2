/** RPC handlers that issue a certificate in exchange for a join token, and renew certificates. */
import { isLatestCertificate } from "../../core/ca/last-certificate.ts";
import { trustedRoots } from "../../core/ca/root-rotation.ts";
import { ClusterError } from "../../core/errors.ts";
import { newId } from "../../core/ids.ts";
import type { Cluster } from "../../core/objects/cluster.ts";
import { hasLeft, type NodeRole } from "../../core/objects/node.ts";
import type { Random } from "../../core/random.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { parseJoinToken, tokenSecretsEqual } from "../../net/pki/join-token.ts";
import type { ManagerAddress } from "../../net/rpc/methods.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../platform/host/logger.ts";
import { checkClusterBesideSwarm } from "../platform/host/swarm-collisions.ts";
import type { SignCertificate } from "../platform/sealing/identity-signer.ts";
import { openTokens } from "../platform/sealing/cluster-secrets.ts";
import type { Vault } from "../platform/sealing/vault.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";
import { createNodeRegistrar } from "./node-entry.ts";
import { removedNodeError } from "./peer-admission.ts";
import { probeJoiner } from "./probe-joiner.ts";

/** Responds to a host that is bootstrapping automatically (see ../node/bootstrap/). */
export type BootstrapResponder = (
  sealed: Uint8Array,
  tokens: () => Promise<Cluster["joinTokens"]>,
) => Promise<Uint8Array>;

export function certificateHandlers(options: {
  manager: Manager;
  callers: Callers;
  managers(): ManagerAddress[];
  vault: Vault | undefined;
  sign: SignCertificate;
  form: BootstrapResponder | undefined;
  random: Random;
  log: Logger;
}): Pick<RpcHandlers, "issue-certificate" | "renew-certificate" | "form"> {
  const { manager, vault, sign, log } = options;
  const registerNode = createNodeRegistrar(manager);

  return {
    "issue-certificate": async (params, connection) => {
      const cluster = await manager.read(clusterOf);
      const role = roleOfToken(vault, cluster, params.token);
      const { level, peer } = connection;
      rejectOldJoiner(level, cluster);
      if (params.swarm) checkClusterBesideSwarm("join", params.swarm, cluster);
      if (role === "manager") await probeJoiner(connection, options.callers.requireLeader);
      const nodeId = newId(options.random);
      const certificatePem = await sign(cluster, { csrPem: params.csrPem, nodeId, role });
      await registerNode({
        id: nodeId,
        spec: { Labels: {}, Role: role, Availability: params.availability },
        status: { state: "unknown", message: "", addr: peer.address },
        role,
        dataPathAddr: params.dataPathAddr || peer.address,
        level,
      });
      const { hostname } = params;
      log.info({ joined: nodeId, role, hostname, address: peer.address }, "Node joined");
      return {
        nodeId,
        clusterId: cluster.id,
        role,
        certificatePem,
        caCertificatePem: trustedRoots(cluster),
        managers: options.managers(),
      };
    },
    "renew-certificate": async ({ csrPem }, connection) => {
      // Use a linearizable read: the caller's role may have just changed, and this manager may be a follower that has
      // not applied the change yet.
      const { expiredNodeId, certificate } = connection.peer;
      const callerId = expiredNodeId ?? options.callers.idOf(connection);
      const { cluster, caller } = await manager.read((view) => ({
        cluster: clusterOf(view),
        caller: view.node(callerId),
      }));
      if (!caller || hasLeft(caller)) throw removedNodeError(callerId);
      if (expiredNodeId && certificate && !isLatestCertificate(caller.certificate, certificate)) {
        throw new ClusterError(
          "forbidden",
          `The certificate of node ${callerId} has expired, and a newer one was already issued to that node, so its host was probably restored from an old copy of its disk. On that host, run "docker swarm leave --force" and join again`,
        );
      }
      const { id: nodeId, role } = caller;
      const certificatePem = await sign(cluster, { csrPem, nodeId, role });
      if (expiredNodeId) log.info({ node: nodeId }, "Renewed a node's expired certificate");
      return { role, certificatePem, caCertificatePem: trustedRoots(cluster) };
    },
    form: async ({ sealed }) => {
      if (!options.form) {
        throw new ClusterError(
          "unauthenticated",
          "this manager does not support automatic bootstrap: it was started without --cluster-secret-file",
        );
      }
      // Pass the join tokens as a function, so that they are read only after the caller has proved that it knows the
      // bootstrap secret.
      const tokens = async () => openTokens(vault, await manager.read(clusterOf));
      return { sealed: await options.form(sealed, tokens) };
    },
  };
}

function clusterOf(view: ClusterView): Cluster {
  const cluster = view.cluster();
  if (cluster) return cluster;
  throw new ClusterError(
    "unavailable",
    "This manager is still starting; try again in a few seconds",
  );
}

function roleOfToken(vault: Vault | undefined, cluster: Cluster, token: string): NodeRole {
  const { secret } = parseJoinToken(token);
  const tokens = openTokens(vault, cluster);
  if (tokenSecretsEqual(secret, parseJoinToken(tokens.manager).secret)) return "manager";
  if (tokenSecretsEqual(secret, parseJoinToken(tokens.worker).secret)) return "worker";
  throw new ClusterError(
    "invalid-argument",
    "A valid join token is necessary to join this cluster",
  );
}

/**
 * Rejects a joining host whose shoal version is too old for the cluster's feature level. Old versions display only the
 * error message, so the message must explain the problem in full.
 */
function rejectOldJoiner(level: number, cluster: Cluster): void {
  const needed = cluster.level ?? FIRST_LEVEL;
  if (level >= needed) return;
  throw new ClusterError(
    "failed-precondition",
    `Cannot join: shoal on this host is older than the cluster (feature level ${level}, required ${needed}). Install the cluster's version of shoal on this host, then join again`,
  );
}
