import { expect, test } from "bun:test";
import { createFrameReader, frameHead } from "../../../../../agent/features/volumes/move/frames.ts";

function aReader() {
  const seen = { messages: [] as unknown[], data: "", endCount: 0 };
  const read = createFrameReader({
    onMessage: (message) => seen.messages.push(message),
    onData: (bytes) => void (seen.data += bytes.toString()),
    onEnd: () => void (seen.endCount += 1),
  });
  return { seen, read };
}

const frame = (type: Parameters<typeof frameHead>[0], text: string) =>
  Buffer.concat([frameHead(type, text.length), Buffer.from(text)]);

test.each([1, 2, 3, 7, 100])("frames are read from chunks of %d bytes", (size) => {
  const frames = [frame("message", '{"a":1}'), frame("data", "hello "), frame("data", "world")];
  const bytes = Buffer.concat([...frames, frame("end", "")]);
  const { seen, read } = aReader();
  for (let at = 0; at < bytes.length; at += size) {
    expect(read(bytes.subarray(at, at + size))).toBe(true);
  }
  expect(seen).toEqual({ messages: [{ a: 1 }], data: "hello world", endCount: 1 });
});

test("an unknown type, an oversized message and invalid JSON are rejected", () => {
  const streams = [Buffer.of(9, 0, 0, 0, 0), frameHead("message", 2 ** 21), frame("message", "{")];
  expect(streams.map((bytes) => aReader().read(bytes))).toEqual([false, false, false]);
});
