/**
 * `shoal backup`: fetches a backup from a manager, verifies it and writes it atomically with mode 0600. The backup is
 * encrypted in this process, with the given passphrase or, if autolock is on, with the unlock key.
 */
import {
  closeSync,
  fsyncSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  writeSync,
} from "node:fs";
import { basename, dirname, join } from "node:path";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { decodeSnapshot } from "../../../../core/store/sqlite-snapshot.ts";
import type { ApiClient } from "../../api-client.ts";
import { IS_WINDOWS } from "../../client-os.ts";
import {
  type Backup,
  checkPassphrase,
  decodeBackup,
  encodeBackup,
  unlockKeyIn,
} from "../../../node/state-archive/archive.ts";

export type BackupFlags = { output?: string; passphraseFile?: string };

/**
 * Downloads a backup of the cluster, and writes it to a file or to standard output.
 * @throws {ClusterError} if the agent rejects the request or the file cannot be written.
 */
export async function runBackup(api: ApiClient, flags: BackupFlags): Promise<void> {
  const passphrase = readPassphrase(flags.passphraseFile);
  if (passphrase !== undefined) checkPassphrase(passphrase);
  const isToStdout = flags.output === "-";
  if (isToStdout && process.stdout.isTTY) {
    throw new ClusterError(
      "invalid-argument",
      "Cannot write a backup to a terminal: pass --output FILE or redirect the output",
    );
  }
  const response = await api.request("/shoal/v1/backup");
  const plain = new Uint8Array(await response.arrayBuffer());
  const backup = decodeBackup(plain);
  const unlockKey = unlockKeyIn(backup);
  const secret = passphrase ?? unlockKey;
  const bytes = secret === undefined ? plain : encodeBackup(backup, secret);
  const path = flags.output ?? defaultName(backup);
  if (isToStdout) await Bun.write(Bun.stdout, bytes);
  else writeBackupAtomically(path, bytes);
  printToStderr(`${isToStdout ? "Backup" : path}: ${summary(backup)}, ${bytes.length} bytes.`);
  printToStderr(
    "The backup contains the cluster's CA key, join tokens and all secrets. Anyone who can read it can impersonate any node.",
  );
  if (secret === undefined) {
    const access = IS_WINDOWS ? "has the permissions of its folder" : "only its owner can read it";
    printToStderr(
      `The backup is not encrypted and ${access}. Use --passphrase-file to encrypt it.`,
    );
  }
  if (passphrase === undefined && secret !== undefined) {
    printToStderr(
      'Autolock is on, so the backup is encrypted with the unlock key ("docker swarm unlock-key -q"). Store the key separately.',
    );
  }
  if (backup.header.isStale) {
    printToStderr("WARNING: the cluster had no leader, so the backup may lack the latest changes.");
  }
}

/**
 * Returns the file's first line.
 * @throws {ClusterError} with code `invalid-argument` if that line is empty or the file is unreadable.
 */
export function readPassphrase(path: string | undefined): string | undefined {
  if (path === undefined) return undefined;
  let text: string;
  try {
    text = readFileSync(path, "utf8");
  } catch (cause) {
    throw fileError("read the passphrase from", path, cause);
  }
  const [line = ""] = text.split(/\r?\n/, 1);
  if (line === "") {
    throw new ClusterError(
      "invalid-argument",
      `Cannot use ${path} as the passphrase file: its first line is empty. Put the passphrase on the first line`,
    );
  }
  return line;
}

function summary(backup: Backup): string {
  const { rows } = decodeSnapshot(backup.snapshot);
  const count = (table: string) => rows.filter((row) => row.table === table).length;
  return `cluster ${backup.header.clusterId} at index ${backup.header.index} with ${count("service")} services, ${count("network")} networks, ${count("secret")} secrets, ${count("node")} nodes`;
}

function defaultName({ header }: Backup): string {
  const time = header.createdAt.replaceAll(/[-:]|\.\d+/g, "");
  return `shoal-${header.clusterId}-${time}.backup`;
}

function writeBackupAtomically(path: string, bytes: Uint8Array): void {
  const temporary = join(dirname(path), `.${basename(path)}.${process.pid}.tmp`);
  try {
    const file = openSync(temporary, "wx", 0o600);
    try {
      for (let at = 0; at < bytes.length;) at += writeSync(file, bytes, at);
      fsyncSync(file);
    } finally {
      closeSync(file);
    }
    renameSync(temporary, path);
  } catch (cause) {
    rmSync(temporary, { force: true });
    throw fileError("write", path, cause);
  }
}

function fileError(operation: string, path: string, cause: unknown): ClusterError {
  const reason = reasonOf(cause);
  return new ClusterError("invalid-argument", `Cannot ${operation} ${path}: ${reason}`, { cause });
}

/** Writes to standard error, because standard output may carry the backup. */
function printToStderr(line: string): void {
  process.stderr.write(`${line}\n`);
}
