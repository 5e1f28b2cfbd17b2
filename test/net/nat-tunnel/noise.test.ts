/**
 * Checks the handshake and the transport cipher against the published vector for Noise_XX_25519_AESGCM_BLAKE2b. The
 * values are from the test vectors of cacophony, the Haskell implementation of Noise, as distributed in the repository
 * mcginty/snow (tests/vectors/cacophony.txt).
 */
import { expect, test } from "bun:test";
import { createPrivateKey } from "node:crypto";
import { generateKeyPair, keyPairOf, startNoise } from "../../../net/nat-tunnel/noise.ts";
import { decrypt, encrypt } from "../../../net/nat-tunnel/seal.ts";

const hex = (text: string) => Buffer.from(text, "hex");
const EMPTY = Buffer.alloc(0);
/** The PKCS #8 header of an X25519 private key (RFC 8410). */
const PKCS8 = "302e020100300506032b656e04220420";
const keys = (secret: string) =>
  keyPairOf(createPrivateKey({ key: hex(PKCS8 + secret), format: "der", type: "pkcs8" }));

function side(isInitiator: boolean, staticKey: string, ephemeralKey: string) {
  return startNoise({
    isInitiator,
    staticKeys: keys(staticKey),
    prologue: hex("4a6f686e2047616c74"),
    generateEphemeral: () => keys(ephemeralKey),
  });
}

test("produces the published messages", () => {
  const initiator = side(
    true,
    "e61ef9919cde45dd5f82166404bd08e38bceb5dfdfded0a34c8df7ed542214d1",
    "893e28b9dc6ca8d611ab664754b8ceb7bac5117349a4439a6b0569da977c464a",
  );
  const responder = side(
    false,
    "4a3acbfdb163dec651dfa3194dece676d437029c62a408b4c5ea9114246e4893",
    "bbdb4cdbd309f1a1f2e1456967fe288cadd6f712d65dc7b7793d5e63da6b375b",
  );
  for (const [from, to, payload, message] of [
    [
      initiator,
      responder,
      "4c756477696720766f6e204d69736573",
      "ca35def5ae56cec33dc2036731ab14896bc4c75dbb07a61f879f8e3afa4c79444c756477696720766f6e204d69736573",
    ],
    [
      responder,
      initiator,
      "4d757272617920526f746862617264",
      "95ebc60d2b1fa672c1f46a8aa265ef51bfe38e7ccb39ec5be34069f144808843cf031a86733a890297fda30d4b471d0ceeff97124c67a7b656356862398ad52e08b423271d80894ace0fc531c39492823f2cc8f5ebe97a7feffaae500aef491ef9815e8e024ac906b3678983549ec8",
    ],
    [
      initiator,
      responder,
      "462e20412e20486179656b",
      "ee1c5e4fe3060d7014884f9328573c4f2e3c5593c3ef574b418e8bb397792a77db4cc497ce5db0c79d29afbbb78a3059d289413105384ef2738071c015c39467f6e9b61eb3e2f1db47d5f6",
    ],
  ] as const) {
    expect(from.write(hex(payload))).toEqual(hex(message));
    expect(to.read(hex(message))).toEqual(hex(payload));
  }
  for (const [from, to, counter, payload, message] of [
    [
      responder,
      initiator,
      0,
      "4361726c204d656e676572",
      "7ab9b6ee246550448f838ec94ab1c3cb93e7d475dc8aa7434e6462",
    ],
    [
      initiator,
      responder,
      0,
      "4a65616e2d426170746973746520536179",
      "3d741aa91dff33adf4758746ddbf2b6afef8b64768b1d589e6bd999f7e7c7e4287",
    ],
    [
      responder,
      initiator,
      1,
      "457567656e2042f6686d20766f6e2042617765726b",
      "6645a432705ba19de0dedaf6c9f2c4ecfa2447d48eac868bffd3ae8d899d6656a0a00c5699",
    ],
  ] as const) {
    const sealed = Buffer.concat(encrypt(from.split().send, counter, EMPTY, hex(payload)));
    expect(sealed).toEqual(hex(message));
    expect(decrypt(to.split().receive, counter, EMPTY, hex(message))).toEqual(hex(payload));
  }
});

const fresh = (isInitiator: boolean, prologue = "same") =>
  startNoise({ isInitiator, staticKeys: generateKeyPair(), prologue: Buffer.from(prologue) });

test("fails with a different prologue, a truncated message or a low-order key", () => {
  const respond = (prologue: string) => {
    const [initiator, responder] = [fresh(true), fresh(false, prologue)];
    responder.read(initiator.write(EMPTY) ?? EMPTY);
    return { initiator, response: responder.write(EMPTY) ?? EMPTY };
  };
  const [good, other, cut] = [respond("same"), respond("other"), respond("same")];
  expect(good.initiator.read(good.response)).toEqual(EMPTY);
  expect(other.initiator.read(other.response)).toBeUndefined();
  expect(cut.initiator.read(cut.response.subarray(0, -1))).toBeUndefined();

  const responder = fresh(false);
  responder.read(Buffer.alloc(32));
  expect(responder.write(EMPTY)).toBeUndefined();
});
