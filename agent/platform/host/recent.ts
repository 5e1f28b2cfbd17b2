/**
 * A bounded map that keeps at least the newest `keptMin` keys and at most twice as many. It alternates between two Maps
 * and discards the older Map as a whole. Deleting a Map's oldest key one at a time is slow, because finding that key
 * scans past all earlier deletions (measured: 14% of a busy leader's main thread).
 */
export type Recent<V> = {
  get(key: string): V | undefined;
  set(key: string, value: V): void;
  delete(key: string): void;
};

export function createRecent<V>(keptMin: number): Recent<V> {
  let young = new Map<string, V>();
  let old = new Map<string, V>();
  return {
    get: (key) => young.get(key) ?? old.get(key),
    set: (key, value) => {
      young.set(key, value);
      if (young.size < keptMin) return;
      old = young;
      young = new Map();
    },
    delete: (key) => {
      young.delete(key);
      old.delete(key);
    },
  };
}
