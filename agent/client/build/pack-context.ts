/** Lists a build context and streams it as the request of a build on a node. */
import { createReadStream, lstatSync, readdirSync, readlinkSync } from "node:fs";
import { join } from "node:path";
import type { TarHeader } from "modern-tar";
import { ClusterError, isSystemError } from "../../../core/errors.ts";
import {
  CONTEXT_ENTRIES_MAX,
  type NodeBuildRequest,
  OPTIONS_ENTRY,
  REQUEST_BYTES_MAX,
} from "../../features/images/builds/protocol.ts";
import { type TarEntry, textEntry } from "../../features/images/builds/tar.ts";
import { encodingProblem, permissionsOf, withSlashes } from "../client-os.ts";
import type { IgnoreRules } from "./dockerignore.ts";

/** A tar header and the padding of a file. */
const ENTRY_OVERHEAD_BYTES = 1_024;

/**
 * Lists the files, directories and symbolic links that the rules include. Links are not followed.
 * @throws {ClusterError} with code `invalid-argument` if the context is unreadable or too large.
 */
export function listContext(root: string, rules: IgnoreRules): TarHeader[] {
  const entries: TarHeader[] = [];
  let bytes = 0;
  const refuse = (problem: string) =>
    new ClusterError(
      "invalid-argument",
      `the build context ${root} ${problem}. Exclude files with .dockerignore, or build on a machine with Docker`,
    );
  const visit = (dir: string) => {
    for (const child of readdirSync(join(root, dir), { withFileTypes: true })) {
      const name = dir === "" ? child.name : `${dir}/${child.name}`;
      if (rules.ignores(name)) {
        if (child.isDirectory() && rules.mayIncludeBelow(name)) visit(name);
        continue;
      }
      const problem = encodingProblem(join(root, name));
      if (problem) throw refuse(`contains ${name}, which ${problem}`);
      const stats = lstatSync(join(root, name));
      const common = { name, size: 0, mode: permissionsOf(stats), mtime: stats.mtime };
      if (stats.isFile()) entries.push({ ...common, type: "file", size: stats.size });
      else if (stats.isDirectory()) entries.push({ ...common, type: "directory" });
      else if (stats.isSymbolicLink())
        entries.push({
          ...common,
          type: "symlink",
          linkname: withSlashes(readlinkSync(join(root, name))),
        });
      // Docker also leaves sockets out.
      else if (!stats.isSocket()) throw refuse(`contains the special file ${name}`);
      bytes += ENTRY_OVERHEAD_BYTES + (stats.isFile() ? stats.size : 0);
      if (bytes > REQUEST_BYTES_MAX) throw refuse(`is larger than ${REQUEST_BYTES_MAX / 1e9} GB`);
      if (entries.length > CONTEXT_ENTRIES_MAX)
        throw refuse(`has more than ${CONTEXT_ENTRIES_MAX} files`);
      if (stats.isDirectory()) visit(name);
    }
  };
  try {
    visit("");
  } catch (error) {
    throw isSystemError(error) ? refuse(`cannot be read: ${error.message}`) : error;
  }
  return entries;
}

/** Yields the entries of the request's archive. `onRead` gets the size of each chunk of a file. */
export function* requestEntries(
  options: NodeBuildRequest,
  context: { root: string; entries: readonly TarHeader[] },
  onRead: (bytes: number) => void,
): Generator<TarEntry> {
  async function* read({ name, size }: TarHeader): AsyncGenerator<Uint8Array> {
    const path = join(context.root, name);
    let left = size;
    for await (const chunk of createReadStream(path, { end: size - 1 }) as AsyncIterable<Buffer>) {
      left -= chunk.length;
      onRead(chunk.length);
      yield chunk;
    }
    if (left > 0)
      throw new ClusterError(
        "failed-precondition",
        `${path} changed while it was being sent; try again`,
      );
  }
  yield textEntry(OPTIONS_ENTRY, JSON.stringify(options));
  for (const header of context.entries) yield { header, body: header.size > 0 ? read(header) : [] };
}
