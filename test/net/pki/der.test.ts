import { describe, expect, test } from "bun:test";
import { AsnConvert, OctetString } from "@peculiar/asn1-schema";
import * as fc from "fast-check";
import { ClusterError } from "../../../core/errors.ts";
import { readDerChildren, readDerElement } from "../../../net/pki/der.ts";

describe("readDerElement()", () => {
  test("reads every length form", () => {
    for (const length of [0, 1, 127, 128, 255, 256, 65_535]) {
      const bytes = new Uint8Array(AsnConvert.serialize(new OctetString(length)));
      const { tag, start, end } = readDerElement(bytes, 0);
      expect({ tag, size: end - start, end }).toEqual({ tag: 4, size: length, end: bytes.length });
    }
  });

  test("returns an element within bounds or throws, for any input", async () => {
    await fc.assert(
      fc.property(fc.uint8Array({ maxLength: 40 }), (bytes) => {
        try {
          const element = readDerElement(bytes, 0);
          expect(element.end).toBeLessThanOrEqual(bytes.length);
          readDerChildren(bytes, element);
        } catch (error) {
          expect(error).toBeInstanceOf(ClusterError);
        }
      }),
    );
  });
});
