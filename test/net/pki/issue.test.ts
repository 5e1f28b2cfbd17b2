import "reflect-metadata";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { beforeAll, describe, expect, test } from "bun:test";
import * as x509 from "@peculiar/x509";
import { verifyRootCa } from "../../../agent/node/identity/prove-root.ts";
import {
  type CertificateAuthority,
  createKeyAndCsr,
  createRootCa,
  issueCertificate,
  readRootCa,
} from "../../../net/pki/issue.ts";
import { encodePem } from "../../../net/pki/pem.ts";
import { failureOf } from "../rpc/identities.ts";
import {
  checkNewCertificate,
  isIssuedBy,
  parseCertificate,
  readCertificate,
  tlsInfo,
} from "../../../net/pki/read.ts";

const DAY_MS = 86_400_000;
const HOUR_MS = 3_600_000;
const openssl = Bun.which("openssl");

let ca: CertificateAuthority;
beforeAll(async () => {
  ca = await createRootCa();
});

async function issue(overrides: Partial<Parameters<typeof issueCertificate>[0]> = {}) {
  const { keyPem, csrPem } = await createKeyAndCsr();
  const certificatePem = await issueCertificate({
    ca,
    csrPem,
    nodeId: "node1",
    role: "manager",
    clusterId: "cluster1",
    lifetimeMs: 90 * DAY_MS,
    nowMs: Date.now(),
    ...overrides,
  });
  return { keyPem, csrPem, certificatePem };
}

function derOf(pem: string): Buffer {
  return Buffer.from(pem.replace(/-----[^-]+-----|\s/g, ""), "base64");
}

describe("createRootCa()", () => {
  test("creates a self-signed CA named swarm-ca, valid for 20 years", () => {
    const root = parseCertificate(ca.certificatePem);
    expect(root.subject).toBe("CN=swarm-ca");
    expect(root.ca).toBe(true);
    expect(root.verify(root.publicKey)).toBe(true);
    const life = Date.parse(root.validTo) - Date.parse(root.validFrom);
    expect(life).toBe(20 * 365 * DAY_MS + HOUR_MS);
  });
});

describe("readRootCa()", () => {
  test("returns a valid root and key unchanged", () => {
    expect(readRootCa({ ...ca, nowMs: Date.now() })).toEqual(ca);
  });

  test("explains why a root is rejected", async () => {
    const other = await createRootCa();
    const node = await issue();
    const late = Date.now() + 19.5 * 365 * DAY_MS;
    for (const [certificatePem, keyPem, nowMs, why] of [
      ["", "", Date.now(), "contains no certificate"],
      [ca.certificatePem + other.certificatePem, ca.keyPem, Date.now(), "contains 2 certificates"],
      [ca.certificatePem, other.keyPem, Date.now(), "does not match the certificate"],
      [ca.certificatePem, "nothing", Date.now(), "failed to parse its private key"],
      [node.certificatePem, node.keyPem, Date.now(), "not a CA certificate"],
      [ca.certificatePem, ca.keyPem, late, "at least another year"],
    ] as const) {
      expect(() => readRootCa({ certificatePem, keyPem, nowMs })).toThrow(why);
    }
  });
});

/** Creates a root whose key identifier is computed differently from shoal's, as Go 1.25 and later do. */
async function foreignRoot(
  identifier: string | undefined,
  others: x509.Extension[] = [],
): Promise<CertificateAuthority> {
  const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
  const keys = await crypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    serialNumber: "01",
    name: "CN=my root, O=me",
    notBefore: new Date(Date.now() - HOUR_MS),
    notAfter: new Date(Date.now() + 3_650 * DAY_MS),
    signingAlgorithm: algorithm,
    keys,
    extensions: [
      new x509.BasicConstraintsExtension(true, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign, true),
      ...others,
      ...(identifier === undefined ? [] : [new x509.SubjectKeyIdentifierExtension(identifier)]),
    ],
  });
  const key = await crypto.subtle.exportKey("pkcs8", keys.privateKey);
  return readRootCa({
    certificatePem: certificate.toString("pem"),
    keyPem: encodePem("PRIVATE KEY", new Uint8Array(key)),
    nowMs: Date.now(),
  });
}

