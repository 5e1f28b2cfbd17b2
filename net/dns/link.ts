/**
 * Sends DNS name changes from the overlay networking (mesh) thread to the DNS thread. Changes are sent in small batches
 * so that the DNS thread can answer queries between them.
 */
import type { MessagePort } from "node:worker_threads";
import type { NameChange } from "../endpoints/name-change.ts";
import type { DnsLinkInput, DnsLinkOutput } from "./protocol.ts";

/** The maximum number of changed items in one message. The DNS thread needs about 0.2 ms to apply that many. */
const BATCH_ITEMS_MAX = 50;

/** The interface through which the overlay networking thread controls the DNS server thread. */
export type DnsLink = {
  change(change: NameChange): void;
  /** Sets the addresses to listen on and closes all other listeners. */
  listen(addresses: string[]): void;
  /** Resolves once the DNS thread has applied all earlier calls. */
  settled(): Promise<void>;
  close(): void;
};

/** Creates a client that controls the DNS thread, which holds the other end of `port`. */
export function createDnsLink(port: MessagePort): DnsLink {
  const pendingSyncs = new Map<number, () => void>();
  let lastSyncId = 0;
  let addresses: string[] = [];
  const post = (message: DnsLinkInput) => port.postMessage(message);
  port.on("message", (message: DnsLinkOutput) => {
    const resolve = pendingSyncs.get(message.id);
    pendingSyncs.delete(message.id);
    resolve?.();
  });
  return {
    change: ({ put, removed }) => {
      for (let from = 0; from < put.length; from += BATCH_ITEMS_MAX) {
        const batch: NameChange = { put: put.slice(from, from + BATCH_ITEMS_MAX), removed: [] };
        post({ type: "names", text: JSON.stringify(batch) });
      }
      for (let from = 0; from < removed.length; from += BATCH_ITEMS_MAX) {
        const batch: NameChange = { put: [], removed: removed.slice(from, from + BATCH_ITEMS_MAX) };
        post({ type: "names", text: JSON.stringify(batch) });
      }
    },
    listen: (next) => {
      if (next.join() === addresses.join()) return;
      addresses = next;
      post({ type: "listen", addresses });
    },
    settled: () =>
      new Promise((resolve) => {
        lastSyncId += 1;
        pendingSyncs.set(lastSyncId, resolve);
        post({ type: "sync", id: lastSyncId });
      }),
    close: () => port.close(),
  };
}
