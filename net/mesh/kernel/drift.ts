/** Helpers for counting drift: kernel objects that differ from the desired state. */

export type DriftKind =
  | "link"
  | "address"
  | "neighbour"
  | "forwarding"
  | "proxy"
  | "route"
  | "rule"
  | "sysctl"
  | "hairpin"
  | "nft-table"
  | "iptables-chains"
  | "ipvs"
  | "iptables"
  | "ipsec";

/** The number of kernel objects that differed from the desired state, by kind of object. */
export type DriftCounts = Partial<Record<DriftKind, number>>;

export function countDrift(counts: DriftCounts, kind: DriftKind, number: number): void {
  if (number > 0) counts[kind] = (counts[kind] ?? 0) + number;
}

/** Adds `more` to `counts`. */
export function addCounts(counts: DriftCounts, more: DriftCounts): void {
  // The cast is needed because Object.entries types the keys as strings.
  for (const [kind, count] of Object.entries(more) as [DriftKind, number][]) {
    countDrift(counts, kind, count);
  }
}

/** Calls `put` for each missing or changed entry and `remove` for each extra entry. Returns the number of calls. */
export function compareLines(
  want: ReadonlyMap<string, string>,
  have: ReadonlyMap<string, string>,
  put: (line: string) => void,
  remove: (key: string, line: string) => void,
): number {
  let changes = 0;
  for (const [key, line] of want) {
    if (have.get(key) === line) continue;
    changes += 1;
    put(line);
  }
  for (const [key, line] of have) {
    if (want.has(key)) continue;
    changes += 1;
    remove(key, line);
  }
  return changes;
}