describe("a user-supplied root", () => {
  test.each(["00112233445566778899aabbccddeeff00112233", "0102", undefined])(
    "issues certificates that nodes trust, with key identifier %p",
    async (identifier) => {
      const root = await foreignRoot(identifier);
      const { certificatePem } = await issue({ ca: root });
      const certificate = parseCertificate(certificatePem);
      expect(isIssuedBy(certificate, [parseCertificate(root.certificatePem)], Date.now())).toBe(
        true,
      );
      await verifyRootCa(root);
    },
  );

  test("is rejected if nodes would not trust its certificates", async () => {
    const forCode = new x509.ExtendedKeyUsageExtension([x509.ExtendedKeyUsage.codeSigning]);
    const root = await foreignRoot("0102", [forCode]);
    const failure = await failureOf(verifyRootCa(root));
    expect(failure.code).toBe("invalid-argument");
    expect(failure.message).toStartWith("Cannot use the given root CA: a test connection");
  });
});

test("checkNewCertificate() rejects a wrong root or key", async () => {
  const other = await createRootCa();
  const given = await issue();
  const caCertificatePem = other.certificatePem + ca.certificatePem;
  checkNewCertificate({ ...given, caCertificatePem });
  expect(() => checkNewCertificate({ ...given, caCertificatePem: other.certificatePem })).toThrow(
    "not signed by the root CAs that came with it",
  );
  const { keyPem } = await issue();
  expect(() => checkNewCertificate({ ...given, keyPem, caCertificatePem })).toThrow(
    "does not match this node's private key",
  );
});

