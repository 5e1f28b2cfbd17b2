/**
 * Encodes and signs certificates and certificate requests. The typed ASN.1 structures of @peculiar/asn1-x509 do all
 * encoding, and node:crypto signs. The higher-level @peculiar/x509 produces the same bytes, but takes two to three
 * times as long, because it serializes and parses each field repeatedly.
 *
 * Import this file only on demand (issue.ts), because the libraries cost memory.
 */
import { createHash, createPublicKey, type KeyObject, sign, verify } from "node:crypto";
import { isIP } from "node:net";
import { CertificationRequest, CertificationRequestInfo } from "@peculiar/asn1-csr";
import { AsnConvert, BitString, OctetString } from "@peculiar/asn1-schema";
import * as asn from "@peculiar/asn1-x509";
import type { UnixMs } from "../../core/ids.ts";

/** Source: RFC 5758 §3.2. */
const ECDSA_WITH_SHA256 = "1.2.840.10045.4.3.2";
/** Source: RFC 4055 §5, which requires NULL parameters. */
const SHA256_WITH_RSA = "1.2.840.113549.1.1.11";
/** Source: ITU-T X.690 §8.9. */
const SEQUENCE_TAG = 0x30;
/** The hash of each signature algorithm that a request may use. */
const REQUEST_HASHES = new Map([
  [ECDSA_WITH_SHA256, "sha256"],
  ["1.2.840.10045.4.3.3", "sha384"],
  ["1.2.840.10045.4.3.4", "sha512"],
]);
/** Source: RFC 5280 appendix A.1. */
const ATTRIBUTE_TYPES = { CN: "2.5.4.3", O: "2.5.4.10", OU: "2.5.4.11" };
/** The characters of an ASN.1 PrintableString. Other text is encoded as UTF8String. */
const PRINTABLE = /^[A-Za-z0-9 '()+,\-./:=?]*$/;
const KEY_PURPOSES = { clientAuth: asn.id_kp_clientAuth, serverAuth: asn.id_kp_serverAuth };

/** The attributes of a subject, which are encoded in the order of their keys. */
export type Subject = Partial<Record<keyof typeof ATTRIBUTE_TYPES, string>>;
export type KeyPurpose = keyof typeof KEY_PURPOSES;
export type PublicKeyInfo = asn.SubjectPublicKeyInfo;
/** A parsed CA. `extensions` identify it in the certificates that it signs. */
export type Issuer = { name: asn.Name; key: KeyObject; extensions: asn.Extension[] };

type CertificateFields = {
  serialNumber: Uint8Array;
  subject: Subject;
  publicKey: PublicKeyInfo;
  notBeforeMs: UnixMs;
  notAfterMs: UnixMs;
};

const CA_EXTENSIONS = [
  extension(asn.id_ce_basicConstraints, new asn.BasicConstraints({ cA: true }), true),
  extension(
    asn.id_ce_keyUsage,
    new asn.KeyUsage(asn.KeyUsageFlags.keyCertSign | asn.KeyUsageFlags.cRLSign),
    true,
  ),
];
const LEAF_EXTENSIONS = [
  extension(asn.id_ce_basicConstraints, new asn.BasicConstraints({ cA: false }), true),
  extension(asn.id_ce_keyUsage, new asn.KeyUsage(asn.KeyUsageFlags.digitalSignature), true),
];

export function publicKeyInfo(key: KeyObject): PublicKeyInfo {
  return AsnConvert.parse(key.export({ type: "spki", format: "der" }), asn.SubjectPublicKeyInfo);
}

/** Parses a CA's certificate (DER) for signing with `key`. */
export function readIssuer(certificate: Uint8Array, key: KeyObject): Issuer {
  const { subject, extensions } = AsnConvert.parse(certificate, asn.Certificate).tbsCertificate;
  const own = extensions?.find(({ extnID }) => extnID === asn.id_ce_subjectKeyIdentifier);
  if (!own) return { name: subject, key, extensions: [] };
  // Copy the key identifier from the CA certificate instead of computing it, because verifiers require an exact match.
  // Source: RFC 5280 §4.2.1.1.
  const keyIdentifier = AsnConvert.parse(own.extnValue, asn.KeyIdentifier);
  const authority = new asn.AuthorityKeyIdentifier({ keyIdentifier });
  return {
    name: subject,
    key,
    extensions: [extension(asn.id_ce_authorityKeyIdentifier, authority)],
  };
}

/** Returns a self-signed CA certificate (DER). */
export function signRoot(fields: CertificateFields, key: KeyObject): Uint8Array {
  const issuer = { name: nameOf(fields.subject), key };
  return signCertificate(fields, issuer, [...CA_EXTENSIONS, keyIdentifierOf(fields.publicKey)]);
}

/** Returns a certificate (DER) that cannot sign others. `sans` lists host names, IP addresses and URIs. */
export function signLeaf(
  fields: CertificateFields & { purposes: KeyPurpose[]; sans: string[] },
  issuer: Issuer,
): Uint8Array {
  const purposes = new asn.ExtendedKeyUsage(fields.purposes.map((name) => KEY_PURPOSES[name]));
  const names = new asn.SubjectAlternativeName(fields.sans.map(generalNameOf));
  return signCertificate(fields, issuer, [
    ...LEAF_EXTENSIONS,
    extension(asn.id_ce_extKeyUsage, purposes),
    ...(names.length === 0 ? [] : [extension(asn.id_ce_subjectAltName, names)]),
    keyIdentifierOf(fields.publicKey),
    ...issuer.extensions,
  ]);
}

/** Returns a PKCS #10 request (DER) for the key. Its subject is empty, because the CA ignores it. */
export function signRequest(key: KeyObject): Uint8Array {
  const info = new CertificationRequestInfo({ subjectPKInfo: publicKeyInfo(createPublicKey(key)) });
  return withSignature(info, key);
}

/**
 * Parses a PKCS #10 request (DER). `isSigned` is true only for a valid ECDSA signature by the request's own key.
 * @throws {Error} if the request or its key is malformed.
 */
export function readRequest(der: Uint8Array): {
  key: KeyObject;
  info: PublicKeyInfo;
  isSigned: boolean;
} {
  const request = AsnConvert.parse(der, CertificationRequest);
  const info = request.certificationRequestInfo.subjectPKInfo;
  const key = createPublicKey({
    key: Buffer.from(AsnConvert.serialize(info)),
    type: "spki",
    format: "der",
  });
  const hash = REQUEST_HASHES.get(request.signatureAlgorithm.algorithm);
  const signed = request.certificationRequestInfoRaw;
  const isSigned =
    hash !== undefined &&
    signed !== undefined &&
    key.asymmetricKeyType === "ec" &&
    verify(hash, new Uint8Array(signed), key, new Uint8Array(request.signature));
  return { key, info, isSigned };
}

function signCertificate(
  fields: CertificateFields,
  issuer: Pick<Issuer, "name" | "key">,
  extensions: asn.Extension[],
): Uint8Array {
  const tbsCertificate = new asn.TBSCertificate({
    version: asn.Version.v3,
    serialNumber: Uint8Array.from(fields.serialNumber).buffer,
    signature: signatureAlgorithm(issuer.key),
    issuer: issuer.name,
    validity: new asn.Validity({
      notBefore: new Date(fields.notBeforeMs),
      notAfter: new Date(fields.notAfterMs),
    }),
    subject: nameOf(fields.subject),
    subjectPublicKeyInfo: fields.publicKey,
    extensions: new asn.Extensions(extensions),
  });
  return withSignature(tbsCertificate, issuer.key);
}

function signatureAlgorithm({ asymmetricKeyType }: KeyObject): asn.AlgorithmIdentifier {
  return new asn.AlgorithmIdentifier(
    asymmetricKeyType === "rsa"
      ? { algorithm: SHA256_WITH_RSA, parameters: null }
      : { algorithm: ECDSA_WITH_SHA256 },
  );
}

/**
 * Returns the SEQUENCE of the value, the algorithm and the signature, which forms a certificate or a request. It is
 * assembled from encoded parts, because the library would encode the value a second time, which is most of the work.
 */
function withSignature(value: object, key: KeyObject): Uint8Array {
  const encode = (part: object) => new Uint8Array(AsnConvert.serialize(part));
  const signed = encode(value);
  const signature = new BitString(Uint8Array.from(sign("sha256", signed, key)).buffer);
  const content = Buffer.concat([signed, encode(signatureAlgorithm(key)), encode(signature)]);
  // An OCTET STRING differs from a SEQUENCE with the same content only in its tag.
  return encode(new OctetString(Uint8Array.from(content))).fill(SEQUENCE_TAG, 0, 1);
}

function extension(extnID: string, value: object, critical = false): asn.Extension {
  return new asn.Extension({
    extnID,
    critical,
    extnValue: new OctetString(AsnConvert.serialize(value)),
  });
}

/** Identifies a key by its SHA-1 (RFC 5280 §4.2.1.2, method 1). */
function keyIdentifierOf({ subjectPublicKey }: PublicKeyInfo): asn.Extension {
  const hash = createHash("sha1").update(new Uint8Array(subjectPublicKey)).digest();
  return extension(asn.id_ce_subjectKeyIdentifier, new asn.SubjectKeyIdentifier(hash));
}

function nameOf(subject: Subject): asn.Name {
  const attributes = Object.entries(subject).map(([key, text]) => {
    const value = new asn.AttributeValue(
      PRINTABLE.test(text) ? { printableString: text } : { utf8String: text },
    );
    return new asn.AttributeTypeAndValue({ type: ATTRIBUTE_TYPES[key as keyof Subject], value });
  });
  return new asn.Name(attributes.map((one) => new asn.RelativeDistinguishedName([one])));
}

/** Classifies a subject alternative name. Only URIs contain a slash. */
function generalNameOf(value: string): asn.GeneralName {
  if (value.includes("/")) return new asn.GeneralName({ uniformResourceIdentifier: value });
  if (isIP(value) === 0) return new asn.GeneralName({ dNSName: value });
  // A certificate has no place for an IPv6 zone.
  return new asn.GeneralName({ iPAddress: value.replace(/%.*/, "") });
}
