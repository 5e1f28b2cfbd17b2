/**
 * Checks the containers that actually run on member hosts, as reported by the engines. No address, task or stateful
 * slot may be used by two containers at once.
 */
import { TASK_ID_LABEL } from "../../../../agent/platform/host/engine-labels.ts";
import type { Report } from "../../checkers/report.ts";
import type { SimContainer } from "../engine.ts";

export function runningContainers(options: {
  report: Report;
  nowMs(): number;
  /** Returns false once the host's node has been removed, after which the cluster cannot stop its containers. */
  isMember(hostName: string): boolean;
}): {
  started(hostName: string, container: SimContainer): void;
  ended(container: SimContainer): void;
  /** Returns when the task last had a running, healthy container, or Infinity if it has one now. */
  ranUntilMs(taskId: string): number;
} {
  const running = new Map<string, { hostName: string; container: SimContainer }>();
  const endedAtMs = new Map<string, number>();
  return {
    started: (hostName, container) => {
      for (const other of running.values()) {
        if (!options.isMember(other.hostName) || !options.isMember(hostName)) continue;
        const pair = `${container.name} on ${hostName} and ${other.container.name} on ${other.hostName}`;
        if (other.container.labels[TASK_ID_LABEL] === container.labels[TASK_ID_LABEL]) {
          options.report("containers", `one task runs twice: ${pair}`);
        }
        const slot = slotOf(container);
        if (slot !== undefined && slotOf(other.container) === slot) {
          options.report("containers", `one stateful slot runs twice: ${pair}`);
        }
        for (const [network, address] of container.legs) {
          if (other.container.legs.get(network) !== address) continue;
          options.report("containers", `${address} of ${network} is used twice: ${pair}`);
        }
      }
      running.set(container.id, { hostName, container });
    },
    ended: (container) => {
      running.delete(container.id);
      const taskId = container.labels[TASK_ID_LABEL] ?? "";
      if (isWell(container)) endedAtMs.set(taskId, options.nowMs());
    },
    ranUntilMs: (taskId) => {
      const isIt = ({ container }: { container: SimContainer }) =>
        container.labels[TASK_ID_LABEL] === taskId && isWell(container);
      return [...running.values()].some(isIt) ? Infinity : (endedAtMs.get(taskId) ?? -Infinity);
    },
  };
}

function isWell({ health }: SimContainer): boolean {
  return health === undefined || health === "healthy";
}

/** Identifies a stateful container's slot. In the simulator, only those containers have a hostname. */
function slotOf({ body, labels }: SimContainer): string | undefined {
  if (body.Hostname === undefined) return undefined;
  return `${labels["com.docker.swarm.service.id"]}/${body.Hostname}`;
}
