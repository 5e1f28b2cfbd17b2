/** Remembers the addresses at which this user reaches the managers of each cluster. The file is only a cache. */
import { mkdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { z } from "zod";
import { isSystemError } from "../../core/errors.ts";
import { parseJson } from "../../core/parse-json.ts";
import { writeAtomically } from "../../net/pki/atomic-file.ts";
import { dockerConfigDir, type Env } from "./docker-config.ts";

const CLUSTERS_MAX = 50;

const hostSchema = z.object({
  nodeId: z.string(),
  address: z.string(),
  isManager: z.boolean(),
  /** False if the address was derived from the one that the node advertises. */
  isGiven: z.boolean(),
});
const clusterSchema = z.object({ clusterId: z.string(), hosts: z.array(hostSchema) });
export type KnownHost = z.output<typeof hostSchema>;
export type KnownCluster = z.output<typeof clusterSchema>;

export const knownClustersPath = (env: Env) => join(dockerConfigDir(env), "shoal", "managers.json");

export function readKnownClusters(env: Env): KnownCluster[] {
  try {
    return (
      z.array(clusterSchema).safeParse(parseJson(readFileSync(knownClustersPath(env), "utf8")))
        .data ?? []
    );
  } catch (error) {
    if (isSystemError(error)) return [];
    throw error;
  }
}

/** Replaces every entry that shares an address with `cluster`. A read-only home directory must not fail a command. */
export function saveKnownCluster(cluster: KnownCluster, env: Env): void {
  const addresses = new Set(cluster.hosts.map(({ address }) => address));
  const others = readKnownClusters(env).filter(
    ({ hosts }) => !hosts.some(({ address }) => addresses.has(address)),
  );
  const text = JSON.stringify([cluster, ...others].slice(0, CLUSTERS_MAX), null, "\t");
  try {
    mkdirSync(dirname(knownClustersPath(env)), { recursive: true, mode: 0o700 });
    writeAtomically(knownClustersPath(env), `${text}\n`, 0o600);
  } catch (error) {
    if (!isSystemError(error)) throw error;
  }
}

/** Adds hosts, each of which replaces the entries with its node or its address. */
export function withHosts(cluster: KnownCluster, added: readonly KnownHost[]): KnownCluster {
  const kept = cluster.hosts.filter(
    (it) => !added.some(({ nodeId, address }) => nodeId === it.nodeId || address === it.address),
  );
  return { ...cluster, hosts: [...kept, ...added] };
}
