/** Raft notes bypass the MessagePack library, which released versions use for them. */
import { expect, test } from "bun:test";
import { unpack } from "msgpackr";
import { decodeMessage, encodeMessage, encodeNote } from "../../../net/rpc/codec.ts";

test.each([0, 1, 255, 256, 70_000])(
  "both encodings of %d bytes are read by both decoders",
  (size) => {
    const data = Uint8Array.from({ length: size }, (_, at) => at);
    const message = { kind: "note", note: "raft", body: { data } } as const;
    const direct = encodeNote("raft", { data });
    expect(unpack(direct)).toEqual(unpack(encodeMessage(message)));
    expect(decodeMessage(direct)).toEqual(message);
    expect(decodeMessage(encodeMessage(message))).toMatchObject({ note: "raft" });
  },
);

test("a note whose length is wrong is rejected", () => {
  const payload = encodeNote("raft", { data: Uint8Array.of(1, 2, 3) });
  for (let length = 0; length < payload.length; length++) {
    expect(decodeMessage(payload.subarray(0, length))).toBeUndefined();
  }
  expect(decodeMessage(Buffer.concat([payload, Uint8Array.of(0)]))).toBeUndefined();
});
