/**
 * Returns those of `wanted` that occur in any of the texts, in time that is linear in the length of both.
 *
 * Source: Aho and Corasick, "Efficient string matching", 1975.
 */
export function substringsOf(texts: Iterable<string>, wanted: Iterable<string>): Set<string> {
  // A state is a prefix of a wanted string, and its fallback is the longest such prefix with which it ends.
  const edges = new Map<number, number>();
  const fallbacks = [0];
  const edge = (state: number, code: number) => state * 0x1_00_00 + code;
  const fallback = (state: number) => fallbacks[state] ?? 0;
  const step = (from: number, code: number) => {
    for (let state = from; ; state = fallback(state)) {
      const next = edges.get(edge(state, code));
      if (next !== undefined || state === 0) return next ?? 0;
    }
  };
  const paths = Array.from(wanted, (text) => ({ text, state: 0 }));
  if (paths.length === 0) return new Set();
  // All strings grow together, because a fallback is shorter than its state and must exist before it.
  for (let open = paths, at = 0; open.length > 0; at++) {
    open = open.filter(({ text }) => text.length > at);
    for (const path of open) {
      const code = path.text.charCodeAt(at);
      const add = () => fallbacks.push(at === 0 ? 0 : step(fallback(path.state), code)) - 1;
      path.state = edges.getOrInsertComputed(edge(path.state, code), add);
    }
  }
  const isSeen = new Uint8Array(fallbacks.length).fill(1, 0, 1);
  for (const text of texts) {
    for (let state = 0, at = 0; at < text.length; at++) {
      state = step(state, text.charCodeAt(at));
      for (let end = state; !isSeen[end]; end = fallback(end)) isSeen[end] = 1;
    }
  }
  return new Set(paths.flatMap(({ text, state }) => (isSeen[state] ? text : [])));
}
