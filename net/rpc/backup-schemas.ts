/** The restic jobs that a node runs for the leader, and their results. See agent/features/volumes/backups/DESIGN.md. */
import { z } from "zod";
import { KEEP_PERIODS } from "../../core/objects/backup.ts";
import type { Config, Secret } from "../../core/objects/secret.ts";
import type { Task } from "../../core/objects/task.ts";
import { markerRef } from "./marker-schema.ts";

/** The maximum number of snapshots in a listing. Older ones are left out. */
export const SNAPSHOTS_MAX = 2_000;
/** The maximum number of former names of a service whose snapshots a listing includes. */
export const FORMER_NAMES_MAX = 16;
export const JOB_MESSAGE_LENGTH_MAX = 2_000;

const text = z.string().max(4_096);
const texts = z.array(text).max(1_000);
const snapshotId = z.string().regex(/^[\da-f]{8,64}$/);

const repositoryAccess = z.object({
  repository: text,
  image: text,
  registryAuth: z.string().exactOptional(),
  /** restic's environment variables, which contain the password, the S3 credentials and private CAs. */
  env: z.record(z.string().regex(/^[A-Z_]+$/), z.string().max(65_536)),
});

/** The snapshots of one replica, or of the cluster state. The next one is dated after `afterMs` in any case. */
const series = z.object({ host: text, tags: texts, afterMs: z.number().exactOptional() });

/** The volumes that the node must find before it saves them. */
const expected = z
  .array(
    z.object({
      name: text,
      dataId: text.exactOptional(),
      epoch: z.number(),
      marker: markerRef.exactOptional(),
    }),
  )
  .max(1_000)
  .exactOptional();

/** An engine volume, and its name in the snapshot. The labels and driver options are used to create it. */
const jobVolume = z.object({
  name: text,
  source: text,
  labels: z.record(text, text),
  options: z.record(text, text),
});
const volumes = z.array(jobVolume).max(1_000);

/** A slot's container with its decrypted secrets. Like assignments, these objects come from the leader's store. */
const sandbox = z.object({
  name: z.string().regex(/^[\w-]{1,100}$/),
  task: z.custom<Task>((it) => typeof it === "object"),
  secrets: z.array(z.custom<Secret>()),
  configs: z.array(z.custom<Config>()),
});

const backupJob = z.discriminatedUnion("type", [
  /**
   * Lists the snapshots that have all the tags, or all of one of the `alternatives`. `shouldPrepare` also removes stale
   * locks, and creates the repository unless `mustExist` is set.
   */
  z.object({
    type: z.literal("list"),
    tags: texts,
    alternatives: z.array(texts).max(FORMER_NAMES_MAX).exactOptional(),
    shouldPrepare: z.boolean(),
    mustExist: z.boolean().exactOptional(),
    /** Makes a snapshot that cannot be read a warning instead of an error. So does `shouldPrepare`. */
    mayBePartial: z.boolean().exactOptional(),
  }),
  z.object({
    type: z.literal("save-files"),
    series,
    expected,
    volumes,
    serviceId: text.exactOptional(),
    /** True if the volumes' tasks have been stopped for the backup. */
    isStopped: z.boolean().exactOptional(),
  }),
  z.object({
    type: z.literal("save-dump"),
    series,
    expected,
    containerId: z.string().regex(/^[\da-f]{12,64}$/),
    command: text,
    fileName: text,
  }),
  z.object({
    type: z.literal("forget"),
    tags: texts,
    keep: z.partialRecord(z.enum(KEEP_PERIODS), z.number().int().positive()),
  }),
  /** Checks the repository, and reads one of `parts` parts of its data. */
  z.object({
    type: z.literal("check"),
    part: z.int().positive(),
    parts: z.int().positive(),
    /** The last backup of each slot, as the cluster has recorded it. */
    expected: z
      .array(z.object({ id: z.string().max(64), slot: z.string().max(256) }))
      .max(SNAPSHOTS_MAX),
  }),
  /** Creates missing volumes, checks the free space, and saves any existing content as a snapshot of `safety`. */
  z.object({
    type: z.literal("prepare-restore"),
    snapshotId,
    volumes,
    mustBeNew: z.boolean(),
    safety: series,
    /** These must not have been deleted or emptied. Other content is saved like their own. */
    expected,
    /** These must still be lost. */
    hidden: expected,
    /** For a rehearsal, which cannot save existing content. */
    unsaved: z.enum(["refuse", "discard"]).exactOptional(),
    /** No task has started yet, so empty volumes need no preparation: a failure of the restore would lose nothing. */
    isHeld: z.boolean().exactOptional(),
    /** Refuses a volume that mounts one of these directories and has files. `fix` says what to do instead. */
    intact: z.object({ directoryIds: texts, fix: text }).exactOptional(),
  }),
  /** Replaces the content of the volumes. `shouldStamp` then advances their markers. */
  z.object({
    type: z.literal("restore"),
    snapshotId,
    volumes,
    shouldStamp: z.boolean().exactOptional(),
    /** The `diskId` of the preparation. If the volumes now have another, the job changes nothing. */
    diskId: text.exactOptional(),
  }),
  /** Like `restore`, for a dump: empties the volumes, starts the sandbox on them, and feeds the dump to `load`. */
  z.object({
    type: z.literal("load"),
    snapshotId,
    volumes,
    sandbox,
    load: text,
    diskId: text.exactOptional(),
  }),
  /** Restores into temporary volumes, starts the sandbox on them, and runs `check` there. */
  z.object({
    type: z.literal("verify"),
    snapshotId,
    volumes: texts,
    sandbox,
    load: text.exactOptional(),
    check: text.exactOptional(),
  }),
]);

