/**
 * Renews this node's certificate at 50% to 80% of its lifetime, and whenever the root CA is rotated. Also updates the
 * trusted roots (core/ca/root-rotation.ts).
 *
 * A failed renewal is retried with back-off and reported by `status()`. The failure is harmless until the certificate
 * expires. Even an expired certificate can be used to request its replacement (net/rpc/tls.ts).
 */
import { X509Certificate } from "node:crypto";
import { backOffMs } from "../../../core/back-off.ts";
import { reasonOf } from "../../../core/errors.ts";
import { renewAtMs } from "../../../core/ca/rotation.ts";
import type { NodeSettings } from "../../../core/dispatcher/assignment.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { CLOCK_TOLERANCE_MS } from "../../../core/objects/node-clock.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import type { Random } from "../../../core/random.ts";
import { createKeyAndCsr } from "../../../net/pki/issue.ts";
import { decodeCertificates } from "../../../net/pki/pem.ts";
import { checkNewCertificate, readCertificate, tlsInfo } from "../../../net/pki/read.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import { clusterTimeMs, type TlsIdentity } from "../../../net/pki/identity.ts";
import type { Logger } from "../../platform/host/logger.ts";

/** Interval for rechecking the renewal time, because the clock may be adjusted. */
const RENEW_CHECK_MS = 60_000;
const RETRY_MS_MIN = 1_000;
const RETRY_MS_MAX = 300_000;
/**
 * Initial retry delay for a renewal during a root CA rotation. It is short, because the rotation cannot finish until
 * every node has renewed.
 */
const FOLLOW_RETRY_MS_MIN = 500;
const FOLLOW_RETRY_MS_MAX = 10_000;
/**
 * When the root CA changes, each node waits a random time up to this limit, so that the nodes do not all renew at once.
 */
const CA_SPREAD_MS = 1_000;

export type CertificateStatus = {
  notAfterMs: UnixMs;
  /** The last renewal error. Absent after a success. */
  failure?: string;
  /** Failed renewals since the agent started. */
  failureCount: number;
};

export type CertificateRenewer = {
  /**
   * Gets a new key and certificate, starts using them, and returns the certificate's role.
   * @throws {ClusterError} if the request to the managers fails.
   */
  renew(): Promise<NodeRole>;
  /** Schedules the renewal of the current certificate, replacing any earlier schedule. */
  arm(): void;
  disarm(): void;
  /**
   * Applies the root CAs in `settings` from the leader: the node starts trusting them. It also renews its certificate
   * if that was not issued by the cluster's current signing CA.
   */
  followCa(settings: NodeSettings): void;
  /** Returns the certificate's expiry and renewal failures, or undefined while the node has no certificate. */
  status(): CertificateStatus | undefined;
};

export type CertificateDeps = {
  /** Returns the node's current key and certificates, or undefined while the node is in no cluster or is stopping. */
  tls: () => TlsIdentity | undefined;
  ask: (
    params: RpcMethods["renew-certificate"]["params"],
  ) => Promise<RpcMethods["renew-certificate"]["result"]>;
  /** Saves the new key and certificate, and switches all of the node's components to them. */
  use(next: TlsIdentity, role: NodeRole): void;
  /**
   * Called once the new certificate is in use. The node must then reconnect, because the managers learn a node's
   * certificate only from the TLS handshake. They use it to track the progress of a root CA rotation.
   */
  onChanged(): void;
  exclusive<T>(run: () => Promise<T>): Promise<T>;
  log: Logger;
  random: Random;
};

