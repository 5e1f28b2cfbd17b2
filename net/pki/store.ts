/**
 * Stores a node's key and certificates under the data directory: `pki/ca.pem`, `pki/node.pem` and `pki/node.key` (mode
 * 0600). The key may be encrypted, as a manager's is (agent/platform/sealing/lock.ts).
 *
 * Each file is replaced atomically. To keep the key and certificate consistent across a crash, a new key is first
 * written to `node.key.next`, and renaming the certificate commits the pair. loadPki() completes an interrupted update.
 * The calls are synchronous because the files are small and rarely written.
 */
import { X509Certificate, createPrivateKey } from "node:crypto";
import { mkdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../core/frozen.ts";
import type { TlsIdentity } from "./identity.ts";
import { readText, syncDirectory, writeAtomically } from "./atomic-file.ts";

const PRIVATE_MODE = 0o600;
const PUBLIC_MODE = 0o644;

/** Encrypts and decrypts the contents of private files. */
export type FileSealer = {
  seal(context: string, text: string): string;
  /**
   * Decrypts the contents. Unencrypted text is returned unchanged.
   * @throws {ClusterError} if decryption fails.
   */
  open(context: string, stored: string): string;
};

/** Stores files without encryption. */
export const CLEAR_FILES: FileSealer = { seal: (_, text) => text, open: (_, stored) => stored };

/** Returns the paths of the PKI files in a data directory. */
export function pkiPaths(dataDir: string) {
  const dir = join(dataDir, "pki");
  return {
    dir,
    ca: join(dir, "ca.pem"),
    certificate: join(dir, "node.pem"),
    key: join(dir, "node.key"),
    keyNext: join(dir, "node.key.next"),
  };
}

/**
 * Loads the node's identity. Returns undefined if the node has no certificate.
 * @throws {ClusterError} with code `failed-precondition` if files are missing or the key does not match the
 * certificate.
 */
export function loadPki(dataDir: string, files = CLEAR_FILES): TlsIdentity | undefined {
  const paths = pkiPaths(dataDir);
  const certificatePem = readText(paths.certificate);
  if (certificatePem === undefined) return undefined;
  const caCertificatePem = readText(paths.ca);
  const candidates = [paths.key, paths.keyNext].map((path) => ({
    path,
    pem: readKey(path, files),
  }));
  const found = candidates.find(({ pem }) => pem !== undefined && isPair(certificatePem, pem));
  const keyPem = found?.pem;
  if (keyPem === undefined || caCertificatePem === undefined) {
    const lacking = caCertificatePem === undefined ? paths.ca : paths.key;
    throw new ClusterError(
      "failed-precondition",
      `Cannot load the node's certificate: ${lacking} is missing or does not belong to ${paths.certificate}; restore the file, or remove this node from the cluster and join it again`,
    );
  }
  if (found?.path === paths.keyNext) {
    renameSync(paths.keyNext, paths.key);
    syncDirectory(paths.dir);
  }
  return { certificatePem, keyPem, caCertificatePem };
}

/** Replaces the saved identity durably. Calls must not overlap. */
export function savePki(dataDir: string, identity: TlsIdentity, files = CLEAR_FILES): void {
  const paths = pkiPaths(dataDir);
  mkdirSync(paths.dir, { recursive: true, mode: 0o700 });
  writeAtomically(paths.ca, identity.caCertificatePem, PUBLIC_MODE);
  writeAtomically(
    paths.keyNext,
    files.seal(SEAL_CONTEXTS.nodeKeyFile, identity.keyPem),
    PRIVATE_MODE,
  );
  syncDirectory(paths.dir);
  writeAtomically(paths.certificate, identity.certificatePem, PUBLIC_MODE);
  syncDirectory(paths.dir);
  renameSync(paths.keyNext, paths.key);
  syncDirectory(paths.dir);
}

/**
 * Deletes the identity when the node leaves. The certificate goes first, so a crash never leaves a partial identity to
 * load.
 */
export function removePki(dataDir: string): void {
  const paths = pkiPaths(dataDir);
  rmSync(paths.certificate, { force: true });
  rmSync(paths.dir, { recursive: true, force: true });
}

function isPair(certificatePem: string, keyPem: string): boolean {
  try {
    return new X509Certificate(certificatePem).checkPrivateKey(createPrivateKey(keyPem));
  } catch (error) {
    // node:crypto could not parse the key or the certificate.
    if (error instanceof Error && "code" in error) return false;
    throw error;
  }
}

/**
 * Reads a private key file. Returns undefined instead of throwing if the file is missing or cannot be decrypted,
 * because the caller tries both node.key and node.key.next.
 */
function readKey(path: string, files: FileSealer): string | undefined {
  const stored = readText(path);
  if (stored === undefined) return undefined;
  try {
    return files.open(SEAL_CONTEXTS.nodeKeyFile, stored);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return undefined;
  }
}
