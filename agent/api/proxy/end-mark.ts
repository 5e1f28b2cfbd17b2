/**
 * Lets a client tell the end of a command's output from a broken connection, which each proxy and ssh pass on as an
 * ordinary end. On request, the container's node adds a last frame with its time. An older node announces none.
 */
export const END_MARK_QUERY = "shoal-end-mark=1";
export const END_MARK_HEADER = "\r\nShoal-End-Mark: 1";
/** The engine uses 0 to 3. */
export const END_MARK_STREAM = 4;

/** Adds the header to the first bytes of a response. */
export const announceEndMark = (bytes: Uint8Array) =>
  Buffer.from(
    Buffer.from(bytes).toString("latin1").replace("\r\n", `${END_MARK_HEADER}\r\n`),
    "latin1",
  );

export function endMark(): string {
  const time = new Date().toISOString();
  return String.fromCharCode(END_MARK_STREAM, 0, 0, 0, 0, 0, 0, time.length) + time;
}
