/**
 * What the DNS thread is told of names, and when: a service's address is given out once this node balances it. Tasks
 * need no such care, since their routes stand before they are ready.
 */
import type { NameService } from "../dns/link.ts";
import type { NameChange, NameItem } from "../endpoints/name-table.ts";

export type NameTeller = {
  /** The table has changed. */
  change(change: NameChange): void;
  /** Services that nobody is told of yet: for `balanced`, after a round that began now. */
  waiting(): NameItem[];
  balanced(items: readonly NameItem[]): void;
};

/** Without a name service nobody is told, and nothing is kept. */
export function tellNames(dns: NameService | undefined): NameTeller {
  const unbalanced = new Map<string, NameItem>();
  return {
    change: ({ put, removed }) => {
      if (!dns) return;
      for (const key of removed) unbalanced.delete(key);
      for (const item of put) if (item.kind === "service") unbalanced.set(item.key, item);
      dns.change({ put: put.filter((item) => item.kind !== "service"), removed });
    },
    waiting: () => [...unbalanced.values()],
    balanced: (items) => {
      // One that has changed or gone meanwhile waits for the round after its change.
      const put = items.filter((item) => unbalanced.get(item.key) === item);
      for (const item of put) unbalanced.delete(item.key);
      if (put.length > 0) dns?.change({ put, removed: [] });
    },
  };
}
