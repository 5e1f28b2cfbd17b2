/**
 * Schemas for the request bodies of /swarm. Every agent loads them at startup, so they are apart from the much larger
 * spec-schema.ts.
 *
 * Source: Docker Engine API v1.41; moby api/types/swarm.
 */
import { z } from "zod";
import {
  anyCase,
  count,
  flag,
  integer,
  logDriverSchema,
  text,
  textMap,
  texts,
} from "./field-schemas.ts";

const taskDefaultsSchema = z.object({ LogDriver: logDriverSchema.exactOptional() });

/** An entry of CAConfig.ExternalCAs. */
const externalCa = z.object({
  Protocol: text,
  URL: text,
  Options: textMap.exactOptional(),
  CACert: text,
});

export const clusterSpecSchema = z.object({
  Name: z.string().default(""),
  Labels: textMap.default({}),
  Orchestration: z
    .object({ TaskHistoryRetentionLimit: z.int().default(0) })
    .default({ TaskHistoryRetentionLimit: 0 }),
  Raft: z
    .object({
      SnapshotInterval: z.int().nonnegative().default(0),
      KeepOldSnapshots: z.int().nonnegative().default(0),
      LogEntriesForSlowFollowers: z.int().nonnegative().default(0),
      ElectionTick: z.int().nonnegative().default(0),
      HeartbeatTick: z.int().nonnegative().default(0),
    })
    .exactOptional(),
  Dispatcher: z.object({ HeartbeatPeriod: z.int().default(0) }).exactOptional(),
  CAConfig: z
    .object({
      NodeCertExpiry: z.int().default(0),
      ForceRotate: integer,
      ExternalCAs: z.array(externalCa).exactOptional(),
      SigningCACert: text,
      SigningCAKey: text,
    })
    .exactOptional(),
  TaskDefaults: taskDefaultsSchema.default({}),
  EncryptionConfig: z
    .object({ AutoLockManagers: z.boolean().default(false) })
    .default({ AutoLockManagers: false }),
});
export type ParsedClusterSpec = z.output<typeof clusterSpecSchema>;

const AVAILABILITIES = ["active", "pause", "drain"] as const;
const availability = anyCase(AVAILABILITIES, z.enum(AVAILABILITIES).or(z.literal("")));

/** Body of POST /swarm/init. */
export const initSchema = z.object({
  ListenAddr: text,
  AdvertiseAddr: text,
  DataPathAddr: text,
  DataPathPort: count,
  ForceNewCluster: flag,
  Spec: z
    .object({
      Name: text,
      Labels: textMap.exactOptional(),
      Orchestration: z.object({ TaskHistoryRetentionLimit: integer }).exactOptional(),
      Raft: z
        .object({
          SnapshotInterval: count,
          KeepOldSnapshots: count,
          LogEntriesForSlowFollowers: count,
          ElectionTick: count,
          HeartbeatTick: count,
        })
        .exactOptional(),
      Dispatcher: z.object({ HeartbeatPeriod: count }).exactOptional(),
      CAConfig: z
        .object({
          NodeCertExpiry: count,
          ForceRotate: count,
          ExternalCAs: z.array(externalCa).exactOptional(),
          SigningCACert: text,
          SigningCAKey: text,
        })
        .exactOptional(),
      TaskDefaults: taskDefaultsSchema.exactOptional(),
      EncryptionConfig: z.object({ AutoLockManagers: flag }).exactOptional(),
    })
    .exactOptional(),
  AutoLockManagers: flag,
  Availability: availability,
  DefaultAddrPool: texts,
  SubnetSize: integer,
});

/** Body of POST /swarm/unlock. */
export const unlockSchema = z.object({ UnlockKey: text });

/** Body of POST /swarm/join. */
export const joinSchema = z.object({
  ListenAddr: text,
  AdvertiseAddr: text,
  DataPathAddr: text,
  RemoteAddrs: z.array(z.string()).default([]),
  JoinToken: z.string().default(""),
  Availability: availability,
});
