/**
 * Lets a client tell the end of a command's output from a broken connection, which each proxy and ssh pass on as an
 * ordinary end. On request, the container's node adds a last frame with its time. An older node announces none.
 * If it does announce one, the client frames its input and marks that end too (command-input.ts). The creation
 * of an exec instance can ask too, because its start would tell the client too late.
 */
export const END_MARK_QUERY = "shoal-end-mark=1";
export const END_MARK_NAME = "Shoal-End-Mark";
export const END_MARK_HEADER = `\r\n${END_MARK_NAME}: 1`;
/** The engine uses 0 to 3. */
export const END_MARK_STREAM = 4;

/** Adds the header to the first bytes of a response. */
export const announceEndMark = (bytes: Uint8Array) =>
  Buffer.from(
    Buffer.from(bytes).toString("latin1").replace("\r\n", `${END_MARK_HEADER}\r\n`),
    "latin1",
  );

export function frame(stream: number, payload: Uint8Array): Buffer {
  const head = Buffer.from([stream, 0, 0, 0, 0, 0, 0, 0]);
  head.writeUInt32BE(payload.length, 4);
  return Buffer.concat([head, payload]);
}

export const endMark = () => frame(END_MARK_STREAM, Buffer.from(new Date().toISOString()));
