/** Messages of the volume, secret, config, route and network pages. */
import type { NodeConnections } from "../../../../net/rpc/methods.ts";
import type { ClusterBackupInfo } from "../../../specs/volumes.ts";

/**
 * `subject` is a service with backup labels, or one of its volumes, which may have the prefix `volume:`. Without
 * `snapshot`, each slot gets its latest, provided that the plan still has the `confirmed` slots.
 */
export type ResourceAction =
  | { do: "back-up"; subject: string; isForced?: boolean }
  | { do: "back-up-cluster" }
  | {
      do: "restore";
      subject: string;
      snapshot?: string;
      node?: string;
      newVolume?: string;
      confirmed?: ConfirmedSlot[];
    }
  | { do: "cancel-operation"; id: string }
  | { do: "remove-volume"; name: string; node: string; isForced: boolean }
  | { do: "create-data"; kind: DataKind; name: string; stack?: string; base64: string }
  | { do: "remove-data"; kind: DataKind; id: string }
  | { do: "renew-certificate"; hostname: string }
  | { do: "remove-certificate"; name: string; isForced: boolean }
  | { do: "remove-network"; id: string };

export type ConfirmedSlot = { SnapshotID: string; NodeID: string };

/** `settings` is absent while backups of the cluster state are disabled. */
export type ClusterBackup = { settings?: ClusterBackupInfo };

export type DataKind = "secret" | "config";
export type ServiceRef = { id: string; name: string };

/** A secret or config, without its data. */
export type DataObject = {
  id: string;
  name: string;
  stack?: string;
  createdAtMs: number;
  /** The services that mount it, or whose backups use it. */
  users: ServiceRef[];
  /** Only the size of a config is known. */
  sizeBytes?: number;
};

/** `text` is absent if the config is binary. It is shorter than the config if `isTruncated` is set. */
export type ConfigContent = {
  id: string;
  name: string;
  sizeBytes: number;
  isTemplate: boolean;
  text?: string;
  isTruncated: boolean;
};

export type ClusterNetwork = {
  id: string;
  name: string;
  driver: string;
  stack?: string;
  isIngress: boolean;
  /** Such as "internal" and "attachable". */
  traits: string[];
  users: ServiceRef[];
};

export type PublishedPort = {
  service: ServiceRef;
  /** Absent if the Docker Engine chooses the port on each node. */
  published?: number;
  target: number;
  protocol: string;
  /** True if the port bypasses the routing mesh, so that its connections are not counted. */
  isHostMode: boolean;
};

/** Response of GET /shoal/v1/net/use. */
export type NetworkUsage = {
  networks: { id: string; name: string; subnet: string; addresses: number; free: number }[];
  nodes: NodeConnections[];
  /** The reason why connection counts are unavailable. Absent if they are available. */
  problem?: string;
};
