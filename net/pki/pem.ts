import { ClusterError } from "../../core/errors.ts";

const LINE_LENGTH = 64;

/**
 * Encodes DER as canonical PEM, as Go's encoding/pem writes it: 64 columns, LF line ends and a final newline. The CA
 * digest in a join token is computed over these bytes, so every certificate is converted to this form first.
 */
export function encodePem(label: string, der: Uint8Array): string {
  const lines: string[] = [`-----BEGIN ${label}-----`];
  const text = Buffer.from(der).toString("base64");
  for (let at = 0; at < text.length; at += LINE_LENGTH)
    lines.push(text.slice(at, at + LINE_LENGTH));
  lines.push(`-----END ${label}-----`, "");
  return lines.join("\n");
}

/**
 * Decodes the certificates in a PEM text to DER, in order.
 * @throws {ClusterError} with code `invalid-argument` if the text contains no certificate.
 */
export function decodeCertificates(pem: string): Uint8Array[] {
  const pattern = /-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----/g;
  const found = [...pem.matchAll(pattern)].map((match) => Buffer.from(match[1] ?? "", "base64"));
  if (found.length === 0) {
    throw new ClusterError(
      "invalid-argument",
      'The PEM data contains no certificate: expected a "BEGIN CERTIFICATE" block',
    );
  }
  return found;
}
