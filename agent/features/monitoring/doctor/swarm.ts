/** Checks a node whose engine is also in a Docker Swarm. */
import { ClusterError } from "../../../../core/errors.ts";
import type { NetFinding } from "../../../../net/rpc/methods.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import {
  listSwarmContainers,
  listSwarmIngressPorts,
  readSwarmSettings,
} from "../../../platform/engine/swarm.ts";
import { BESIDE_SWARM, LEAVING_SWARM_WARNING } from "../../../platform/host/beside-swarm.ts";
import { udpCollision } from "../../../platform/host/swarm-collisions.ts";
import { listVolumeContainers } from "../../volumes/inventory/local-volumes.ts";
import type { NodeFacts } from "./facts.ts";
import { error, ok } from "./report.ts";

/** Returns undefined if the engine is in no Swarm, or does not respond. */
export async function readSwarm(engine: Engine): Promise<NodeFacts["swarm"]> {
  const settings = await readSwarmSettings(engine);
  if (!settings) return undefined;
  try {
    const [containers, users, ingressPorts = []] = await Promise.all([
      listSwarmContainers(engine),
      listVolumeContainers(engine),
      listSwarmIngressPorts(),
    ]);
    const tasks = users.filter(({ isTask, state }) => isTask && state === "running");
    const taskOf = new Map(tasks.flatMap(({ name, volumes }) => volumes.map((one) => [one, name])));
    return {
      dataPathPort: settings.dataPathPort,
      ports: [...ingressPorts, ...containers.flatMap(({ ports }) => ports)],
      sharedVolumes: containers.flatMap(({ name: container, volumes }) =>
        volumes.flatMap((volume) => {
          const task = taskOf.get(volume);
          return task === undefined ? [] : [{ volume, task, container }];
        }),
      ),
    };
  } catch (thrown) {
    if (thrown instanceof ClusterError) return undefined;
    throw thrown;
  }
}

export function checkSwarm({ swarm, dataPathPort }: NodeFacts): NetFinding[] {
  if (!swarm) return [];
  const findings = swarm.sharedVolumes.map(({ volume, task, container }) =>
    error(
      "swarm",
      `volume ${volume}`,
      `task ${task} and Docker Swarm's container ${container} both mount volume ${volume}, which can corrupt its data`,
      "remove the service from one of the two clusters now",
    ),
  );
  const collision = udpCollision(swarm.dataPathPort, dataPathPort);
  if (collision !== undefined) {
    findings.push(
      error(
        "swarm",
        "data path",
        `this host's Docker Engine is in a Docker Swarm, which also uses ${collision}, so one of the two clusters has no overlay network here`,
        `create the cluster again with --data-path-port ${BESIDE_SWARM.dataPathPort}, or take this host out of one cluster. ${LEAVING_SWARM_WARNING}`,
      ),
    );
  }
  if (findings.length > 0) return findings;
  return [
    ok("swarm", "Docker Swarm", "runs on this host too, with its own tunnel port and volumes"),
  ];
}