describe("issueCertificate()", () => {
  test("writes node, role and cluster, backdated by an hour", async () => {
    const nowMs = Math.floor(Date.now() / 1_000) * 1_000;
    const { certificatePem, keyPem } = await issue({ nowMs });
    expect(readCertificate(certificatePem)).toEqual({
      nodeId: "node1",
      role: "manager",
      clusterId: "cluster1",
      notBeforeMs: nowMs - HOUR_MS,
      notAfterMs: nowMs + 90 * DAY_MS,
    });
    const { createPrivateKey } = await import("node:crypto");
    expect(parseCertificate(certificatePem).checkPrivateKey(createPrivateKey(keyPem))).toBe(true);
  });

  test("gives each certificate its own name, key, serial number and validity period", async () => {
    const issue = async (nodeId: string, nowMs: number) => {
      const { csrPem, keyPem } = await createKeyAndCsr();
      const request = { ca, csrPem, nodeId, role: "worker", clusterId: "many", nowMs } as const;
      const pem = await issueCertificate({ ...request, lifetimeMs: DAY_MS });
      const found = new X509Certificate(pem);
      expect(found.checkPrivateKey(createPrivateKey(keyPem))).toBe(true);
      expect(found.checkIssued(new X509Certificate(ca.certificatePem))).toBe(true);
      expect(found.verify(new X509Certificate(ca.certificatePem).publicKey)).toBe(true);
      return found;
    };
    const nowMs = Date.parse("2026-05-04T03:02:01Z");
    const nodeIds = ["a", "b", "longer", "c"];
    const serials = new Set<string>();
    for (const [at, nodeId] of nodeIds.entries()) {
      const found = await issue(nodeId, nowMs + at * DAY_MS);
      expect(found.subject).toBe(`CN=${nodeId}\nOU=swarm-worker\nO=many`);
      expect(found.subjectAltName).toBe(`DNS:${nodeId}`);
      expect(Date.parse(found.validFrom)).toBe(nowMs + at * DAY_MS - 3_600_000);
      expect(Date.parse(found.validTo)).toBe(nowMs + (at + 1) * DAY_MS);
      serials.add(found.serialNumber);
    }
    expect(serials.size).toBe(nodeIds.length);
  });

  test("yields to the event loop between concurrent requests, also after a failure", async () => {
    const { csrPem } = await createKeyAndCsr();
    let iterations = 0;
    let next = setImmediate(function count() {
      iterations += 1;
      next = setImmediate(count);
    });
    const request = { ca, nodeId: "n", role: "worker", clusterId: "c" } as const;
    const validity = { lifetimeMs: DAY_MS, nowMs: Date.now() };
    const finishedAt = await Promise.all(
      Array.from({ length: 20 }, (_, index) =>
        issueCertificate({
          ...request,
          ...validity,
          csrPem: index === 5 ? "invalid" : csrPem,
        }).then(
          () => iterations,
          () => -1,
        ),
      ),
    );
    clearImmediate(next);
    expect(finishedAt.filter((at) => at === -1)).toHaveLength(1);
    expect(new Set(finishedAt).size).toBe(20);
  });

  test("sets the worker role", async () => {
    const { certificatePem } = await issue({ role: "worker" });
    expect(parseCertificate(certificatePem).subject).toContain("OU=swarm-worker");
    expect(readCertificate(certificatePem).role).toBe("worker");
  });

  test("includes the node ID and the given names as SANs", async () => {
    const { certificatePem } = await issue({ sans: ["10.0.0.1", "host.example"] });
    const names = parseCertificate(certificatePem).subjectAltName;
    expect(names).toBe("DNS:node1, IP Address:10.0.0.1, DNS:host.example");
  });

  test("does not outlive the CA", async () => {
    const { certificatePem } = await issue({ lifetimeMs: 30 * 365 * DAY_MS });
    const rootEndsMs = Date.parse(parseCertificate(ca.certificatePem).validTo);
    expect(readCertificate(certificatePem).notAfterMs).toBe(rootEndsMs);
  });

  test("rejects a lifetime of less than an hour", async () => {
    expect((await failureOf(issue({ lifetimeMs: HOUR_MS - 1 }))).message).toContain("3599999 ms");
  });

  test("refuses a request whose signature does not match", async () => {
    const { csrPem } = await createKeyAndCsr();
    const other = await createKeyAndCsr();
    // Combine the other request's key with this request's signature.
    const tampered = derOf(other.csrPem);
    const mine = derOf(csrPem);
    mine.copy(tampered, tampered.length - 32, mine.length - 32);
    const text = encodePem("CERTIFICATE REQUEST", tampered);
    expect((await failureOf(issue({ csrPem: text }))).message).toContain("certificate request");
  });

  test("rejects garbage, an oversized request and a key on another curve", async () => {
    expect((await failureOf(issue({ csrPem: "hello" }))).message).toContain(
      "not a valid PKCS #10 request",
    );
    expect((await failureOf(issue({ csrPem: "x".repeat(20_000) }))).message).toContain(
      "20000 characters",
    );
    if (!openssl) return;
    const dir = mkdtempSync(join(tmpdir(), "shoal-pki-"));
    const csrPath = join(dir, "csr");
    Bun.spawnSync([
      openssl,
      "req",
      "-new",
      "-newkey",
      "ec",
      "-pkeyopt",
      "ec_paramgen_curve:secp384r1",
      "-nodes",
      "-subj",
      "/CN=evil",
      "-keyout",
      join(dir, "key"),
      // Write to a file, because newer OpenSSL versions print progress to standard output.
      "-out",
      csrPath,
    ]);
    const text = readFileSync(csrPath, "utf8");
    rmSync(dir, { recursive: true });
    expect((await failureOf(issue({ csrPem: text }))).message).toContain("expected ECDSA P-256");
  });

  test.skipIf(!openssl)("ignores the subject that openssl's request asks for", async () => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-pki-"));
    const made = Bun.spawnSync([
      openssl ?? "",
      "req",
      "-new",
      "-newkey",
      "ec",
      "-pkeyopt",
      "ec_paramgen_curve:prime256v1",
      "-nodes",
      "-subj",
      "/CN=evil/OU=swarm-manager/O=mine",
      "-keyout",
      join(dir, "key"),
    ]);
    rmSync(dir, { recursive: true });
    const { certificatePem } = await issue({ csrPem: made.stdout.toString(), role: "worker" });
    const { nodeId, role, clusterId } = readCertificate(certificatePem);
    expect({ nodeId, role, clusterId }).toEqual({
      nodeId: "node1",
      role: "worker",
      clusterId: "cluster1",
    });
  });

  test.skipIf(!openssl)("passes openssl verify -x509_strict as client and as server", async () => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-pki-"));
    try {
      const { certificatePem, csrPem } = await issue();
      writeFileSync(join(dir, "ca.pem"), ca.certificatePem);
      writeFileSync(join(dir, "node.pem"), certificatePem);
      writeFileSync(join(dir, "node.csr"), csrPem);
      for (const purpose of ["sslserver", "sslclient"]) {
        const run = Bun.spawnSync([
          openssl ?? "",
          "verify",
          "-x509_strict",
          "-purpose",
          purpose,
          "-CAfile",
          join(dir, "ca.pem"),
          join(dir, "node.pem"),
        ]);
        expect(run.stderr.toString() + run.stdout.toString()).toContain("node.pem: OK");
      }
      const csr = Bun.spawnSync([
        openssl ?? "",
        "req",
        "-verify",
        "-noout",
        "-in",
        join(dir, "node.csr"),
      ]);
      expect(csr.stderr.toString()).toContain("verify OK");
    } finally {
      rmSync(dir, { recursive: true });
    }
  });
});

