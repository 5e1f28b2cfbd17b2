/** The schema of a volume's marker, on the disk and in reports. The reconciler loads it without the other schemas. */
import { z } from "zod";
import { MARKER_USERS_MAX } from "../../core/objects/volume.ts";

const id = z.string().regex(/^[\w.-]{1,64}$/);
const count = z.number().int().nonnegative();
const flag = z.literal(true).exactOptional();
const user = z.object({
  serviceName: z.string().regex(/^[\w.-]{1,128}$/),
  slot: count,
  hasLeft: flag,
  isAccepted: flag,
  isChosen: flag,
  isReader: flag,
  lacksData: flag,
});

export const volumeMarker = z.object({
  copy: id,
  generation: count,
  data: z.object({ id, epoch: count }),
  isStale: flag,
  isIncomplete: flag,
  users: z.array(user).max(MARKER_USERS_MAX),
  version: count,
});

export const markerRef = z.object({ copy: id, generation: count, epoch: count });

export const directoryMark = z.object({
  copy: z.string().regex(/^[\w-]{1,64}$/),
  generation: z.number().int().nonnegative(),
});
export const directoryLoss = z.object({
  kind: z.enum(["missing", "other", "older"]),
  id: z.string().max(128),
  isWaiting: z.literal(true).exactOptional(),
});
