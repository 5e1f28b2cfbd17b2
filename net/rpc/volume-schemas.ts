/** The schemas of the RPCs that report and inspect a node's volumes (agent/features/volumes/inventory/DESIGN.md). */
import { z } from "zod";
import { DIRECTORY_PARENTS_MAX, VOLUMES_PER_NODE_MAX } from "../../core/objects/volume.ts";
import { RECORDS_PER_NODE_MAX } from "../../core/objects/volume-report.ts";
import { volumeMarker } from "./marker-schema.ts";
import { count } from "./schemas.ts";

/** The names that the `local` driver accepts. A volume is a directory, which limits the length. */
export const volumeName = z.string().regex(/^[a-zA-Z0-9][\w.-]{0,254}$/);

const directoryId = z.string().max(32);

export const reportedVolume = z.object({
  name: volumeName,
  hasDevice: z.literal(true).exactOptional(),
  isOfCompose: z.literal(true).exactOptional(),
  projectPath: z.string().min(1).max(1_024).exactOptional(),
  hasFiles: z.literal(true).exactOptional(),
  isOfCommand: z.literal(true).exactOptional(),
  poolGroup: z
    .string()
    .regex(/^\w{1,64}$/)
    .exactOptional(),
  directory: z
    .object({
      path: z.string().max(4_096),
      id: directoryId,
      parents: z.array(directoryId).max(DIRECTORY_PARENTS_MAX),
      isLocal: z.boolean(),
      inode: z.string().max(20).exactOptional(),
    })
    .exactOptional(),
  marker: volumeMarker.nullable().exactOptional(),
  lostMarker: volumeMarker.exactOptional(),
  stack: z
    .string()
    .regex(/^[\w.-]{1,255}$/)
    .exactOptional(),
});

export const volumeReport = z.object({
  volumes: z.array(reportedVolume).max(VOLUMES_PER_NODE_MAX),
  listedAfter: count,
  deleted: z.array(volumeName).max(VOLUMES_PER_NODE_MAX).exactOptional(),
  remote: z.array(volumeName).max(VOLUMES_PER_NODE_MAX).exactOptional(),
  writers: z.array(z.string().max(255)).max(VOLUMES_PER_NODE_MAX).exactOptional(),
  isDue: z.literal(true).exactOptional(),
  hasPool: z.literal(true).exactOptional(),
  truncated: z.object({ absent: z.array(volumeName).max(RECORDS_PER_NODE_MAX) }).exactOptional(),
  host: z
    .object({
      hostname: z.string().max(255),
      engineId: z.string().max(255),
      emptyVolumes: z.array(volumeName).max(VOLUMES_PER_NODE_MAX),
    })
    .exactOptional(),
});

/** The maximum number of standalone containers that are named for one volume. */
export const CONTAINER_NAMES_MAX = 4;
export const DETAIL_LENGTH_MAX = 400;
const detail = z.string().max(DETAIL_LENGTH_MAX);

export const volumeDetails = z.object({
  volumes: z
    .array(
      z.object({
        name: volumeName,
        sizeBytes: count.exactOptional(),
        isMeasuring: z.literal(true).exactOptional(),
        marker: volumeMarker.exactOptional(),
        /** A running task writes to a directory that a disk has hidden, or to a disk that was unmounted. */
        isSwapped: z.literal(true).exactOptional(),
        /** Why the volume's link into the pool leads nowhere. */
        poolProblem: z.string().max(1_024).exactOptional(),
        containers: z.array(detail).max(CONTAINER_NAMES_MAX),
      }),
    )
    .max(VOLUMES_PER_NODE_MAX),
});

export const volumeRemoval = z.object({
  state: z.enum(["removing", "removed", "in-use", "failed"]),
  /** The error, if the state is `failed`. */
  detail: detail.exactOptional(),
});

const hostPath = z.string().max(1_024).startsWith("/");

export const poolStatus = z.object({
  state: z.enum(["none", "ready", "full", "unmounted", "failed", "unknown"]),
  source: hostPath.exactOptional(),
  sizeBytes: count.exactOptional(),
  freeBytes: count.exactOptional(),
  detail: detail.exactOptional(),
});

export const poolChange = z.object({
  action: z.enum(["create", "grow"]),
  sizeBytes: count.exactOptional(),
  file: hostPath.exactOptional(),
  device: hostPath.exactOptional(),
  shouldReplace: z.boolean().exactOptional(),
});

export const poolChangeState = z.object({
  state: z.enum(["working", "done", "failed"]),
  /** The progress or the error. */
  detail: detail.exactOptional(),
  /** Set in the response to the request that has started the change. */
  isStarted: z.literal(true).exactOptional(),
  /** The number of volumes that were in a replaced pool. */
  lostCount: count.exactOptional(),
});
