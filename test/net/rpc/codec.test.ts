import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { Packr } from "msgpackr";
import { PROTOCOL, type RpcMessage, decodeMessage, encodeMessage } from "../../../net/rpc/codec.ts";

const id = fc.integer({ min: 0, max: 2 ** 40 });
const body = fc.oneof(
  fc.record({ data: fc.uint8Array({ maxLength: 50 }) }),
  // Messages never contain values that JSON cannot represent (-0, undefined).
  fc.jsonValue().map((value) => JSON.parse(JSON.stringify(value)) as unknown),
);
const error = fc.record({
  code: fc.constantFrom("not-leader" as const, "deadline" as const, "internal" as const),
  message: fc.string(),
  details: fc.dictionary(
    fc.string().filter((key) => key !== "__proto__"),
    fc.integer(),
  ),
});
const message: fc.Arbitrary<RpcMessage> = fc.oneof(
  fc.record({
    kind: fc.constant("hello" as const),
    protocol: fc.record({ oldest: id, newest: id }),
    level: id,
  }),
  fc.record({ kind: fc.constant("request" as const), id, method: fc.string(), params: body }),
  fc.record({ kind: fc.constant("answer" as const), id, result: body }),
  fc.record({ kind: fc.constant("error" as const), id, error }),
  fc.record({ kind: fc.constant("note" as const), note: fc.string(), body }),
  fc.record({ kind: fc.constant("ping" as const) }),
  fc.record({ kind: fc.constant("bye" as const), error }),
  fc.record({ kind: fc.constant("part" as const), isLast: fc.boolean(), bytes: fc.uint8Array() }),
);

/** Serializes a value so that a Buffer equals a Uint8Array with the same bytes. */
const plain = (value: unknown) =>
  JSON.stringify(value, (_key, item: unknown) =>
    item instanceof Uint8Array ||
    (typeof item === "object" &&
      item !== null &&
      "data" in item &&
      Array.isArray(item.data) &&
      "type" in item)
      ? Buffer.from(item instanceof Uint8Array ? item : (item as { data: number[] }).data).toString(
          "hex",
        )
      : item,
  );

describe("decodeMessage()", () => {
  test("reverses encodeMessage()", async () => {
    await fc.assert(
      fc.property(message, (sent) => {
        expect(plain(decodeMessage(encodeMessage(sent)))).toBe(plain(sent));
      }),
    );
  });

  test("is compatible with 0.1.0, whose hello has only a version", () => {
    const theirs = new Packr({ useRecords: false }).pack([0, 1]);
    expect(decodeMessage(theirs)).toEqual({
      kind: "hello",
      protocol: { oldest: 1, newest: 1 },
      level: 1,
    });
    // 0.1.0 reads only the first two elements.
    const ours = encodeMessage({ kind: "hello", protocol: PROTOCOL, level: 2 });
    expect(new Packr({ useRecords: false }).unpack(ours).slice(0, 2)).toEqual([0, 1]);
  });

  test("keeps bytes as bytes", () => {
    const data = Uint8Array.of(0, 255, 128);
    const read = decodeMessage(encodeMessage({ kind: "note", note: "raft", body: { data } }));
    if (read?.kind !== "note") throw new Error("not a note");
    const { data: got } = read.body as { data: Uint8Array };
    expect(got).toBeInstanceOf(Uint8Array);
    expect([...got]).toEqual([...data]);
    // A view would cause the whole read buffer to be cloned when it is posted to another thread.
    expect(got.buffer.byteLength).toBe(3);
  });

  test("never throws on arbitrary bytes", async () => {
    await fc.assert(
      fc.property(fc.uint8Array({ maxLength: 200 }), (bytes) => {
        decodeMessage(bytes);
      }),
      { numRuns: 2_000 },
    );
  });

  test("never throws on corrupted messages", async () => {
    await fc.assert(
      fc.property(message, fc.nat(), fc.integer({ min: 0, max: 255 }), (sent, at, byte) => {
        const bytes = Uint8Array.from(encodeMessage(sent));
        bytes[at % bytes.length] = byte;
        decodeMessage(bytes);
        decodeMessage(bytes.subarray(0, at % bytes.length));
      }),
      { numRuns: 2_000 },
    );
  });

  test("survives false lengths, deep nesting and unknown extensions", () => {
    const hostile = [
      "ddffffffff",
      "dfffffffff",
      "c6ffffffff",
      "dbffffffff",
      "dd7fffffff01",
      "91".repeat(500_000),
      "d4724091a161",
      "d4690000000001",
      "9400cf00ffffffffffffff",
      "9301cfffffffffffffffffa161c0",
    ];
    for (const hex of hostile) expect(decodeMessage(Buffer.from(hex, "hex"))?.kind).toBeUndefined();
  });

  test("maps an unknown error code to internal", () => {
    const sent = { code: "from-the-future", message: "m" } as unknown as {
      code: "internal";
      message: string;
    };
    const read = decodeMessage(encodeMessage({ kind: "bye", error: sent }));
    expect(read).toEqual({ kind: "bye", error: { code: "internal", message: "m" } });
  });
});

test("a large message does not leave a large buffer behind, and stays intact", () => {
  const body = { data: new Uint8Array(3_000_000).fill(7) };
  const large = encodeMessage({ kind: "note", note: "raft", body });
  expect(encodeMessage({ kind: "ping" }).buffer.byteLength).toBeLessThan(100_000);
  expect(decodeMessage(large)).toEqual({ kind: "note", note: "raft", body });
});
