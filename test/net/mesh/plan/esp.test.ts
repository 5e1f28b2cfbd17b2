import { describe, expect, test } from "bun:test";
import { withFreeEpoch } from "../../../../core/encryption/key-epochs.ts";
import { deriveEsp, encryptedMtu } from "../../../../net/mesh/plan/esp.ts";

const SECRET = { id: "k0", secret: Buffer.alloc(32, 7).toString("base64") };
const OTHER_SECRET = { id: "k1", secret: Buffer.alloc(32, 8).toString("base64") };
const parties = (sender: string, index: number, receiver: string, generation: string) => ({
  sender: { nodeId: sender, index },
  receiver: { nodeId: receiver },
  generation,
});

describe("deriveEsp()", () => {
  test("is deterministic and returns an AES-256 key with a salt", () => {
    const one = deriveEsp(SECRET, parties("a", 1, "b", "g"));
    expect(deriveEsp(SECRET, parties("a", 1, "b", "g"))).toEqual(one);
    expect(one.key).toMatch(/^0x[0-9a-f]{72}$/);
  });

  test("returns fixed values, so that different versions interoperate", () => {
    expect(deriveEsp(SECRET, parties("node-a", 1, "node-b", "g1"))).toMatchInlineSnapshot(`
      {
        "key": "0x6e5af139d4c0360cad8c5a2042582714641cbee60269e586e29508b3268695dbd6a54f3e",
        "spi": 1369912,
      }
    `);
  });

  test("returns a different key for each direction, pair, generation and cluster key", () => {
    const keys = new Set<string>();
    const names = ["a", "b", "c", 'a","b'];
    let count = 0;
    for (const secret of [SECRET, OTHER_SECRET]) {
      for (const [place, sender] of names.entries()) {
        for (const receiver of names) {
          for (const generation of ["g1", "g2", "b"]) {
            keys.add(deriveEsp(secret, parties(sender, place + 1, receiver, generation)).key);
            count += 1;
          }
        }
      }
    }
    expect(keys.size).toBe(count);
  });

  test("includes the sender's index in the SPI, which makes it unique per receiver", () => {
    for (const index of [1, 2, 4_095]) {
      const { spi } = deriveEsp(SECRET, parties("a", index, "b", "g"));
      expect(Math.floor(spi / 2 ** 20)).toBe(index);
      expect(spi).toBeLessThan(2 ** 32);
    }
  });

  test("gives nodes with an index above 4,095 distinct SPIs for all keys and generations in use", () => {
    const spis = new Set<number>();
    const senders = [4_096, 4_097, 65_535];
    for (const index of senders) {
      let ids: string[] = [];
      for (let at = 0; at < 3; at += 1) ids = [...ids, withFreeEpoch("xyz", ids)];
      for (const id of ids) {
        for (const generation of ids) {
          const { spi } = deriveEsp({ ...SECRET, id }, parties("a", index, "b", generation));
          // The SPI is above the reserved range and below the range of index 1.
          expect(spi).toBeGreaterThan(255);
          expect(spi).toBeLessThan(2 ** 20);
          spis.add(spi);
        }
      }
    }
    expect(spis.size).toBe(senders.length * 9);
  });
});

describe("encryptedMtu()", () => {
  test("is the largest packet that fits after encapsulation", () => {
    expect(encryptedMtu(1_500)).toBe(1_416);
    const outer = (inner: number) => 20 + 8 + 8 + Math.ceil((inner + 30 + 2) / 4) * 4 + 16;
    for (let underlay = 1_280; underlay < 1_300; underlay += 1) {
      const inner = encryptedMtu(underlay);
      expect(outer(inner)).toBeLessThanOrEqual(underlay);
      expect(outer(inner + 1)).toBeGreaterThan(underlay);
    }
  });
});
