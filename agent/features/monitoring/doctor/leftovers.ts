/** Finds what an earlier cluster or a Docker Swarm has left in this node's engine. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { NETWORK_ID_LABEL } from "../../../../net/mesh/plan/docker-network.ts";
import type { NetFinding } from "../../../../net/rpc/methods.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { isInSwarm, listSwarmNetworks } from "../../../platform/engine/swarm.ts";
import { SWARM_LEFTOVER_REMEDY } from "../../../platform/host/beside-swarm.ts";
import {
  CLUSTER_ID_LABEL,
  isOfEarlierCluster,
  TASK_NAME_LABEL,
} from "../../../platform/host/engine-labels.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import type { NodeFacts } from "./facts.ts";
import { listNames, warning } from "./report.ts";

const Labels = z.record(z.string(), z.string());
const containersSchema = z.array(z.object({ Names: z.array(z.string()), Labels }));
const networksSchema = z.array(z.object({ Name: z.string(), Labels }));

/** Returns undefined if the engine does not respond. */
export async function readLeftovers(
  engine: Pick<Engine, "getJson">,
  clusterId: string,
): Promise<NodeFacts["leftovers"]> {
  const list = (path: string, label: string) =>
    engine.getJson(`${path}?filters=${encodeURIComponent(JSON.stringify({ label: [label] }))}`);
  try {
    const [containers, networks, swarmNetworks] = await Promise.all([
      list("/containers/json", CLUSTER_ID_LABEL),
      list("/networks", NETWORK_ID_LABEL),
      listSwarmNetworks(engine),
    ]);
    const hasLeftSwarm = swarmNetworks.length > 0 && !isInSwarm(await engine.getJson("/info"));
    return {
      // A container of an image that was committed from a task has the labels too, but not the name.
      containers: checkShape(containers, containersSchema)
        .filter((it) => isOfEarlierCluster(it.Labels, clusterId))
        .flatMap((it) =>
          it.Names.map((name) => name.slice(1)).filter(
            (name) => name === it.Labels[TASK_NAME_LABEL],
          ),
        ),
      networks: checkShape(networks, networksSchema)
        .filter((it) => isOfEarlierCluster(it.Labels, clusterId))
        .map(({ Name }) => Name),
      swarmNetworks: hasLeftSwarm ? swarmNetworks.map(({ name }) => name) : [],
    };
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

export function checkLeftovers({ leftovers }: NodeFacts): NetFinding[] {
  const { containers = [], networks = [], swarmNetworks = [] } = leftovers ?? {};
  const finding = (about: string, names: string[], seen: string, fix: string) =>
    names.length === 0
      ? []
      : [warning("leftovers", about, `${seen}: ${listNames(names.toSorted())}`, fix, names.length)];
  return [
    ...finding(
      "containers",
      containers,
      "tasks of an earlier cluster still run, and keep their ports and volumes in use",
      "remove them with docker stop and docker rm on this node",
    ),
    ...finding(
      "networks",
      networks,
      "networks of an earlier cluster keep their names and subnets in use",
      "disconnect their containers, then run docker network rm on this node",
    ),
    ...finding(
      "Docker Swarm",
      swarmNetworks,
      "the engine has left Docker Swarm, but still has its networks and their VXLAN devices",
      SWARM_LEFTOVER_REMEDY,
    ),
  ];
}