export const backupJobRequest = z.object({
  /** Requests with the same ID refer to the same run of the job. */
  id: text,
  access: repositoryAccess,
  job: backupJob,
  timeoutMs: z.number().positive(),
  shouldAbort: z.boolean(),
  /** A stored image that the node starts to load meanwhile, because a task will need it after the job. */
  preload: text.exactOptional(),
});

export const listedSnapshot = z.object({
  id: snapshotId,
  atMs: z.number(),
  tags: texts,
  /** True if restic has made it from another snapshot, as a repair does, which may have emptied some files. */
  isRewritten: z.boolean().exactOptional(),
});
const message = z.string().max(JOB_MESSAGE_LENGTH_MAX);
const jobResult = z.object({
  snapshots: z.array(listedSnapshot).max(SNAPSHOTS_MAX).exactOptional(),
  snapshotId: snapshotId.exactOptional(),
  addedBytes: z.number().exactOptional(),
  isNewRepository: z.boolean().exactOptional(),
  /** restic's ID of the repository, in a listing that prepares a backup. */
  repositoryId: text.exactOptional(),
  /** Set if the snapshot lacks files, restored files lack attributes, a listing lacks a snapshot, or a dump stays. */
  warning: message.exactOptional(),
  /** A path at which the service's task has data that is in none of the saved volumes. */
  anonymousPath: text.exactOptional(),
  stamps: z
    .array(z.object({ name: text, marker: markerRef }))
    .max(1_000)
    .exactOptional(),
  /** Identifies the host directories that a dump's container writes to. The snapshot has it as a tag. */
  directories: text.exactOptional(),
  /** The end of what a check has printed. */
  output: message.exactOptional(),
  /** The volumes that a load has left empty. */
  emptyVolumes: texts.exactOptional(),
  /** Identifies the directories whose content a preparation has saved, or found empty. */
  diskId: text.exactOptional(),
  /** Set if a restore or load has found other directories than its preparation. */
  isSwapped: z.boolean().exactOptional(),
});
const progress = z.object({ doneBytes: z.number(), totalBytes: z.number().exactOptional() });

/** A job is still running if it has neither a result nor an error. */
export const backupJobStatus = z.object({
  progress: progress.exactOptional(),
  result: jobResult.exactOptional(),
  error: message.exactOptional(),
  /** The error means that the repository may be damaged. */
  isUnreadable: z.boolean().exactOptional(),
});

export type RepositoryAccess = z.output<typeof repositoryAccess>;
export type Series = z.output<typeof series>;
export type JobVolume = z.output<typeof jobVolume>;
export type Sandbox = z.output<typeof sandbox>;
export type BackupJob = z.output<typeof backupJob>;
export type JobRequest = z.output<typeof backupJobRequest>;
export type JobResult = z.output<typeof jobResult>;
export type JobProgress = z.output<typeof progress>;
export type JobStatus = z.output<typeof backupJobStatus>;
export type Snapshot = z.output<typeof listedSnapshot>;
