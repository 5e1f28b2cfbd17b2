/**
 * A minimal DER (ITU-T X.690) codec, used to read certificate names and to read and write certificate signing requests.
 * Certificates themselves are always written by @peculiar/x509 (issue.ts), because an encoding mistake there would be a
 * security risk.
 */
import { ClusterError } from "../../core/errors.ts";

export const DER_TAGS = {
  integer: 0x02,
  bitString: 0x03,
  objectIdentifier: 0x06,
  utf8String: 0x0c,
  sequence: 0x30,
  set: 0x31,
  context0: 0xa0,
} as const;

/** A tag-length-value element. `start` and `end` delimit the value, and `fullStart` is the offset of the tag. */
export type DerElement = { tag: number; fullStart: number; start: number; end: number };

/** The maximum size of a DER length field. Four bytes are more than any certificate needs. */
const LENGTH_BYTES_MAX = 4;

/**
 * Reads the DER element at `offset`.
 * @throws {ClusterError} with code `invalid-argument` if the element is truncated or malformed.
 */
export function readDerElement(bytes: Uint8Array, offset: number): DerElement {
  const fail = () =>
    new ClusterError(
      "invalid-argument",
      `Cannot parse a certificate or certificate request: invalid DER encoding at byte ${offset} of ${bytes.length}`,
    );
  const tag = bytes[offset];
  const first = bytes[offset + 1];
  if (tag === undefined || first === undefined) throw fail();
  let start = offset + 2;
  let length = first;
  if (first >= 0x80) {
    const count = first & 0x7f;
    if (count === 0 || count > LENGTH_BYTES_MAX) throw fail();
    length = 0;
    for (let index = 0; index < count; index++) {
      const byte = bytes[start + index];
      if (byte === undefined) throw fail();
      length = length * 0x100 + byte;
    }
    start += count;
  }
  const end = start + length;
  if (end > bytes.length) throw fail();
  return { tag, fullStart: offset, start, end };
}

/** Returns the direct children of `parent`, in order. */
export function readDerChildren(bytes: Uint8Array, parent: DerElement): DerElement[] {
  const children: DerElement[] = [];
  let offset = parent.start;
  while (offset < parent.end) {
    const child = readDerElement(bytes, offset);
    children.push(child);
    offset = child.end;
  }
  return children;
}

/**
 * Encodes an element whose content is the concatenation of `parts`.
 * @throws {RangeError} above 65,535 bytes.
 */
export function encodeDer(tag: number, ...parts: Uint8Array[]): Uint8Array {
  const length = parts.reduce((sum, part) => sum + part.length, 0);
  const head = [tag];
  if (length < 0x80) head.push(length);
  else if (length < 0x100) head.push(0x81, length);
  else head.push(0x82, length >> 8, length & 0xff);
  if (length > 0xffff)
    throw new RangeError(`Cannot encode a DER element of ${length} bytes: the limit is 65,535`);
  return Buffer.concat([Uint8Array.from(head), ...parts]);
}
