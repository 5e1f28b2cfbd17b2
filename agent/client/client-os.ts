/** The differences between the client's operating systems. Hosts run Linux; clients also run macOS and Windows. */
import { isUtf8 } from "node:buffer";
import { lstatSync, readlinkSync } from "node:fs";
import { platform } from "node:os";
import { sep } from "node:path";

export const IS_LINUX = platform() === "linux";
export const IS_WINDOWS = platform() === "win32";

/** The advice for a command that reached no cluster. Only a Linux machine can have an agent of its own. */
export const SELECT_CLUSTER_HINT = `Select a cluster with -H ssh://USER@HOST, DOCKER_HOST or a Docker context ("shoal help install")`;

/** Converts a local relative path to the form that Compose files and the cluster use. */
export function withSlashes(path: string): string {
  return path.replaceAll(sep, "/");
}

/** Returns a file's permissions. Windows has no execute bit, so there every file is executable, as in Docker's CLI. */
export function permissionsOf({ mode }: { mode: number }): number {
  return IS_WINDOWS ? (mode & 0o755) | 0o111 : mode & 0o7777;
}

/** Explains why a listed path cannot be sent. Bytes that are not UTF-8 are read as U+FFFD, which names another file. */
export function encodingProblem(path: string): string | undefined {
  const stats = lstatSync(path, { throwIfNoEntry: false });
  const remedy = 'that is not UTF-8; rename it, for example with "convmv -f latin1 -t utf8"';
  if (!stats) return path.includes("\uFFFD") ? `has a name ${remedy}` : undefined;
  const isBad = stats.isSymbolicLink() && !isUtf8(readlinkSync(path, "buffer"));
  return isBad ? `is a link to a name ${remedy}` : undefined;
}
