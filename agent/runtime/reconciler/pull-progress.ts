/**
 * Reads the engine's progress lines to tell whether an image pull is still downloading. The stall timeout applies only
 * while it is downloading, because unpacking can take minutes without any progress lines. This affects engines up to
 * version 27 that use the containerd image store.
 */

/** The fields that shoal reads from a progress line of POST /images/create. */
export type PullLine = { id?: string; status?: string };

/**
 * The start of the error message about a registry's rate limit. It comes first because `docker service ps` shows only
 * 30 characters of an error.
 */
export const RATE_LIMIT_PREFIX = "registry rate limit";

/** Statuses that mean that a layer has been downloaded completely. */
const LAYER_DOWNLOADED =
  /^(?:Verifying Checksum|Download complete|Extracting|Pull complete|Already exists|Layer already exists)/;
/** The status line for the whole image, whose `id` is a tag instead of a layer. */
const IMAGE_STATUS = /^Pulling from /;

export type PullProgress = {
  note(line: PullLine): void;
  /** Returns true once every known layer has been downloaded. */
  isUnpacking(): boolean;
};

export function createPullProgress(): PullProgress {
  const layers = new Map<string, boolean>();
  return {
    note: ({ id, status = "" }) => {
      if (id !== undefined && !IMAGE_STATUS.test(status))
        layers.set(id, LAYER_DOWNLOADED.test(status));
    },
    isUnpacking: () => layers.size > 0 && [...layers.values()].every(Boolean),
  };
}
