/**
 * Schemas for the request bodies of /swarm. Every agent loads them at startup, so they are apart from the much larger
 * spec-schema.ts.
 *
 * Source: Docker Engine API v1.56; moby api/types/swarm.
 */
import { z } from "zod";
import {
  anyCase,
  duration,
  flag,
  int64,
  driverSchema,
  text,
  textMap,
  texts,
  uint32,
  uint64,
} from "./field-schemas.ts";

/** An entry of CAConfig.ExternalCAs. */
const externalCa = z.object({
  Protocol: text,
  URL: text,
  Options: textMap.exactOptional(),
  CACert: text,
});

/** Body of POST /swarm/update, and the spec in POST /swarm/init. Each route decides what an absent setting means. */
export const clusterSpecSchema = z.object({
  Name: text,
  Labels: textMap.exactOptional(),
  Orchestration: z.object({ TaskHistoryRetentionLimit: int64 }).exactOptional(),
  Raft: z
    .object({
      SnapshotInterval: uint64,
      KeepOldSnapshots: uint64,
      LogEntriesForSlowFollowers: uint64,
      ElectionTick: uint32,
      HeartbeatTick: uint32,
    })
    .exactOptional(),
  Dispatcher: z.object({ HeartbeatPeriod: duration }).exactOptional(),
  CAConfig: z
    .object({
      NodeCertExpiry: duration,
      ForceRotate: uint64,
      ExternalCAs: z.array(externalCa).exactOptional(),
      SigningCACert: text,
      SigningCAKey: text,
    })
    .exactOptional(),
  TaskDefaults: z.object({ LogDriver: driverSchema.exactOptional() }).exactOptional(),
  EncryptionConfig: z.object({ AutoLockManagers: flag }).exactOptional(),
});
export type ParsedClusterSpec = z.output<typeof clusterSpecSchema>;

const AVAILABILITIES = ["active", "pause", "drain"] as const;
const availability = anyCase(AVAILABILITIES, z.enum(AVAILABILITIES).or(z.literal("")));

/** Body of POST /swarm/init. */
export const initSchema = z.object({
  ListenAddr: text,
  AdvertiseAddr: text,
  DataPathAddr: text,
  DataPathPort: uint32,
  ForceNewCluster: flag,
  Spec: clusterSpecSchema
    .refine(
      ({ Dispatcher }) => Number(Dispatcher?.HeartbeatPeriod ?? 0) >= 0,
      "the heartbeat period cannot be negative",
    )
    .exactOptional(),
  AutoLockManagers: flag,
  Availability: availability,
  DefaultAddrPool: texts,
  SubnetSize: uint32,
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
