/** The inputs of the health model. */
import type { StrandedSlot } from "../../../../core/backups/stranded.ts";
import type { ClusterImage } from "../../../../core/objects/image.ts";
import type { StandbyPolicy } from "../../../../core/objects/standby-copy.ts";
import type { StandbyStatus } from "../../../../core/objects/standby-status.ts";
import type { NodeUsage } from "../../../../net/rpc/methods.ts";
import type { Overview } from "../../../specs/overview.ts";
import type { PoolInfo } from "../../../specs/volumes.ts";
import type { AlertSubject } from "./alert.ts";

/** The checks that need a missing observation are reported as unknown. */
export type Observations = {
  overview?: Omit<Overview, "index"> | undefined;
  /** How long the observing manager has had no leader. The overview is then its last known state. */
  leaderLostMs?: number | undefined;
  isAutolocked?: boolean | undefined;
  /** The Raft voters. */
  managers?: readonly ManagerObservation[] | undefined;
  usage?: readonly UsageObservation[] | undefined;
  backups?: readonly BackupObservation[] | undefined;
  deployments?: readonly DeploymentObservation[] | undefined;
  certificates?: CertificateObservations | undefined;
  volumes?: readonly VolumeObservation[] | undefined;
  stranded?: readonly StrandedSlot[] | undefined;
  standbySlots?: readonly StandbySlot[] | undefined;
  /** The leader's report, which only `standbySlots` need. */
  standbys?: readonly StandbyStatus[] | undefined;
  /** The pools of the nodes that have one. A node that has not answered is `unknown`. */
  pools?: readonly PoolObservation[] | undefined;
  failovers?: readonly FailoverObservation[] | undefined;
  lostImages?: readonly LostImage[] | undefined;
  isRehearsal?: boolean | undefined;
  failingDestinations?: readonly FailingDestination[] | undefined;
  /** Why observations are missing. */
  problems?: Partial<Record<ObservationName | "standbys", string>>;
};

export type PoolObservation = { nodeId: string; state: PoolInfo["State"]; detail?: string };

export type ObservationName =
  | "overview"
  | "managers"
  | "usage"
  | "backups"
  | "deployments"
  | "certificates"
  | "volumes"
  | "lostImages";

export type ManagerObservation = {
  nodeId: string;
  /** The leader's view, or without a leader the observing manager's. Undefined if neither knows. */
  isReachable?: boolean | undefined;
  /** The manager's own report. */
  status?:
    | {
        disk?: { state: string; freeBytes: number };
        apiCertificateEndMs?: number;
        error?: string;
      }
    | undefined;
};

export type UsageObservation = Pick<
  NodeUsage,
  | "nodeId"
  | "host"
  | "certificate"
  | "problem"
  | "failingRoutes"
  | "servedRoutes"
  | "isRecounting"
  | "isProxyDown"
> & {
  /** When this manager received the reading. */
  atMs?: number;
};

/** The backups of one service's volumes, or of the cluster state. */
export type BackupObservation = {
  subject: AlertSubject;
  /** When the next scheduled run is due. This stays in the past until that run has started. */
  dueAtMs?: number;
  isRunning: boolean;
  /** Present if the latest finished run has failed. */
  failure?: { atMs: number; message: string };
  /** Present until a check of the repository passes. */
  failedCheck?: { repository: string; atMs: number; message: string; partsLeft?: number };
};

/** A failed deployment that has been neither rolled back nor replaced. */
export type DeploymentObservation = {
  stack: string;
  revision: number;
  isRollback?: true;
  /** True if an automatic rollback has been refused. The message says why. */
  isRollbackRefused?: true;
  atMs: number;
  message: string;
  failedTaskId?: string;
  /** The services that have neither converged nor been changed since, starting with the service that failed. */
  serviceIds: string[];
};

export type CertificateObservations = {
  /** The expiry of the cluster's root CA, if it can be read. */
  rootEndMs?: number;
  /** The routed hostnames whose certificate has a problem. */
  ingress: {
    /** Names the alert, if that stands for several hostnames. */
    id?: string;
    host: string;
    stack?: string;
    isUsable: boolean;
    expiresAtMs?: number;
    message: string;
  }[];
};

/** A service that has lost sight of some data, until a user decides. */
export type VolumeObservation = {
  id: string;
  subject: AlertSubject;
  isWaiting: boolean;
  isRolledBack?: true;
  text: string;
  fix: string;
};

/** A slot that asks for a standby copy, and is neither stopped nor scaled down. */
export type StandbySlot = {
  subject: AlertSubject;
  slot: number;
  nodeId: string | undefined;
  policy: StandbyPolicy;
  hasVolumes: boolean;
  /** Since when its task has been running and its service unchanged. */
  runningSinceMs?: number | undefined;
  /** The advice to fail over, for when the leader gives none. */
  hint?: string | undefined;
  /** The last move that no user started, if it has failed and none has succeeded since. */
  failure?: { atMs: number; text: string } | undefined;
};

/** An automatic failover whose old copy has been neither deleted nor accepted. */
export type FailoverObservation = {
  id: string;
  subject: AlertSubject;
  atMs: number;
  message: string;
  old: { name: string; hostname: string }[];
};

/** A stored image without a copy, and the names of the services that use it. */
export type LostImage = { image: ClusterImage; services: string[]; hasBackups: boolean };

/** A destination whose last request has failed. It has been failing at least since `sinceMs`. */
export type FailingDestination = { id: string; name: string; sinceMs: number; message: string };
