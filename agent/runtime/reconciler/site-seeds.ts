/**
 * Asks the main thread to fetch an image through the site cache before the engine pulls it. A site is a group of nodes
 * on one LAN that share image downloads (agent/features/images/site-cache/DESIGN.md). Does nothing if this node is
 * alone at its site.
 */
import { ClusterError, reasonDetails } from "../../../core/errors.ts";
import type { Seed } from "./image.ts";
import type { ReconcilerInput, ReconcilerOutput } from "./protocol.ts";

type SiteInput = Extract<
  ReconcilerInput,
  { type: "site" } | { type: "image-answered" } | { type: "image-seeded" }
>;

export function createSiteSeeds(output: (output: ReconcilerOutput) => void): {
  seed: Seed;
  take(input: SiteInput): void;
} {
  let hasSite = false;
  let lastId = 0;
  const waiting = new Map<number, { onAnswer(): void; resolve(rateLimit?: string): void }>();
  return {
    seed: async (request, onAnswer) => {
      if (!hasSite) return { pulled: () => {} };
      lastId += 1;
      const id = lastId;
      const seeded = Promise.withResolvers<string | undefined>();
      waiting.set(id, { onAnswer, resolve: seeded.resolve });
      output({ type: "image-wanted", id, ...request });
      const rateLimit = await seeded.promise;
      waiting.delete(id);
      if (rateLimit !== undefined) {
        throw new ClusterError("busy", rateLimit, { details: reasonDetails("rate-limited") });
      }
      return { pulled: () => output({ type: "image-pulled", id }) };
    },
    take: (input) => {
      if (input.type === "site") hasSite = input.hasOthers;
      else if (input.type === "image-answered") waiting.get(input.id)?.onAnswer();
      else waiting.get(input.id)?.resolve(input.rateLimit);
    },
  };
}
