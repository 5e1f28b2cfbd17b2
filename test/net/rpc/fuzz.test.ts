import { expect } from "bun:test";
import { invalid } from "../../../core/errors.ts";
import {
  decodeMessage,
  encodeMessage,
  encodeNote,
  isConnectionControl,
  nameOfNote,
  PROTOCOL,
  type RpcMessage,
} from "../../../net/rpc/codec.ts";
import { createFrameDecoder, encodeFrameHead } from "../../../net/rpc/frame.ts";
import { bytesOf, chunkBytesOf, fuzz, textOf } from "../../fixtures/fuzz.ts";

const BYTES_MAX = 4 * 1024 * 1024;

function framesIn(bytes: Buffer, chunkBytes: number): string[] | "too large" {
  const decoder = createFrameDecoder(BYTES_MAX);
  const frames: string[] = [];
  try {
    for (let at = 0; at < bytes.length; at += chunkBytes)
      for (const frame of decoder.push(bytes.subarray(at, at + chunkBytes)))
        frames.push(textOf(frame));
    return frames;
  } catch (error) {
    if (error instanceof RangeError && error.message.includes("the limit is")) return "too large";
    throw error;
  }
}

/** Visits a message as a schema or a thread's port would. It must not be larger than its encoding, nor have a cycle. */
function checkSize(message: unknown, countMax: number): void {
  const pending = [message];
  for (let count = 0; pending.length > 0; count++) {
    if (count > countMax) throw new Error(`The message has more than ${countMax} values`);
    const value = pending.pop();
    if (typeof value !== "object" || value === null || ArrayBuffer.isView(value)) continue;
    for (const child of Object.values(value)) pending.push(child);
  }
}

const data = Uint8Array.of(1, 2, 3);
const MESSAGES: RpcMessage[] = [
  { kind: "hello", protocol: PROTOCOL, level: 3, atMs: 1_700_000_000_000 },
  { kind: "request", id: 1, method: "join", params: { a: [1, "b", null] } },
  { kind: "request", id: 300, method: "propose", params: { data, a: [{ b: 1.5 }, ["c"]] } },
  { kind: "answer", id: 70_000, result: { data, a: [-1, -200, -70_000, 2 ** 40, "b".repeat(40)] } },
  { kind: "error", id: 1, error: { code: "busy", message: "a", details: { b: 1 } } },
  { kind: "note", note: "shared", body: {} },
  { kind: "bye", error: { code: "internal", message: "a" } },
  { kind: "part", isLast: true, bytes: data },
];
/** MessagePack's markers, and the extensions of msgpackr, such as its references (i and p). */
const MARKERS =
  "90 91 92 81a161 c0 c1 c4ff c6ffffffff cfffffffffffffffff dbffffffff dcffff ddffffffff dfffffffff";
const EXTENSIONS =
  "d66900000001 d67000000001 d47240 d47300 d46500 d47800 d66200000004 c70142 c70574";

fuzz("RPC frames", {
  run: (input) => {
    const bytes = bytesOf(input);
    const stream = Buffer.concat([encodeFrameHead(bytes.length), bytes, bytes]);
    expect(framesIn(stream, 6 + chunkBytesOf(input))).toEqual(framesIn(stream, stream.length));
    isConnectionControl(bytes);
    nameOfNote(bytes);
    const message = decodeMessage(bytes);
    if (!message) throw invalid("malformed");
    checkSize(message, bytes.length + 10);
  },
  samples: [...MESSAGES.map(encodeMessage), encodeNote("raft", { data })].map(textOf),
  words: [
    ...`${MARKERS} ${EXTENSIONS}`.split(" ").map((hex) => textOf(Uint8Array.fromHex(hex))),
    "[",
  ],
  cases: 1_000,
  extremes: {
    "a body that contains itself": [
      () => textOf(Uint8Array.fromHex("930201d6690000000191d67000000001")),
      /malformed/,
    ],
    "a body of 5,000 nested lists": [() => `\x93\x02\x01${"\x91".repeat(5_000)}\0`, /malformed/],
    "a body of a million empty lists": [
      () => textOf(Uint8Array.fromHex("930201dd000f4240")) + "\x90".repeat(1_000_000),
      /malformed/,
    ],
    "a body with an ID for each node of the largest cluster": [
      () => textOf(encodeNote("a", { data, ids: Array.from({ length: 65_534 }, (_, i) => i) })),
    ],
  },
});
