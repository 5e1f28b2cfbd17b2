/** Writes a tar archive at the pace of its reader. */
import { createTarPacker, type TarHeader } from "modern-tar";
import { chunkDone } from "../store/chunks.ts";

type Sequence<T> = AsyncIterable<T> | Iterable<T>;

export type TarEntry = { header: TarHeader; body: Sequence<Uint8Array> };

export function textEntry(name: string, text: string): TarEntry {
  const bytes = Buffer.from(text);
  return { header: { name, type: "file", size: bytes.length }, body: [bytes] };
}

/**
 * Returns the archive as a request body. If an entry fails, `onError` must abort the request: `fetch` would report its
 * own error instead of the entry's.
 */
export function packTar(
  entries: Sequence<TarEntry>,
  onError: (error: unknown) => void,
): ReadableStream<Uint8Array> {
  const { readable, controller } = createTarPacker();
  // A server that refuses the request cancels the archive. That error must not hide the server's response.
  async function* reported<T>(source: Sequence<T>): AsyncGenerator<T> {
    try {
      for await (const item of source) yield item;
    } catch (error) {
      onError(error);
      throw error;
    }
  }
  const write = async () => {
    for await (const { header, body } of reported(entries)) {
      const writer = controller.add(header).getWriter();
      for await (const chunk of reported(body)) {
        await writer.write(chunk);
        chunkDone(chunk.length);
      }
      await writer.close();
    }
    controller.finalize();
  };
  write().catch((error: unknown) => controller.error(error));
  return readable;
}