describe("isIssuedBy()", () => {
  test("accepts the cluster's CA only within the validity period", async () => {
    const { certificatePem } = await issue();
    const certificate = parseCertificate(certificatePem);
    const root = parseCertificate(ca.certificatePem);
    expect(isIssuedBy(certificate, [root], Date.now())).toBe(true);
    expect(isIssuedBy(certificate, [root], Date.now() + 91 * DAY_MS)).toBe(false);
    expect(isIssuedBy(certificate, [root], Date.now() - 2 * HOUR_MS)).toBe(false);
    expect(isIssuedBy(certificate, [], Date.now())).toBe(false);
  });

  test("refuses a foreign CA of the same name, and a leaf as CA", async () => {
    const { certificatePem } = await issue();
    const foreign = await createRootCa();
    const certificate = parseCertificate(certificatePem);
    expect(isIssuedBy(certificate, [parseCertificate(foreign.certificatePem)], Date.now())).toBe(
      false,
    );
    expect(isIssuedBy(certificate, [certificate], Date.now())).toBe(false);
  });
});

describe("readCertificate()", () => {
  test("rejects anything but a node certificate", () => {
    expect(() => readCertificate(ca.certificatePem)).toThrow(
      '"CN=swarm-ca" is not a node certificate',
    );
    expect(() => readCertificate("nothing")).toThrow("no certificate");
    expect(() => readCertificate(encodePem("CERTIFICATE", Uint8Array.of(1, 2, 3)))).toThrow(
      "Failed to parse the certificate",
    );
  });
});

describe("tlsInfo()", () => {
  test("selects the trusted root that signed the certificate", async () => {
    const other = await createRootCa();
    const both = ca.certificatePem + other.certificatePem;
    const { certificatePem } = await issue({ ca: other });
    const { TrustRoot, CertIssuerPublicKey } = tlsInfo(both, certificatePem);
    expect(TrustRoot).toBe(both);
    expect(CertIssuerPublicKey).toBe(tlsInfo(other.certificatePem).CertIssuerPublicKey);
  });

  test("gives the root, its subject and its public key as the Docker API does", () => {
    const info = tlsInfo(ca.certificatePem);
    expect(info.TrustRoot).toBe(ca.certificatePem);
    // The same bytes for every cluster: SEQUENCE { SET { SEQUENCE { CN, "swarm-ca" } } }.
    expect(info.CertIssuerSubject).toBe("MBMxETAPBgNVBAMTCHN3YXJtLWNh");
    const key = new X509Certificate(ca.certificatePem).publicKey;
    const spki = key.export({ type: "spki", format: "der" });
    expect(info.CertIssuerPublicKey).toBe(spki.toString("base64"));
  });
});
