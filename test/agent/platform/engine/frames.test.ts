import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { logLines } from "../../../../agent/client/console/server/log-lines.ts";
import {
  createDemultiplexer,
  createLogFrameReader,
  type Frame,
} from "../../../../agent/platform/engine/frames.ts";

const anyFrames = fc.array(
  fc.record({
    stream: fc.nat(3),
    payload: fc.uint8Array({ maxLength: 300, size: "max" }).map((bytes) => Buffer.from(bytes)),
  }),
);
const anySizes = fc.array(fc.oneof(fc.nat(9), fc.nat(1_000)), { maxLength: 100, size: "max" });

function header(stream: number, size: number): Buffer {
  const head = Buffer.from([stream, 0, 0, 0, 0, 0, 0, 0]);
  head.writeUInt32BE(size, 4);
  return head;
}

function encode(frames: Frame[]): Buffer {
  return Buffer.concat(
    frames.flatMap(({ stream, payload }) => [header(stream, payload.length), payload]),
  );
}

/** Cuts chunks of the given sizes. The rest is the last chunk. */
function cut(bytes: Buffer, sizes: number[]): Buffer[] {
  let at = 0;
  return [...sizes, bytes.length].map((size) => bytes.subarray(at, (at += size)));
}

test("the frames are the same wherever the chunks end", async () => {
  await fc.assert(
    fc.property(anyFrames, anySizes, (frames, sizes) => {
      expect(cut(encode(frames), sizes).flatMap(createLogFrameReader(300))).toEqual(frames);
    }),
  );
});

test("each stream's bytes are passed on in order wherever the chunks end", async () => {
  const bytesOf = (frames: Frame[], stream: number) =>
    Buffer.concat(frames.filter((it) => it.stream === stream).map((it) => it.payload));
  await fc.assert(
    fc.property(anyFrames, anySizes, fc.nat(3), (frames, sizes, stream) => {
      const parts = cut(encode(frames), sizes).flatMap(createDemultiplexer());
      expect(bytesOf(parts, stream)).toEqual(bytesOf(frames, stream));
    }),
  );
});

test("a frame of any size is passed on as it arrives, without a copy", () => {
  const demultiplex = createDemultiplexer();
  demultiplex(header(1, 2 ** 32 - 1));
  const chunk = new Uint8Array(65_536);
  const [part] = demultiplex(chunk);
  expect(part?.payload.buffer).toBe(chunk.buffer);
  expect(part?.missingBytes).toBe(2 ** 32 - 1 - chunk.length);
});

test("an invalid log frame is rejected at its header", () => {
  expect(createLogFrameReader(100)(header(1, 100))).toEqual([]);
  expect(() => createLogFrameReader(100)(header(1, 101))).toThrow("frame of 101 bytes");
  expect(() => createLogFrameReader(100)(header(4, 1))).toThrow("frame of 1 bytes");
});

test.each([true, false])(
  "the console's lines are the same wherever the chunks end (TTY: %p)",
  async (isTty) => {
    // The header of the long line's frame contains the byte of a line feed.
    const texts = ["ä€", "x".repeat(0x0a00), "last"];
    const lines = texts.map((text) => Buffer.from(`2026-01-01T00:00:00.0Z ${text}\n`));
    const bytes = isTty
      ? Buffer.concat(lines).subarray(0, -1)
      : encode(lines.map((payload) => ({ stream: 2, payload })));
    await fc.assert(
      fc.property(anySizes, async (sizes) => {
        const body = (async function* () {
          yield* cut(bytes, sizes);
        })();
        const found = (await Array.fromAsync(logLines(body))).flat();
        expect(found).toMatchObject(texts.map((text) => ({ text, isError: !isTty })));
      }),
    );
  },
);
