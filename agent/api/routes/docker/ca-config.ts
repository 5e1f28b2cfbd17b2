/**
 * Converts the CAConfig of a swarm update into changes to the cluster object. It handles external CAs and root CA
 * rotation. A client requests a rotation by increasing ForceRotate, or by supplying a custom root certificate together
 * with either its key or external CAs.
 *
 * As in Swarm, supplying the current root cancels a rotation in progress, and supplying a different root replaces that
 * rotation. Unlike Swarm, shoal verifies an external CA by having it sign a throwaway certificate, and does so only
 * when the CA's settings change. Shoal can also rotate from one external CA to another, or away from an external CA
 * that no longer exists.
 *
 * Source: SwarmKit manager/controlapi/ca_rotation.go, validateCAConfig.
 */
import { externalCasOf, isSamePem } from "../../../../core/ca/external-ca.ts";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import type { CaRotation, Cluster, ExternalCa } from "../../../../core/objects/cluster.ts";
import type { Random } from "../../../../core/random.ts";
import { requireLevel, RSA_ROOT_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { readRootCa, createRootCa } from "../../../../net/pki/issue.ts";
import { makeJoinToken } from "../../../../net/pki/join-token.ts";
import { decodeCertificates, encodePem } from "../../../../net/pki/pem.ts";
import { parseCertificate, tlsInfo } from "../../../../net/pki/read.ts";
import { sealRoot, sealRotation } from "../../../platform/sealing/cluster-secrets.ts";
import { verifyRootCa } from "../../../node/identity/prove-root.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import { controlError } from "../../../specs/request/problem.ts";
import type { Int64 } from "../../../../core/objects/int64.ts";
import { shownCaConfig } from "../../../specs/render/stored-types.ts";

const EXTERNAL_CAS_MAX = 16;
/** The maximum number of times that an unfinished root CA rotation can be replaced by a new rotation. */
const REPLACED_MAX = 2;

/** The CAConfig field of a request. */
export type CaConfigRequest = {
  ForceRotate?: Int64;
  ExternalCAs?: ExternalCaRequest[];
  SigningCACert?: string;
  SigningCAKey?: string;
};
type ExternalCaRequest = {
  Protocol?: string;
  URL?: string;
  Options?: Record<string, string>;
  CACert?: string;
};

export type CaDeps = {
  vault: Vault;
  random: Random;
  nowMs(): number;
  read<T>(read: (view: ClusterView) => T): Promise<T>;
  /**
   * Verifies that one of the external CAs at `urls` can sign a certificate for this manager. The certificate must chain
   * to `rootPem`.
   * @throws {ClusterError} with code `unavailable` if none can.
   */
  proveExternalCa(urls: readonly string[], rootPem: string): Promise<void>;
};

/** The fields to set on, and remove from, the cluster object. */
export type CaChange = {
  set: Partial<Pick<Cluster, "rootCa" | "caRotation">>;
  unset: "caRotation"[];
};

/**
 * Validates external CA entries and returns them in stored form.
 * @throws {ClusterError} with code `invalid-argument` for an unknown protocol, a URL that is not HTTPS, or an invalid
 * root certificate.
 */
export function externalCas(requested: readonly ExternalCaRequest[] | undefined): ExternalCa[] {
  const entries = (requested ?? []).map(
    ({ Protocol = "", URL: url = "", Options, CACert = "" }) => {
      // An empty protocol means cfssl, as in Swarm.
      if (!["", "cfssl"].includes(Protocol.toLowerCase())) {
        throw invalid(`invalid protocol: ${JSON.stringify(Protocol)}`);
      }
      if (!URL.canParse(url) || !url.startsWith("https://")) {
        throw invalid(
          `invalid external CA URL ${JSON.stringify(url)}: use https://HOST:PORT/api/v1/cfssl/sign`,
        );
      }
      const hasOptions = Options && Object.keys(Options).length > 0;
      return {
        Protocol: "cfssl" as const,
        URL: url,
        ...(hasOptions ? { Options } : {}),
        CACert: CACert && rootsIn(CACert),
      };
    },
  );
  if (entries.length > EXTERNAL_CAS_MAX) {
    throw invalid(`too many external CAs: got ${entries.length}, the limit is ${EXTERNAL_CAS_MAX}`);
  }
  return entries;
}

/** Re-encodes certificates in canonical PEM, so that roots can be compared as strings. */
function rootsIn(pem: string): string {
  return decodeCertificates(pem)
    .map((der) => encodePem("CERTIFICATE", der))
    .join("");
}

/**
 * Returns the external CA entries to keep. A request that includes a root CA's private key asks the cluster to sign
 * certificates itself, so the external CAs of that root are dropped. They must be dropped here because `docker swarm
 * ca` always sends the old entries back. (Swarm keeps using them.)
 */
export function keptExternalCas(
  requested: CaConfigRequest | undefined,
  entries: ExternalCa[],
  cluster: Cluster,
): ExternalCa[] {
  const { SigningCACert = "", SigningCAKey = "" } = requested ?? {};
  const isUnchanged = isSameList(entries, cluster.spec.CAConfig.ExternalCAs);
  if (SigningCAKey === "" || SigningCACert === "" || !isUnchanged) return entries;
  const dropped = externalCasOf(entries, SigningCACert, cluster.rootCa.certificatePem);
  return entries.filter((entry) => !dropped.includes(entry));
}

function isSameList(a: readonly ExternalCa[], b: readonly ExternalCa[] | undefined): boolean {
  return JSON.stringify(a) === JSON.stringify(b ?? []);
}

/**
 * Returns the changes to make to the cluster object in order to apply the requested CAConfig.
 * @throws {ClusterError} with code `invalid-argument` or `failed-precondition` if the CAConfig cannot be applied.
 */
export async function planCaChange(
  requested: CaConfigRequest | undefined,
  entries: ExternalCa[],
  cluster: Cluster,
  deps: CaDeps,
): Promise<CaChange> {
  const { rootCa, caRotation, spec } = cluster;
  const certificate = requested?.SigningCACert ?? "";
  const key = requested?.SigningCAKey ?? "";
  requireCertificate(certificate, key);
  const verifyExternalCa = async (rootPem: string, which: "current" | "next" | "desired") => {
    const urls = externalCasOf(entries, rootPem, rootCa.certificatePem).map(({ URL }) => URL);
    const invalid = (detail: string) =>
      controlError(
        "invalid-argument",
        `there must be at least one valid, reachable external CA corresponding to the ${which} CA certificate${detail}`,
      );
    if (urls.length === 0) throw invalid("");
    try {
      await deps.proveExternalCa(urls, rootPem);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      throw invalid(`: ${error.message}`);
    }
  };
  const isForced = (requested?.ForceRotate ?? 0) !== (shownCaConfig(spec).ForceRotate ?? 0);
  if (certificate === "" && !isForced) {
    if (!isSameList(entries, spec.CAConfig.ExternalCAs)) {
      if (rootCa.keyPem === "" && !caRotation?.isSigning) {
        await verifyExternalCa(rootCa.certificatePem, "current");
      }
      if (caRotation?.keyPem === "") await verifyExternalCa(caRotation.certificatePem, "next");
    }
    return { set: {}, unset: [] };
  }
  if (certificate === "")
    return beginRotation(await createRootCa({ random: deps.random }), cluster, deps);

  const root = readRootCa({ certificatePem: certificate, keyPem: key, nowMs: deps.nowMs() });
  if (parseCertificate(root.certificatePem).publicKey.asymmetricKeyType === "rsa")
    await deps.read((view) => requireLevel(view, RSA_ROOT_LEVEL, "a root CA with an RSA key"));
  if (key === "") await verifyExternalCa(root.certificatePem, "desired");
  else await verifyRootCa(root);
  if (isSamePem(root.certificatePem, rootCa.certificatePem)) {
    const next = sealRoot(deps.vault, root);
    // Supplying the current root cancels the rotation in progress. That rotation may already have issued node
    // certificates from its new root, so start a rotation back to the current root.
    if (caRotation?.isSigning) return beginRotation(root, { ...cluster, rootCa: next }, deps);
    return { set: { rootCa: next }, unset: caRotation ? ["caRotation"] : [] };
  }
  if (caRotation && isSamePem(root.certificatePem, caRotation.certificatePem)) {
    const next = sealRoot(deps.vault, { ...caRotation, keyPem: root.keyPem });
    return { set: { caRotation: next }, unset: [] };
  }
  if (issuerOf(root.certificatePem) === issuerOf(rootCa.certificatePem)) {
    throw controlError("invalid-argument", "Cannot update to a cert with an identical key");
  }
  return beginRotation(root, cluster, deps);
}

function requireCertificate(certificate: string, key: string): void {
  if (key === "" || certificate !== "") return;
  throw controlError(
    "invalid-argument",
    "if a signing CA key is provided, the signing CA cert must also be provided",
  );
}

/**
 * Returns the tested root CA that a `swarm init` request supplies, if any.
 * @throws {ClusterError} with code `invalid-argument` if the CA is incomplete or unusable.
 */
export async function readSigningCa(
  { SigningCACert: certificatePem = "", SigningCAKey: keyPem = "" }: CaConfigRequest,
  nowMs: number,
): Promise<Cluster["rootCa"] | undefined> {
  requireCertificate(certificatePem, keyPem);
  if (certificatePem === "") return undefined;
  if (keyPem === "") {
    throw invalid(
      "the signing CA cert needs its key at init: add the key, or run init without both, then run docker swarm ca --rotate --ca-cert FILE --external-ca protocol=cfssl,url=URL",
    );
  }
  const root = readRootCa({ certificatePem, keyPem, nowMs });
  await verifyRootCa(root);
  return root;
}

/** Starts a rotation to `root`, replacing any rotation in progress. */
function beginRotation(
  root: Cluster["rootCa"],
  cluster: Cluster,
  { vault, random }: CaDeps,
): CaChange {
  const { caRotation, rootCa } = cluster;
  const replacedPem = caRotation ? (caRotation.replacedPem ?? "") + caRotation.certificatePem : "";
  const replaced = replacedPem === "" ? [] : decodeCertificates(replacedPem);
  if (replaced.length > REPLACED_MAX) {
    throw new ClusterError(
      "failed-precondition",
      "cannot start another root CA rotation: three earlier rotations are still unfinished. Wait until every node has its new certificate, and remove permanently lost nodes with docker node rm",
    );
  }
  const token = () => makeJoinToken(root.certificatePem, random);
  const rotation: CaRotation = {
    ...root,
    ...(replacedPem === "" ? {} : { replacedPem }),
    issuerPublicKey: issuerOf(root.certificatePem),
    joinTokens: { worker: token(), manager: token() },
    isSigning: false,
  };
  const isCurrentRoot = isSamePem(root.certificatePem, rootCa.certificatePem);
  return {
    set: { caRotation: sealRotation(vault, rotation), ...(isCurrentRoot ? { rootCa } : {}) },
    unset: [],
  };
}

function issuerOf(rootPem: string): string {
  return tlsInfo(rootPem).CertIssuerPublicKey;
}
