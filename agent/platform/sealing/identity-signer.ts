/**
 * Signs node certificates on any manager, with the current root's key or through the external CAs configured for that
 * root (core/ca/external-ca.ts, net/pki/external-ca.ts).
 *
 * Concurrent requests to an external CA are limited. After a failure, requests get the cached error during a back-off,
 * so that retrying nodes do not overload it.
 */
import { backOffMs } from "../../../core/back-off.ts";
import { signingUrls } from "../../../core/ca/external-ca.ts";
import { signingCa } from "../../../core/ca/root-rotation.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { NodeId } from "../../../core/ids.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import { type ExternalCaOptions, signExternally } from "../../../net/pki/external-ca.ts";
import { issueCertificate } from "../../../net/pki/issue.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { openSigningCa } from "./cluster-secrets.ts";
import type { Logger } from "../host/logger.ts";
import type { Vault } from "./vault.ts";
import { msOf } from "../../../core/objects/object-meta.ts";

const REQUESTS_MAX = 16;
const BACKOFF_MS_MIN = 500;
const BACKOFF_MS_MAX = 8_000;

export type CertificateParams = { csrPem: string; nodeId: NodeId; role: NodeRole };

/**
 * Issues a node certificate.
 * @throws {ClusterError} if `issueCertificate`, `signExternally` or `Vault.open` fails.
 */
export type SignCertificate = (cluster: Cluster, params: CertificateParams) => Promise<string>;

export function createCertificateSigner(deps: {
  /** Decrypts the CA key. Absent in the test simulator, which encrypts nothing. */
  vault?: Pick<Vault, "open">;
  /** Returns the client certificate for an external CA. */
  tls?: () => TlsIdentity | undefined;
  log?: Logger;
  nowMs: () => number;
  /** Requests a certificate from an external CA. @default signExternally */
  ask?: (options: ExternalCaOptions) => Promise<string>;
}): SignCertificate {
  const { log, nowMs, ask = signExternally } = deps;
  let lastFailure: { key: string; count: number; untilMs: number; error: ClusterError } | undefined;
  let inFlight = 0;
  const waiting: (() => void)[] = [];

  const withConcurrencyLimit = async <T>(run: () => Promise<T>): Promise<T> => {
    // `waiting` needs no size limit, because the RPC server limits the number of concurrent requests.
    if (inFlight >= REQUESTS_MAX) await new Promise<void>((resolve) => waiting.push(resolve));
    else inFlight++;
    try {
      return await run();
    } finally {
      const next = waiting.shift();
      if (next) next();
      else inFlight--;
    }
  };

  const signWithExternalCa = async (
    cluster: Cluster,
    urls: string[],
    params: CertificateParams,
  ) => {
    const rootPem = signingCa(cluster).certificatePem;
    const tls = deps.tls?.();
    const key = JSON.stringify([rootPem, urls, tls?.certificatePem]);
    const throwIfBackingOff = () => {
      if (lastFailure?.key === key && nowMs() < lastFailure.untilMs) throw lastFailure.error;
    };
    throwIfBackingOff();
    return withConcurrencyLimit(async () => {
      throwIfBackingOff();
      try {
        const request = { ...params, clusterId: cluster.id };
        const options = { urls, rootPem, request, nowMs: nowMs(), ...(tls ? { tls } : {}) };
        const certificatePem = await ask(options);
        lastFailure = undefined;
        return certificatePem;
      } catch (error) {
        if (!(error instanceof ClusterError) || error.code !== "unavailable") throw error;
        const count = lastFailure?.key === key ? lastFailure.count + 1 : 1;
        const pauseMs = backOffMs(count - 1, BACKOFF_MS_MIN, BACKOFF_MS_MAX);
        lastFailure = { key, count, untilMs: nowMs() + pauseMs, error };
        log?.warn(
          { err: error.message, pauseMs },
          "Failed to get a certificate from the external CA",
        );
        throw error;
      }
    });
  };

  return async (cluster, params) => {
    const urls = signingUrls(cluster);
    if (urls.length > 0) return signWithExternalCa(cluster, urls, params);
    const ca = openSigningCa(deps.vault, cluster);
    if (ca.keyPem === "") {
      throw new ClusterError(
        "failed-precondition",
        'Cannot sign certificates: the cluster has neither the key of its root CA nor an external CA for that root; configure one with "docker swarm update --external-ca"',
      );
    }
    return issueCertificate({
      ca,
      ...params,
      clusterId: cluster.id,
      lifetimeMs: msOf(cluster.spec.CAConfig.NodeCertExpiry),
      nowMs: nowMs(),
    });
  };
}
