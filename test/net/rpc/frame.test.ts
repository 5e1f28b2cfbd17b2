import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { createFrameDecoder, encodeFrameHead } from "../../../net/rpc/frame.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";

const frame = (payload: Uint8Array) => Buffer.concat([encodeFrameHead(payload.length), payload]);

describe("createFrameDecoder()", () => {
  test("returns the payloads however the stream is split", async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.uint8Array({ maxLength: 60 }), { maxLength: 8 }),
        fc.array(fc.integer({ min: 1, max: 20 }), { minLength: 1, maxLength: 20 }),
        (payloads, cuts) => {
          const stream = Buffer.concat(payloads.map(frame));
          const decoder = createFrameDecoder(60);
          const found: Uint8Array[] = [];
          let offset = 0;
          for (let round = 0; offset < stream.length; round++) {
            const size = cuts[round % cuts.length] ?? 1;
            found.push(...decoder.push(Buffer.from(stream.subarray(offset, offset + size))));
            offset += size;
          }
          expect(found.map((payload) => [...payload])).toEqual(payloads.map((p) => [...p]));
        },
      ),
    );
  });

  test("rejects an oversized frame as soon as its length is known", () => {
    const decoder = createFrameDecoder(10);
    expect(decoder.push(frame(new Uint8Array(10)))).toHaveLength(1);
    expect(() => decoder.push(Uint8Array.of(0, 0, 0, 11))).toThrow(
      "a message of 11 bytes: the limit is 10",
    );
  });

  test("takes a large frame in small pieces in linear time", () => {
    const decoder = createFrameDecoder(64 * 1024 * 1024);
    const whole = frame(new Uint8Array(16 * 1024 * 1024));
    const startedMs = performance.now();
    let count = 0;
    for (let at = 0; at < whole.length; at += 4_096) {
      count += decoder.push(whole.subarray(at, at + 4_096)).length;
    }
    expect(count).toBe(1);
    // Concatenating after every chunk would copy 32 GB.
    expect(performance.now() - startedMs).toBeLessThan(scaledForLoad(2_000));
  });
});
