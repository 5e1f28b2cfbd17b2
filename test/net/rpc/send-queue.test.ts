import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { decodeMessage, encodeMessage, type RpcMessage } from "../../../net/rpc/codec.ts";
import { createFrameDecoder, FRAME_BYTES_MAX } from "../../../net/rpc/frame.ts";
import { createSendQueue } from "../../../net/rpc/send-queue.ts";

const note = (name: string, size: number) =>
  encodeMessage({ kind: "note", note: name, body: { bytes: new Uint8Array(size).fill(7) } });

/** Decodes the queue's output, reassembles split messages and counts their parts. */
function receiver() {
  const frames = createFrameDecoder(FRAME_BYTES_MAX);
  const messages: RpcMessage[] = [];
  let parts: Uint8Array[] = [];
  let partCount = 0;
  const take = (payload: Uint8Array) => {
    const message = decodeMessage(payload);
    if (!message || message.kind === "oversized") throw new Error("No message");
    if (message.kind !== "part") {
      messages.push(message);
      return;
    }
    partCount += 1;
    parts.push(message.bytes);
    if (!message.isLast) return;
    take(Buffer.concat(parts));
    parts = [];
  };
  return {
    push: (bytes: Uint8Array) => frames.push(Uint8Array.from(bytes)).forEach(take),
    names: () => messages.map((message) => (message.kind === "note" ? message.note : message.kind)),
    partCount: () => partCount,
  };
}

describe("createSendQueue()", () => {
  test("delivers every message whole and in order per lane, and ends empty", async () => {
    const steps = fc.array(
      fc.record({
        isBulk: fc.boolean(),
        size: fc.oneof(fc.nat(2_000), fc.nat(400_000)),
        writes: fc.nat(3),
      }),
      { minLength: 1, maxLength: 12 },
    );
    await fc.assert(
      fc.property(steps, fc.boolean(), (list, takesParts) => {
        const outgoing = createSendQueue(() => takesParts);
        const end = receiver();
        for (const [at, { isBulk, size, writes }] of list.entries()) {
          outgoing.add(note(`${isBulk ? "bulk" : "urgent"}${at}`, size), isBulk);
          for (let write = 0; write < writes; write++)
            end.push(outgoing.next() ?? new Uint8Array());
        }
        for (let bytes = outgoing.next(); bytes; bytes = outgoing.next()) end.push(bytes);
        expect(outgoing.byteCount).toBe(0);
        for (const line of ["bulk", "urgent"]) {
          const sent = list.flatMap(({ isBulk }, at) =>
            isBulk === (line === "bulk") ? [`${line}${at}`] : [],
          );
          expect(end.names().filter((name) => name.startsWith(line))).toEqual(sent);
        }
        if (!takesParts) expect(end.partCount()).toBe(0);
      }),
      { numRuns: 200 },
    );
  });

  test("sends urgent messages between the parts of a large message", () => {
    const outgoing = createSendQueue(() => true);
    const end = receiver();
    outgoing.add(note("set", 1_000_000), true);
    end.push(outgoing.next() ?? new Uint8Array());
    outgoing.add(encodeMessage({ kind: "ping" }), false);
    end.push(outgoing.next() ?? new Uint8Array());
    expect(end.names()).toEqual(["ping"]);
    for (let bytes = outgoing.next(); bytes; bytes = outgoing.next()) end.push(bytes);
    expect(end.names()).toEqual(["ping", "set"]);
  });
});
