/**
 * Asks the main thread to load an image that the cluster stores into the engine
 * (agent/features/images/store/DESIGN.md).
 */
import { ClusterError } from "../../../core/errors.ts";
import type { ReconcilerInput, ReconcilerOutput } from "./protocol.ts";

export function createClusterImageLoads(output: (output: ReconcilerOutput) => void): {
  /** @throws {ClusterError} with code `docker` if the image cannot be loaded. */
  load(reference: string): Promise<void>;
  take(input: Extract<ReconcilerInput, { type: "cluster-image-loaded" }>): void;
} {
  const pending = new Map<string, PromiseWithResolvers<void>>();
  return {
    load: (reference) => {
      const running = pending.get(reference);
      if (running) return running.promise;
      const load = Promise.withResolvers<void>();
      pending.set(reference, load);
      output({ type: "cluster-image-wanted", reference });
      return load.promise;
    },
    take: ({ reference, error }) => {
      const load = pending.get(reference);
      pending.delete(reference);
      if (error === undefined) load?.resolve();
      else load?.reject(new ClusterError("docker", `No such image: ${reference} (${error})`));
    },
  };
}
