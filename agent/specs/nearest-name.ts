/** Suggests a name for "did you mean" messages. */

/**
 * Returns the known name with the smallest edit distance to `name`. Returns undefined if no name is close enough. The
 * allowed distance is 2 or a third of the known name's length, whichever is greater.
 */
export function nearestName(name: string, known: readonly string[]): string | undefined {
  const typed = name.slice(0, 64).toLowerCase();
  let best: { name: string; distance: number } | undefined;
  for (const candidate of known) {
    // The distance is at least the difference in length.
    if (candidate.length > 2 * typed.length + 2) continue;
    const distance = editDistance(typed, candidate.toLowerCase());
    if (!best || distance < best.distance) best = { name: candidate, distance };
  }
  return best && best.distance <= Math.max(2, best.name.length / 3) ? best.name : undefined;
}

/** Computes the Levenshtein distance with the Wagner-Fischer algorithm. */
function editDistance(a: string, b: string): number {
  let row = Array.from({ length: b.length + 1 }, (_, i) => i);
  for (let i = 1; i <= a.length; i++) {
    const next = [i];
    for (let j = 1; j <= b.length; j++) {
      const substitution = (row[j - 1] ?? 0) + (a[i - 1] === b[j - 1] ? 0 : 1);
      next.push(Math.min(substitution, (row[j] ?? 0) + 1, (next[j - 1] ?? 0) + 1));
    }
    row = next;
  }
  return row[b.length] ?? 0;
}
