import { describe, expect, test } from "bun:test";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import {
  bodiesOf,
  decodeSnapshot,
  encodeSnapshot,
  snapshotFault,
} from "../../../core/store/sqlite-snapshot.ts";
import { applyOrThrow, create, nodeDraft, secretDraft } from "./objects.ts";

describe("encodeSnapshot()", () => {
  test("preserves the index and objects, including line breaks", () => {
    const rows = createMemoryRows();
    const labels = { "line\nbreak": "tab\tand \u2028 and ü" };
    const secret = secretDraft("x");
    applyOrThrow(
      rows,
      create("node", nodeDraft("n1", 1)),
      create("secret", { ...secret, spec: { ...secret.spec, Labels: labels } }),
    );
    const data = encodeSnapshot(42, bodiesOf(rows));
    expect(decodeSnapshot(data)).toEqual({
      index: 42,
      rows: [
        { table: "node", object: rows.node("n1")! },
        { table: "secret", object: rows.secret("x")! },
      ],
    });
  });

  test("produces equal bytes for equal states, regardless of creation order", () => {
    const drafts = [create("node", nodeDraft("n1", 1)), create("node", nodeDraft("n2", 2))];
    const [one, other] = [drafts, drafts.toReversed()].map((actions) => {
      const rows = createMemoryRows();
      applyOrThrow(rows, ...actions);
      return encodeSnapshot(1, bodiesOf(rows));
    });
    expect(one).toEqual(other);
  });

  test("produces a readable snapshot of an empty state", () => {
    expect(decodeSnapshot(encodeSnapshot(0, []))).toEqual({ index: 0, rows: [] });
  });

  test("has a header, without which bytes are refused", () => {
    expect(() => decodeSnapshot(new Uint8Array())).toThrow("header is not recognized");
    expect(snapshotFault(new Uint8Array(100))).toContain("header is not recognized");
    expect(snapshotFault(encodeSnapshot(0, []))).toBeUndefined();
    expect(() => decodeSnapshot(new Uint8Array(100))).toThrow("header is not recognized");
  });
});
