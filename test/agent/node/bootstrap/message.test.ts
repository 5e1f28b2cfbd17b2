import { describe, expect, test } from "bun:test";
import {
  deriveBootstrapKey,
  openResponse,
  openRequest,
  sealResponse,
  sealRequest,
} from "../../../../agent/node/bootstrap/message.ts";
import { parsePeers } from "../../../../agent/node/bootstrap/bootstrap.ts";

const key = deriveBootstrapKey("a".repeat(32));
const other = deriveBootstrapKey("b".repeat(32));
const ask = { number: "n1", bootId: "b1", peersDigest: "d" };
const answer = { ...ask, state: "member", tokens: { manager: "M", worker: "W" } } as const;

describe("bootstrap messages", () => {
  test("are decrypted with the same secret, ignoring whitespace around it", () => {
    expect(openRequest(deriveBootstrapKey(` ${"a".repeat(32)}\n`), sealRequest(key, ask))).toEqual(
      ask,
    );
    expect(openResponse(key, sealResponse(key, answer), ask)).toEqual(answer);
  });

  test("are rejected with another secret, or if modified, truncated or replayed", () => {
    const sealed = sealRequest(key, ask);
    const changed = Uint8Array.from(sealed, (byte, place) => (place === 20 ? byte ^ 1 : byte));
    const refused = "the two hosts have different bootstrap secrets";
    for (const bad of [changed, sealed.subarray(0, 20), new Uint8Array(0), new Uint8Array(9_000)]) {
      expect(() => openRequest(key, bad)).toThrow(refused);
    }
    expect(() => openRequest(other, sealed)).toThrow(refused);
    // Neither a request nor the response to an earlier request is accepted as the response.
    expect(() => openResponse(key, sealed, ask)).toThrow(refused);
    expect(() => openResponse(key, sealResponse(key, answer), { ...ask, number: "n2" })).toThrow(
      refused,
    );
  });

  test("contain no plaintext tokens", () => {
    const long = "SWMTKN-1-manager";
    const tokens = { manager: long, worker: "W" };
    expect(Buffer.from(sealResponse(key, { ...answer, tokens })).includes(long)).toBe(false);
  });

  test("a secret that is too short or too long is rejected", () => {
    expect(() => deriveBootstrapKey("short")).toThrow("it has 5 characters");
    expect(() => deriveBootstrapKey("x".repeat(2_000))).toThrow("2000 characters");
  });
});

test("parsePeers() accepts a list of hosts and explains invalid lists", () => {
  expect(parsePeers(" h1, h2:2377,192.0.2.3 ")).toEqual(["h1", "h2:2377", "192.0.2.3"]);
  expect(() => parsePeers("")).toThrow("0 peers");
  expect(() => parsePeers("h1,h1")).toThrow("a peer is listed twice");
  expect(() => parsePeers("h1:2378")).toThrow(
    'peer "h1:2378" in --cluster-peers: bootstrap uses IPv4 on port',
  );
  expect(() => parsePeers("[fd00::1]")).toThrow("bootstrap uses IPv4");
  expect(() => parsePeers("h1:99999")).toThrow('"h1:99999": expected host:port');
  expect(() => parsePeers(Array.from({ length: 16 }, (_, i) => `h${i}`).join())).toThrow(
    "16 peers",
  );
});
