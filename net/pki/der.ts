/**
 * Finds the boundaries of DER (ITU-T X.690) elements. It is used only to copy the subject of the cluster's root for
 * the API's TLSInfo, which every node reports. node:crypto does not expose those bytes, and the ASN.1 libraries
 * (x509.ts) would cost memory on every worker.
 */
import { ClusterError } from "../../core/errors.ts";

export const DER_TAGS = { context0: 0xa0 } as const;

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
      `Cannot parse a certificate: invalid DER encoding at byte ${offset} of ${bytes.length}`,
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
