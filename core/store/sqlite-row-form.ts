/** The encoding of rows in state.db: bodies and names are either plaintext or encrypted (../sqlite-seal.ts). */
import { SEAL_CONTEXTS } from "../frozen.ts";
import { isSealedText, type RowSealer } from "../sqlite-seal.ts";
import type { TableName } from "./action.ts";

type StoredRow = { id: string; version: number; body: string };

export type RowEncoding = {
  seal(table: TableName, row: StoredRow): string;
  /**
   * Decrypts a row.
   * @throws {ClusterError} with code `internal` if the row cannot be decrypted.
   */
  open(table: TableName, row: StoredRow): string;
  /** Returns the value stored in the `name` column for lookups by this name. */
  nameOf(name: string): string;
  /** Reports whether a stored row body is in this encoding (plaintext or encrypted). */
  matches(body: string): boolean;
};

export const PLAINTEXT_ROWS: RowEncoding = {
  seal: (_, { body }) => body,
  open: (_, { body }) => body,
  nameOf: (name) => name,
  matches: (body) => !isSealedText(body),
};

/**
 * The size of a reader's cache of decrypted rows, in characters. Rows are cached because decryption costs three times
 * as much as parsing.
 */
const CACHE_LENGTH_MAX = 16 * 1024 * 1024;

/**
 * Returns the row encoding for an encrypted state.db. Each row's body is authenticated with its table, ID and version.
 * `isReader` enables a cache of decrypted rows, for a caller that reads the same rows repeatedly.
 */
export function sealedRows(sealer: RowSealer, isReader = false): RowEncoding {
  const contextOf = (table: TableName, { id, version }: StoredRow) =>
    SEAL_CONTEXTS.stateRow(table, id, version);
  const cache = new Map<string, { stored: string; body: string }>();
  let cacheLength = 0;
  const addToCache = (key: string, stored: string, body: string) => {
    cacheLength += stored.length + body.length;
    if (cacheLength > CACHE_LENGTH_MAX) {
      cache.clear();
      cacheLength = stored.length + body.length;
    }
    cache.set(key, { stored, body });
  };
  return {
    seal: (table, row) => sealer.sealText(contextOf(table, row), row.body),
    open: (table, row) => {
      const key = `${table} ${row.id}`;
      const cached = cache.get(key);
      if (cached?.stored === row.body) return cached.body;
      const body = sealer.openText(contextOf(table, row), row.body);
      if (isReader) addToCache(key, row.body, body);
      return body;
    },
    nameOf: (name) => sealer.tokenOf(name),
    matches: isSealedText,
  };
}