export function createCertificateRenewer(deps: CertificateDeps): CertificateRenewer {
  const { log, random } = deps;
  let timer: Timer | undefined;
  let latestSettings: NodeSettings | undefined;
  let failure: string | undefined;
  let failureCount = 0;
  /** The expiry time of the current certificate, cached because every API request reads it. */
  let cachedExpiry: { pem: string; notAfterMs: UnixMs } | undefined;

  const renew = async () => {
    const { keyPem, csrPem } = await createKeyAndCsr();
    try {
      const { role, certificatePem, caCertificatePem } = await deps.ask({ csrPem });
      const next = { certificatePem, keyPem, caCertificatePem };
      checkNewCertificate(next);
      deps.use(next, role);
      deps.onChanged();
      log.info({ role }, "Certificate renewed");
      failure = undefined;
      arm();
      return role;
    } catch (error) {
      failure = reasonOf(error);
      failureCount++;
      throw error;
    }
  };

  const arm = () => {
    clearTimeout(timer);
    const tls = deps.tls();
    if (!tls) return;
    const { notBeforeMs, notAfterMs } = readCertificate(tls.certificatePem);
    const atMs = renewAtMs({ notBeforeMs, notAfterMs }, random.next());
    const nowMs = () => clusterTimeMs(deps.tls()?.clock);
    // If the certificate's start date is in the future, it was issued while a clock was wrong, so renew it immediately.
    const dueInMs = () => (nowMs() < notBeforeMs - CLOCK_TOLERANCE_MS ? 0 : atMs - nowMs());
    const attempt = (failures = 0) => {
      deps.exclusive(renew).catch((error: unknown) => {
        const retryMs = backOffMs(failures, RETRY_MS_MIN, RETRY_MS_MAX);
        log.warn(
          { err: String(error), retryMs },
          "Failed to renew this node's certificate; will retry",
        );
        if (!deps.tls()) return;
        clearTimeout(timer);
        timer = setTimeout(() => attempt(failures + 1), retryMs);
      });
    };
    const check = () => {
      const delayMs = Math.min(RENEW_CHECK_MS, Math.max(RETRY_MS_MIN, dueInMs()));
      timer = setTimeout(() => {
        if (dueInMs() > 0) check();
        else attempt();
      }, delayMs);
    };
    check();
  };

  const isIssuedByCurrentRoot = (tls: TlsIdentity, settings: NodeSettings) => {
    const { CertIssuerPublicKey } = tlsInfo(settings.caCertificatePem, tls.certificatePem);
    if (settings.issuerPublicKey !== undefined)
      return CertIssuerPublicKey === settings.issuerPublicKey;
    const certificate = new X509Certificate(tls.certificatePem);
    return decodeCertificates(settings.caCertificatePem).some((root) =>
      certificate.verify(new X509Certificate(root).publicKey),
    );
  };
  const hasCa = (tls: TlsIdentity, settings: NodeSettings) =>
    settings.caCertificatePem === tls.caCertificatePem && isIssuedByCurrentRoot(tls, settings);
  const needsCaUpdate = (settings: NodeSettings) => {
    const tls = deps.tls();
    return tls !== undefined && latestSettings === settings && !hasCa(tls, settings);
  };
  /**
   * Switches to the root CAs in `settings`. They need no separate verification, because they came from the leader over
   * an authenticated connection.
   */
  const applyCaSettings = async (settings: NodeSettings) => {
    const tls = deps.tls();
    if (!tls || !needsCaUpdate(settings)) return;
    if (isIssuedByCurrentRoot(tls, settings)) {
      const { role } = readCertificate(tls.certificatePem);
      deps.use({ ...tls, caCertificatePem: settings.caCertificatePem }, role);
      deps.onChanged();
      log.info("Updated this node's trusted root CA certificates");
    } else {
      await renew();
    }
  };
  const followCa = (settings: NodeSettings) => {
    latestSettings = settings;
    if (!needsCaUpdate(settings)) return;
    const attempt = (failures = 0) => {
      deps
        .exclusive(() => applyCaSettings(settings))
        .catch((error: unknown) => {
          const retryMs = backOffMs(failures, FOLLOW_RETRY_MS_MIN, FOLLOW_RETRY_MS_MAX);
          log.warn(
            { err: String(error), retryMs },
            "Failed to switch to the new root CA; will retry",
          );
          setTimeout(() => {
            if (needsCaUpdate(settings)) attempt(failures + 1);
          }, retryMs);
        });
    };
    setTimeout(() => attempt(), random.next() * CA_SPREAD_MS);
  };

  return {
    renew,
    arm,
    disarm: () => clearTimeout(timer),
    followCa,
    status: () => {
      const tls = deps.tls();
      if (!tls) return undefined;
      if (cachedExpiry?.pem !== tls.certificatePem) {
        const { notAfterMs } = readCertificate(tls.certificatePem);
        cachedExpiry = { pem: tls.certificatePem, notAfterMs };
      }
      return {
        notAfterMs: cachedExpiry.notAfterMs,
        failureCount,
        ...(failure === undefined ? {} : { failure }),
      };
    },
  };
}
