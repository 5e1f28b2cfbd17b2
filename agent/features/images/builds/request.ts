/** Reads the tar archive of a build request, and admits only entries that are safe for the engine to unpack. */
import { createTarDecoder, type ParsedTarEntry } from "modern-tar";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { parseBody } from "../../../specs/request/body.ts";
import {
  buildOptionsSchema,
  CONTEXT_ENTRIES_MAX,
  type NodeBuildOptions,
  OPTIONS_BYTES_MAX,
  OPTIONS_ENTRY,
  REQUEST_BYTES_MAX,
} from "./protocol.ts";
import type { TarEntry } from "./tar.ts";

export type BuildRequest = {
  options: NodeBuildOptions;
  /** The rest of the request. It throws ClusterError `invalid-argument` at an entry that is not allowed. */
  context: AsyncIterable<TarEntry>;
};

const PATH_LENGTH_MAX = 4_096;

/** @throws {ClusterError} with code `invalid-argument` if the archive does not start with valid options. */
export async function readBuildRequest(
  body: ReadableStream<Uint8Array> | null,
  signal: AbortSignal,
): Promise<BuildRequest> {
  const entries = readEntries(body ?? new Blob([]).stream(), signal);
  const { value: first } = await entries.next();
  if (first?.header.name !== OPTIONS_ENTRY)
    throw invalid(`expected a tar archive that starts with ${OPTIONS_ENTRY}`);
  if (first.header.size > OPTIONS_BYTES_MAX)
    throw invalid(`the Dockerfile and the options are larger than ${OPTIONS_BYTES_MAX} bytes`);
  const text = Buffer.concat(await Array.fromAsync(first.body)).toString();
  return { options: parseBody(text, buildOptionsSchema), context: entries };
}

async function* readEntries(
  body: ReadableStream<Uint8Array>,
  signal: AbortSignal,
): AsyncGenerator<TarEntry, undefined> {
  let bytes = 0;
  const limit = new TransformStream<Uint8Array, Uint8Array>({
    transform: (chunk, controller) => {
      bytes += chunk.length;
      if (bytes > REQUEST_BYTES_MAX) throw invalid(`it is larger than ${REQUEST_BYTES_MAX} bytes`);
      controller.enqueue(chunk);
    },
  });
  let count = 0;
  for await (const entry of asRequestErrors(
    body.pipeThrough(limit, { signal }).pipeThrough(createTarDecoder({ strict: true })),
  )) {
    if (count++ > CONTEXT_ENTRIES_MAX)
      throw invalid(`it has more than ${CONTEXT_ENTRIES_MAX} files`);
    yield checkEntry(entry);
  }
  return undefined;
}

/** Rebuilds the header from known fields. The engine would open a device node with its own privileges. */
function checkEntry({ header, body }: ParsedTarEntry): TarEntry {
  const { type = "file", linkname = "", mode = 0o644, mtime = new Date(0) } = header;
  const name = header.name.replace(/^\.\/(?=.)/, "").replace(/(?<=.)\/$/, "");
  const isMalformed = (path: string) => path.length > PATH_LENGTH_MAX || path.includes("\0");
  const isRoot = name === "." && type === "directory";
  if (
    isMalformed(name) ||
    isMalformed(linkname) ||
    (!isRoot && /(?:^|\/)\.{0,2}(?:\/|$)/.test(name))
  ) {
    throw invalid(`the path ${JSON.stringify(name.slice(0, 200))} is not allowed`);
  }
  if (type !== "file" && type !== "directory" && type !== "symlink") {
    throw invalid(
      `${JSON.stringify(name)} is a ${type}; only files, directories and symbolic links are allowed`,
    );
  }
  const size = type === "file" ? header.size : 0;
  if (size > REQUEST_BYTES_MAX) throw invalid(`it is larger than ${REQUEST_BYTES_MAX} bytes`);
  return {
    header: {
      name,
      type,
      size,
      mode: mode & 0o7777,
      mtime,
      ...(type === "symlink" ? { linkname } : {}),
    },
    body: asRequestErrors(body),
  };
}

async function* asRequestErrors<T>(stream: AsyncIterable<T>): AsyncGenerator<T> {
  try {
    yield* stream;
  } catch (error) {
    throw error instanceof ClusterError ? error : invalid(reasonOf(error));
  }
}

function invalid(problem: string): ClusterError {
  return new ClusterError("invalid-argument", `Invalid build request: ${problem}`);
}
