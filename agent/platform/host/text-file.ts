/** Decodes text files: UTF-8, or UTF-16 with a byte order mark, as written by Windows PowerShell. */
import { isUtf8 } from "node:buffer";

/** The error message for a file that `decodeText` cannot decode. */
export const INVALID_ENCODING = "the file is not valid UTF-8; save it as UTF-8";

const BYTE_ORDER_MARKS = [
  { mark: [0xef, 0xbb, 0xbf], encoding: "utf-8" },
  { mark: [0xff, 0xfe], encoding: "utf-16le" },
  { mark: [0xfe, 0xff], encoding: "utf-16be" },
] as const;

/**
 * Decodes a text file, strips its byte order mark and converts CR-only line endings to LF. Returns `undefined` if the
 * encoding is invalid.
 */
export function decodeText(bytes: Uint8Array): string | undefined {
  const text = decodeCharacters(bytes);
  return text?.includes("\n") ? text : text?.replaceAll("\r", "\n");
}

/**
 * Like `decodeText`, for formats whose comments may have any encoding. If the file is not valid UTF-8, each invalid
 * sequence becomes a lone surrogate, so the caller must reject what it uses of the text unless it `isWellFormed()`.
 */
export function decodeLoosely(bytes: Uint8Array): string | undefined {
  const text = decodeText(bytes);
  // Only broken UTF-16 and binary files have NUL bytes.
  if (text !== undefined || bytes.includes(0)) return text;
  const replaced = Buffer.from(Buffer.from(bytes).toString("utf8"));
  return decodeText(replaced)?.replaceAll("\uFFFD", "\uDC80");
}

function decodeCharacters(bytes: Uint8Array): string | undefined {
  const bom = BYTE_ORDER_MARKS.find(({ mark }) =>
    mark.every((byte, index) => bytes[index] === byte),
  );
  if (!bom) return isUtf8(bytes) ? Buffer.from(bytes).toString("utf8") : undefined;
  try {
    return new TextDecoder(bom.encoding, { fatal: true }).decode(bytes);
  } catch (error) {
    if (error instanceof TypeError) return undefined;
    throw error;
  }
}
