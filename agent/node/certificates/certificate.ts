/**
 * Keeps this node's certificate good: a new one when half to four fifths of its life are over, and when the
 * managers want it of another root; trusts the roots that they name (core/ca/root-rotation.ts).
 *
 * The certificate itself and who uses it belong to the node; here is only when a new one is asked for. What fails
 * (no manager in reach, an external CA that does not answer) breaks nothing before the certificate's end, is
 * tried again with a back-off, and is told by status(). An expired certificate still asks for its successor
 * (net/rpc/tls.ts).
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
import type { Logger } from "../../host/logger.ts";

/** How often the time is looked at again: the clock may be set. */
const RENEW_CHECK_MS = 60_000;
const RETRY_MS_MIN = 1_000;
const RETRY_MS_MAX = 300_000;
/** The first pause after a failure while the roots change: everybody waits for this node. */
const FOLLOW_RETRY_MS_MIN = 500;
const FOLLOW_RETRY_MS_MAX = 10_000;
/** The time over which nodes spread their renewals when the root CA changes. */
const CA_SPREAD_MS = 1_000;

export type CertificateStatus = {
  notAfterMs: UnixMs;
  /** The last attempts failed. */
  failure?: string;
  /** Since the start. */
  failureCount: number;
};

export type CertificateKeeper = {
  /**
   * A new key with a new certificate, in use when this resolves; gives its role.
   * @throws {ClusterError} as the managers answer.
   */
  renew(): Promise<NodeRole>;
  /** Renews the present certificate when its time comes; instead of what was armed before. */
  arm(): void;
  disarm(): void;
  /** Trusts the roots that the managers name, with a certificate of the one that they want. */
  followCa(settings: NodeSettings): void;
  /** Undefined while the node has none. */
  status(): CertificateStatus | undefined;
};

export type CertificatePorts = {
  /** Undefined while the node is in no cluster, and once it stops. */
  tls: () => TlsIdentity | undefined;
  ask: (
    params: RpcMethods["renew-certificate"]["params"],
  ) => Promise<RpcMethods["renew-certificate"]["result"]>;
  /** Saves it and hands it to all who use it. */
  use(next: TlsIdentity, role: NodeRole): void;
  /**
   * It is in use. The managers go by what the node shows them: a rotation of the root goes on by that, and they
   * remember which certificate is its last one.
   */
  onChanged(): void;
  exclusive<T>(run: () => Promise<T>): Promise<T>;
  log: Logger;
  random: Random;
};

export function createCertificateKeeper(ports: CertificatePorts): CertificateKeeper {
  const { log, random } = ports;
  let timer: Timer | undefined;
  let wantedCa: NodeSettings | undefined;
  let failure: string | undefined;
  let failureCount = 0;
  /** What was last read of the certificate in use: each call of the API asks for it. */
  let shown: { pem: string; notAfterMs: UnixMs } | undefined;

  const renew = async () => {
    const { keyPem, csrPem } = await createKeyAndCsr();
    try {
      const { role, certificatePem, caCertificatePem } = await ports.ask({ csrPem });
      const next = { certificatePem, keyPem, caCertificatePem };
      checkNewCertificate(next);
      ports.use(next, role);
      ports.onChanged();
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
    const tls = ports.tls();
    if (!tls) return;
    const { notBeforeMs, notAfterMs } = readCertificate(tls.certificatePem);
    const atMs = renewAtMs({ notBeforeMs, notAfterMs }, random.next());
    const nowMs = () => clusterTimeMs(ports.tls()?.clock);
    // One that begins later than now was given by a wrong clock, and would not be renewed for as long.
    const dueInMs = () => (nowMs() < notBeforeMs - CLOCK_TOLERANCE_MS ? 0 : atMs - nowMs());
    const attempt = (failures = 0) => {
      ports.exclusive(renew).catch((error: unknown) => {
        const retryMs = backOffMs(failures, RETRY_MS_MIN, RETRY_MS_MAX);
        log.warn({ err: String(error), retryMs }, "Certificate not renewed, will try again");
        if (!ports.tls()) return;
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

  const isOfWantedRoot = (tls: TlsIdentity, wanted: NodeSettings) => {
    const { CertIssuerPublicKey } = tlsInfo(wanted.caCertificatePem, tls.certificatePem);
    if (wanted.issuerPublicKey !== undefined) return CertIssuerPublicKey === wanted.issuerPublicKey;
    const certificate = new X509Certificate(tls.certificatePem);
    return decodeCertificates(wanted.caCertificatePem).some((root) =>
      certificate.verify(new X509Certificate(root).publicKey),
    );
  };
  const hasCa = (tls: TlsIdentity, wanted: NodeSettings) =>
    wanted.caCertificatePem === tls.caCertificatePem && isOfWantedRoot(tls, wanted);
  const isDue = (settings: NodeSettings) => {
    const tls = ports.tls();
    return tls !== undefined && wantedCa === settings && !hasCa(tls, settings);
  };
  /** Trust needs nobody's signature: the leader of a verified session has named the roots. */
  const follow = async (settings: NodeSettings) => {
    const tls = ports.tls();
    if (!tls || !isDue(settings)) return;
    if (isOfWantedRoot(tls, settings)) {
      const { role } = readCertificate(tls.certificatePem);
      ports.use({ ...tls, caCertificatePem: settings.caCertificatePem }, role);
      ports.onChanged();
      log.info("Trusted roots changed");
    } else {
      await renew();
    }
  };
  const followCa = (settings: NodeSettings) => {
    wantedCa = settings;
    if (!isDue(settings)) return;
    const attempt = (failures = 0) => {
      ports
        .exclusive(() => follow(settings))
        .catch((error: unknown) => {
          const retryMs = backOffMs(failures, FOLLOW_RETRY_MS_MIN, FOLLOW_RETRY_MS_MAX);
          log.warn({ err: String(error), retryMs }, "New root CA not followed yet, will try again");
          setTimeout(() => {
            if (isDue(settings)) attempt(failures + 1);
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
      const tls = ports.tls();
      if (!tls) return undefined;
      if (shown?.pem !== tls.certificatePem) {
        const { notAfterMs } = readCertificate(tls.certificatePem);
        shown = { pem: tls.certificatePem, notAfterMs };
      }
      return {
        notAfterMs: shown.notAfterMs,
        failureCount,
        ...(failure === undefined ? {} : { failure }),
      };
    },
  };
}
