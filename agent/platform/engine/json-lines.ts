/** Reads responses that have one JSON object per line, such as the progress of a pull or a build. */
import { ClusterError } from "../../../core/errors.ts";
import { engineRejected } from "./errors.ts";

/** Yields the values of the lines that each chunk completes. The caller states the type, which is not validated. */
export async function* jsonBatches<Line>(
  body: AsyncIterable<Uint8Array> | null,
): AsyncGenerator<Line[]> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of body ?? []) {
    const lines = decoder.decode(chunk, { stream: true }).split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    yield lines.filter((line) => line.trim() !== "").map((line) => JSON.parse(line) as Line);
  }
}

export async function* jsonLines<Line>(
  body: AsyncIterable<Uint8Array> | null,
): AsyncGenerator<Line> {
  for await (const lines of jsonBatches<Line>(body)) yield* lines;
}

export type ProgressLine = {
  stream?: string;
  /** A string is one of BuildKit's progress messages. */
  aux?: { ID?: string } | string;
  /** Engines before version 29 set `error`, and `errorDetail` is its replacement. */
  error?: string;
  errorDetail?: { message?: string };
};

export const failureIn = (line: ProgressLine) => line.errorDetail?.message ?? line.error;

/**
 * Yields the lines of the engine's response.
 * @throws {ClusterError} with code `docker` and the engine's message if the operation fails.
 */
export async function* progressLines(response: Response): AsyncGenerator<ProgressLine> {
  if (!response.ok) {
    const text = (await response.text()).trim();
    const message = text.startsWith("{")
      ? (JSON.parse(text) as { message?: string }).message
      : undefined;
    throw engineRejected(response.status, message ?? text);
  }
  for await (const line of jsonLines<ProgressLine>(response.body)) {
    const failure = failureIn(line);
    if (failure !== undefined) throw new ClusterError("docker", failure);
    yield line;
  }
}
