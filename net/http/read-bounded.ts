/** Reads a response's text, or returns undefined as soon as it exceeds `bytesMax`. */
export async function readBounded({ body }: Response, bytesMax: number) {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of body ?? []) {
    size += chunk.length;
    if (size > bytesMax) return undefined;
    chunks.push(chunk);
  }
  return Buffer.concat(chunks).toString();
}
