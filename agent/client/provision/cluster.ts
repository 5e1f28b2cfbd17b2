/** Reads the state of an existing cluster. */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { checkShape } from "../../platform/host/shape.ts";
import type { ApiClient } from "../api-client.ts";
import { statusSchema } from "./facts.ts";

const nodeSchema = z.object({
  ID: z.string(),
  Version: z.object({ Index: z.number() }),
  Spec: z.looseObject({ Role: z.enum(["manager", "worker"]) }),
  Description: z.object({ Hostname: z.string().optional() }).optional(),
  Status: z.object({ State: z.string().optional() }),
  ManagerStatus: z
    .object({ Leader: z.boolean().optional(), Reachability: z.string(), Addr: z.string() })
    .optional(),
});
export type ClusterNode = z.output<typeof nodeSchema>;

const swarmSchema = z.object({
  ID: z.string(),
  DataPathPort: z.number(),
  DefaultAddrPool: z.array(z.string()),
  SubnetSize: z.number(),
  JoinTokens: z.object({ Worker: z.string(), Manager: z.string() }),
});

const ingressSchema = z.object({
  Settings: z
    .object({ HTTPPort: z.number(), HTTPSPort: z.number(), Constraints: z.array(z.string()) })
    .optional(),
});

export type Cluster = {
  api: ApiClient;
  /** The version of the manager behind `api`. */
  version: string;
  swarm: z.output<typeof swarmSchema>;
  nodes: ClusterNode[];
  /** Undefined while ingress is disabled. */
  ingress: z.output<typeof ingressSchema>["Settings"];
};

/** @throws {ClusterError} if `api` is not a working manager, or the user is not an administrator. */
export async function readCluster(api: ApiClient): Promise<Cluster> {
  const { version } = checkShape(await api.json("/shoal/v1/status"), statusSchema);
  const swarm = await readSwarm(api);
  const ingress = await api.json("/shoal/v1/ingress").catch((error: unknown) => {
    // Managers before 0.3.0 have no ingress.
    if (error instanceof ClusterError && error.details["status"] === 404) return {};
    throw error;
  });
  const settings = checkShape(ingress, ingressSchema).Settings;
  return { api, version, swarm, nodes: await readNodes(api), ingress: settings };
}

export async function readSwarm(api: ApiClient): Promise<Cluster["swarm"]> {
  return checkShape(await api.json("/swarm"), swarmSchema);
}

export async function readNodes(api: ApiClient): Promise<ClusterNode[]> {
  return checkShape(await api.json("/nodes"), z.array(nodeSchema));
}

/** Returns the `address:port` of the reachable managers, the leader first. */
export function managerAddresses(nodes: readonly ClusterNode[]): string[] {
  return nodes
    .flatMap(({ ManagerStatus: status }) => (status?.Reachability === "reachable" ? [status] : []))
    .toSorted((a, b) => Number(b.Leader === true) - Number(a.Leader === true))
    .map(({ Addr }) => Addr);
}
