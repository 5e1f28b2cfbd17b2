/** Stores an image that a node's engine has built in the cluster's image store. */
import { ClusterError } from "../../../core/errors.ts";
import type { ApiContext } from "./context.ts";

/**
 * Runs on a manager, for the current caller. `archive` returns the output of `docker save` from any engine, and may be
 * called again. Resolves once the layers are replicated.
 */
export async function importImage(
  _context: ApiContext,
  _options: { archive: () => AsyncIterable<Uint8Array>; name: string; stack?: string },
): Promise<{ reference: string; layersSent: number; bytesSent: number }> {
  throw new ClusterError("not-implemented", "Importing images is not implemented yet");
}
