/** TypeScript types of the objects that RPCs carry. The types of validated objects are derived from their schemas. */
import type { z } from "zod";
import type { NodeId, UnixMs } from "../../core/ids.ts";
import type { NodeResult } from "./node-queries.ts";
import type {
  layerSource,
  logEnd,
  logOpen,
  logTask,
  netFinding,
  netNodeReport,
  nodeUsage,
  portConnections,
  registryPause,
  taskUsage,
  usage,
  usagePoint,
} from "./schemas.ts";

export type ManagerAddress = { nodeId: NodeId; addr: string };

export type LogTask = z.output<typeof logTask>;
export type LogOpen = z.output<typeof logOpen>;
export type LogEnd = z.output<typeof logEnd>;

export type LayerSource = z.output<typeof layerSource>;
/** A chunk of an image layer. `isWaiting` is true if the layer's download is still queued behind other layers. */
export type LayerPart = { bytes: Uint8Array; isWaiting?: boolean };
export type RegistryPause = z.output<typeof registryPause>;

export type NetFinding = z.output<typeof netFinding>;
export type NetNodeReport = z.output<typeof netNodeReport>;
/** The output of `shoal net doctor`. */
export type NetReport = {
  /** Whether the whole cluster or only the local node was checked. In the second case, `note` explains why. */
  scope: "cluster" | "node";
  note?: string;
  /** Findings about the cluster as a whole. */
  cluster: NetFinding[];
  nodes: { nodeId: NodeId; hostname: string; findings: NetFinding[] }[];
  checks: number;
  warnings: number;
  errors: number;
};

export type PortConnections = z.output<typeof portConnections>[number];
export type NodeConnections = NodeResult<"net-count">;

export type ResourceUsage = z.output<typeof usage>;
export type TaskUsage = z.output<typeof taskUsage>;
export type UsagePoint = z.output<typeof usagePoint>;
export type LocalUsage = z.output<typeof nodeUsage>;
export type HostUsage = NonNullable<LocalUsage["host"]>;
export type NodeUsage = NodeResult<"use-here">;

/** A manager's report on its own health. */
export type ManagerStatus = {
  version: string;
  /** The file system that holds the data directory. */
  disk?: { state: "ok" | "low" | "critical"; freeBytes: number };
  /** When the node certificate expires. */
  certificateEndMs?: UnixMs;
  /** When the last backup was taken on this manager. */
  backedUpAtMs?: UnixMs;
  /** When the certificate of the remote API expires. Absent if the API is not served over TCP. */
  apiCertificateEndMs?: UnixMs;
  /** The swarm error that `docker info` shows. */
  error?: string;
};
