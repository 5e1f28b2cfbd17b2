/** Released versions write certificates with @peculiar/x509. The signed part of today's must have the same bytes. */
import "reflect-metadata";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { expect, test } from "bun:test";
import { AsnConvert } from "@peculiar/asn1-schema";
import { Certificate } from "@peculiar/asn1-x509";
import * as x509 from "@peculiar/x509";
import { ClusterError } from "../../../core/errors.ts";
import {
  BACKDATE_MS,
  createKeyAndCsr,
  createRootCa,
  issueApiCertificate,
  issueCertificate,
  readCsrKey,
} from "../../../net/pki/issue.ts";
import { encodePem } from "../../../net/pki/pem.ts";

const ALGORITHM = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
const DAY_MS = 86_400_000;
// The root then expires after 2049, which needs the other time format.
const nowMs = Date.parse("2031-02-03T04:05:06.789Z");
const life = { nowMs, lifetimeMs: 90 * DAY_MS };
const ca = await createRootCa({ nowMs });
const root = new x509.X509Certificate(ca.certificatePem);
const { clientAuth, serverAuth } = x509.ExtendedKeyUsage;

const signedPartOf = (pem: string) => {
  const { tbsCertificateRaw } = AsnConvert.parse(new X509Certificate(pem).raw, Certificate);
  return Buffer.from(tbsCertificateRaw ?? new ArrayBuffer(0)).toString("hex");
};

/** Builds a certificate as released versions do. Only the random parts are taken from `pem`. */
async function expectAsReleased(
  pem: string,
  subject: x509.JsonName,
  leaf?: { purposes: string[]; sans: x509.JsonGeneralName[] },
): Promise<void> {
  const { serialNumber, publicKey } = new x509.X509Certificate(pem);
  const caKey = createPrivateKey(ca.keyPem).export({ type: "pkcs8", format: "der" });
  const keyId = await x509.SubjectKeyIdentifierExtension.create(publicKey);
  const { digitalSignature } = x509.KeyUsageFlags;
  const released = await x509.X509CertificateGenerator.create({
    serialNumber,
    publicKey,
    subject,
    issuer: [{ CN: ["swarm-ca"] }],
    notBefore: new Date(nowMs - BACKDATE_MS),
    notAfter: new Date(nowMs + (leaf ? life.lifetimeMs : 20 * 365 * DAY_MS)),
    signingAlgorithm: ALGORITHM,
    signingKey: await crypto.subtle.importKey("pkcs8", caKey, ALGORITHM, false, ["sign"]),
    extensions: [
      new x509.BasicConstraintsExtension(!leaf, undefined, true),
      leaf
        ? new x509.KeyUsagesExtension(digitalSignature, true)
        : new x509.KeyUsagesExtension(
            x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign,
            true,
          ),
      ...(leaf ? [new x509.ExtendedKeyUsageExtension(leaf.purposes)] : []),
      ...(leaf?.sans.length ? [new x509.SubjectAlternativeNameExtension(leaf.sans)] : []),
      keyId,
      ...(leaf ? [await x509.AuthorityKeyIdentifierExtension.create(root.publicKey)] : []),
    ],
  });
  expect(signedPartOf(pem)).not.toBe("");
  expect(signedPartOf(pem)).toBe(signedPartOf(released.toString("pem")));
}

test("a root certificate has the released encoding", () =>
  expectAsReleased(ca.certificatePem, [{ CN: ["swarm-ca"] }]));

test("a node certificate has the released encoding", async () => {
  const { csrPem } = await createKeyAndCsr();
  const node = { nodeId: "n1", role: "worker", clusterId: "c1" } as const;
  const sans = ["10.0.0.1", "fd00::1", "host.test"];
  const pem = await issueCertificate({ ca, csrPem, ...node, ...life, sans });
  await expectAsReleased(pem, [{ CN: ["n1"] }, { OU: ["swarm-worker"] }, { O: ["c1"] }], {
    purposes: [clientAuth, serverAuth],
    sans: [
      { type: "dns", value: "n1" },
      { type: "ip", value: "10.0.0.1" },
      { type: "ip", value: "fd00::1" },
      { type: "dns", value: "host.test" },
    ],
  });
});

test.each([
  ["ann", []],
  ["zoë_b@example.test", ["shoal:stack/shop"]],
])("the API certificate of %s has the released encoding", async (name, uris: string[]) => {
  const about = { O: "shoal-api-look", OU: "swarm-worker" };
  const user = await issueApiCertificate({
    ca,
    kind: "client",
    names: [name],
    about,
    uris,
    ...life,
  });
  await expectAsReleased(
    user.certificatePem,
    [{ O: [about.O] }, { OU: [about.OU] }, { CN: [name] }],
    {
      purposes: [clientAuth],
      sans: uris.map((value) => ({ type: "url", value })),
    },
  );
});

test("a request has the released encoding, and passes another library's verification", async () => {
  const request = new x509.Pkcs10CertificateRequest((await createKeyAndCsr()).csrPem);
  expect(await request.verify()).toBe(true);
  // The body: version 0, an empty subject, the key and empty attributes. Then ecdsa-with-SHA256.
  const key = Buffer.from(request.publicKey.rawData).toString("hex");
  expect(Buffer.from(request.rawData).toString("hex")).toContain(
    `30620201003000${key}a000300a06082a8648ce3d040302`,
  );
});

test("a request is rejected if it is truncated, or if its body or signature is modified", async () => {
  const der = Buffer.from(
    new x509.Pkcs10CertificateRequest((await createKeyAndCsr()).csrPem).rawData,
  );
  const isAccepted = (bytes: Uint8Array) =>
    readCsrKey(encodePem("CERTIFICATE REQUEST", bytes)).then(
      () => true,
      (error: unknown) => {
        if (error instanceof ClusterError) return false;
        throw error;
      },
    );
  expect(await isAccepted(der)).toBe(true);
  // The parser tolerates errors in two unsigned bytes: the total length, and the signature's number of unused bits.
  const framing = [2, 117];
  const accepted: string[] = [];
  for (const at of der.keys()) {
    const changed = Buffer.from(der);
    changed[at] = (der[at] ?? 0) ^ 1;
    if (!framing.includes(at) && (await isAccepted(changed))) accepted.push(`byte ${at} changed`);
    if (await isAccepted(der.subarray(0, at))) accepted.push(`${at} bytes`);
  }
  expect(accepted).toEqual([]);
});
