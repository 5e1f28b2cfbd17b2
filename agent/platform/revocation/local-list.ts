/** This host's copy of the revocation list. It is kept on disk, so that it applies before a manager is reachable. */
import { join } from "node:path";
import { z } from "zod";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { reasonOf } from "../../../core/errors.ts";
import {
  type CertificateIdentity,
  type Revocation,
  revokes,
} from "../../../core/objects/revocation.ts";
import { readText, syncDirectory, writeAtomically } from "../../../net/pki/atomic-file.ts";
import type { Logger } from "../host/logger.ts";

const fileSchema = z.array(
  z.object({
    user: z.string().exactOptional(),
    serial: z.string().exactOptional(),
    atMs: z.number(),
  }),
);

export type LocalRevocations = {
  /** Returns why a client with this certificate is rejected, or undefined if the certificate is not revoked. */
  rejectionOf(certificate: CertificateIdentity): string | undefined;
  /** Calls `handler` after each change of the list. Returns a function that unsubscribes. */
  onChange(handler: () => void): () => void;
  take(message: Pick<AssignmentsMessage, "put">): void;
  /** Returns the digest of the list in force, and the error if the list cannot be saved. */
  report(): { digest: string; saveError?: string };
};

/** Identifies a list by the fields that decide which certificates it revokes. */
export function digestOf(entries: readonly Revocation[]): string {
  const fields = entries.map(({ user, serial, atMs }) => [user, serial, atMs]);
  return Bun.SHA256.hash(JSON.stringify(fields), "hex");
}

export function openLocalRevocations(
  dataDir: string,
  log: Pick<Logger, "error">,
): LocalRevocations {
  const path = join(dataDir, "revoked.json");
  const handlers = new Set<() => void>();
  /** Undefined while the file is unreadable. All clients are rejected then, because any of them may be revoked. */
  let entries: Revocation[] | undefined;
  let saveError: string | undefined;
  try {
    entries = fileSchema.parse(JSON.parse(readText(path) ?? "[]"));
  } catch (error) {
    log.error(
      { err: reasonOf(error) },
      `Failed to read ${path}; TLS clients are rejected until the leader sends the list of revoked certificates. If this host is not in a cluster, delete the file and restart the agent`,
    );
  }

  const save = () => {
    try {
      writeAtomically(path, JSON.stringify(entries), 0o600);
      syncDirectory(dataDir);
      saveError = undefined;
    } catch (error) {
      saveError = `failed to write ${path}: ${reasonOf(error)}`;
      log.error(`The list of revoked certificates is in force only until a restart: ${saveError}`);
    }
  };

  return {
    rejectionOf: (certificate) => {
      if (!entries) return `the list of revoked certificates (${path}) is unreadable`;
      if (!entries.some((entry) => revokes(entry, certificate))) return undefined;
      return `its certificate is revoked (user "${certificate.user}", serial ${certificate.serial})`;
    },
    onChange: (handler) => {
      handlers.add(handler);
      return () => void handlers.delete(handler);
    },
    take: ({ put }) => {
      for (const { kind, body } of put) {
        if (kind !== "settings") continue;
        const next = body.revocations ?? [];
        const isChanged = !entries || digestOf(next) !== digestOf(entries);
        entries = next;
        if (isChanged) for (const handler of handlers) handler();
        if (isChanged || saveError !== undefined) save();
      }
    },
    report: () => {
      if (saveError !== undefined) save();
      const digest = entries ? digestOf(entries) : "";
      return saveError === undefined ? { digest } : { digest, saveError };
    },
  };
}
