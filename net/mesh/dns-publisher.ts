/**
 * Sends name changes to the DNS thread. A service's name is withheld until the load-balancing rules for its virtual IP
 * are installed on this node. Task names are sent immediately, because the routes to a task exist before it becomes
 * ready.
 */
import type { DnsLink } from "../dns/link.ts";
import type { NameChange, NameItem } from "../endpoints/name-change.ts";

export type DnsPublisher = {
  /**
   * Sends a name change to the DNS thread. A service's names are withheld until its load-balancing rules are installed,
   * which the caller confirms by calling `balanced`.
   */
  change(change: NameChange): void;
  /**
   * Returns the services whose DNS names are not published yet, because their load-balancing rules are missing. Call
   * this before updating those rules, and pass the result to `balanced` afterwards.
   */
  waiting(): NameItem[];
  balanced(items: readonly NameItem[]): void;
};

/** Creates the publisher of DNS name changes. It does nothing if `dns` is undefined. */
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
      // Skip services that were changed or removed while the kernel was being updated. The next update handles them.
      const put = items.filter((item) => unbalanced.get(item.key) === item);
      for (const item of put) unbalanced.delete(item.key);
      if (put.length > 0) dns?.change({ put, removed: [] });
    },
  };
}
