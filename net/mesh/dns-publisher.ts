/**
 * Publishes name changes to the DNS thread. A service is held back until this node load-balances its virtual IP. Tasks
 * are published at once, because their routes exist before they become ready.
 */
import type { DnsLink } from "../dns/link.ts";
import type { NameChange, NameItem } from "../endpoints/name-table.ts";

export type DnsPublisher = {
  /** Publishes a change, except for services, which are held back. */
  change(change: NameChange): void;
  /** Returns the services that are held back. Call this before a round and pass the result to `balanced` afterwards. */
  waiting(): NameItem[];
  balanced(items: readonly NameItem[]): void;
};

/** Creates the publisher. It does nothing if `dns` is undefined. */
export function createDnsPublisher(dns: DnsLink | undefined): DnsPublisher {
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
      // Skip services that were changed or removed during the round. The next round handles them.
      const put = items.filter((item) => unbalanced.get(item.key) === item);
      for (const item of put) unbalanced.delete(item.key);
      if (put.length > 0) dns?.change({ put, removed: [] });
    },
  };
}
