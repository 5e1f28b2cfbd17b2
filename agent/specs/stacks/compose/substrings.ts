/**
 * Returns those of `wanted` that occur in any of the texts, in time that is linear in the length of both.
 *
 * Source: Aho and Corasick, "Efficient string matching", 1975.
 */
export function substringsOf(texts: Iterable<string>, wanted: readonly string[]): Set<string> {
  if (wanted.length === 0) return new Set();
  // A state is a prefix of a wanted string, and its fallback is the longest such prefix with which it ends.
  const size = wanted.reduce((sum, { length }) => sum + length, 1);
  const [fallbacks, firstChildren] = [new Int32Array(size), new Int32Array(size)];
  const lastCodes = new Uint16Array(size);
  // Most states have one child, and a map is many times slower than the arrays.
  const otherChildren = new Map<number, number>();
  const isBranch = new Uint8Array(size);
  const childOf = (state: number, code: number) => {
    const first = firstChildren[state] ?? 0;
    if (lastCodes[first] === code && first !== 0) return first;
    return isBranch[state] ? (otherChildren.get(code * size + state) ?? 0) : 0;
  };
  const step = (from: number, code: number) => {
    for (let state = from; ; state = fallbacks[state] ?? 0) {
      const child = childOf(state, code);
      if (child !== 0 || state === 0) return child;
    }
  };
  let lastState = 0;
  const addChild = (state: number, code: number) => {
    const child = ++lastState;
    fallbacks[child] = state === 0 ? 0 : step(fallbacks[state] ?? 0, code);
    lastCodes[child] = code;
    if (firstChildren[state] === 0) firstChildren[state] = child;
    else otherChildren.set(code * size + state, child);
    if (firstChildren[state] !== child) isBranch[state] = 1;
    return child;
  };

  const paths = wanted.map((text) => ({ text, state: 0 }));
  const open = paths.toSorted((a, b) => b.text.length - a.text.length);
  // All strings grow together, because a fallback is shorter than its state and must exist before it.
  for (let at = 0; open.length > 0; at++) {
    while (open.at(-1)?.text.length === at) open.pop();
    for (const path of open) {
      const code = path.text.charCodeAt(at);
      path.state = childOf(path.state, code) || addChild(path.state, code);
    }
  }
  const isSeen = new Uint8Array(size).fill(1, 0, 1);
  for (const text of texts) {
    for (let state = 0, at = 0; at < text.length; at++) {
      state = step(state, text.charCodeAt(at));
      for (let end = state; !isSeen[end]; end = fallbacks[end] ?? 0) isSeen[end] = 1;
    }
  }
  return new Set(paths.flatMap(({ text, state }) => (isSeen[state] ? text : [])));
}
