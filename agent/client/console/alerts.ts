/** What in the cluster needs a look, worst first, each with a sentence that says why. Pure; pages use it. */
import { STATUS_TEXTS } from "../../../core/frozen.ts";
import { outageRemedy } from "../../../core/objects/engine-outage.ts";
import { majority } from "../../../core/raft/quorum.ts";
import type { PictureNode, PictureService, PictureTask } from "../../specs/overview.ts";
import type { ClusterState } from "./messages.ts";
import { type Severity, silentHosts, STARTING_MS } from "./severity.ts";

export type Need = {
  /** The same one later has the same. */
  id: string;
  severity: Severity;
  title: string;
  why: string;
  /** What it is about. */
  service?: string;
  node?: string;
  /** Whose log says more. */
  failedTask?: string;
  /** What would help, beside what `shoal why` knows. */
  help?: string;
};
export type Seen = {
  nodes: readonly PictureNode[];
  services: readonly PictureService[];
  tasks: readonly PictureTask[];
  cluster: ClusterState | undefined;
};

/** How many failures, and within which time, are news of a service that runs now. */
const FAILURES = 3;
const FAILURES_WITHIN_MS = 600_000;
const RANK: Record<Severity, number> = { bad: 0, warning: 1, good: 2 };

export function needsOf(seen: Seen, nowMs: number): Need[] {
  const byService = Map.groupBy(seen.tasks, (task) => task.serviceId);
  const silent = silentHosts(seen.nodes);
  const needs = [
    ...managerNeeds(seen),
    ...seen.services.flatMap((service) =>
      serviceNeed(service, byService.get(service.id) ?? [], silent, nowMs),
    ),
    ...seen.nodes.flatMap((node) => nodeNeed(node, seen.tasks)),
    ...fullNeeds(seen),
  ];
  // The order of the kinds stays within a severity.
  return needs.sort((one, other) => RANK[one.severity] - RANK[other.severity]);
}

/** How many managers may fail before nothing can be changed any more; below 0: that is so now. */
export function sparesOf({ managers }: ClusterState): number {
  return managers.filter(({ isReachable }) => isReachable).length - majority(managers.length);
}

function managerNeeds({ cluster, nodes }: Seen): Need[] {
  if (!cluster) return [];
  const needs: Need[] = cluster.troubles.map((why) => ({
    id: `trouble ${why}`,
    severity: "bad",
    title: "The managers",
    why,
  }));
  const spares = sparesOf(cluster);
  const { managers } = cluster;
  const names = managers
    .filter(({ isReachable }) => !isReachable)
    .map(({ nodeId }) => nodes.find(({ id }) => id === nodeId)?.name ?? nodeId);
  if (names.length > 0 && spares <= 0) {
    const isLost = spares < 0;
    needs.push({
      id: "quorum",
      severity: isLost ? "bad" : "warning",
      title: isLost ? "Nothing can be changed" : "No other manager may fail",
      why: `${names.join(", ")} cannot be reached, of ${managers.length} managers`,
      help: "Start what is missing, or promote another node. What runs goes on running.",
    });
  }
  return needs;
}

/** A disk without room, or a host without memory, is no trouble yet: it is one soon, for all that runs there. */
function fullNeeds({ cluster, nodes }: Seen): Need[] {
  return (cluster?.full ?? []).flatMap(({ nodeId, what, share }) => {
    const node = nodes.find(({ id }) => id === nodeId);
    if (!node) return [];
    const percent = Math.round(share * 100);
    const isDisk = what === "disk";
    return [
      {
        id: `full ${what} ${nodeId}`,
        severity: "warning",
        title: `The ${what} of ${node.name} is ${percent} % ${isDisk ? "full" : "used"}`,
        why: isDisk
          ? "Without room no image can be pulled, and programs that write fail"
          : "When none is left, the kernel ends programs",
        node: nodeId,
        help: isDisk
          ? "There: docker system df says what takes room, docker image prune -a removes images that nobody uses"
          : "See which task uses it on the host's page; docker service update --limit-memory keeps it within bounds",
      },
    ];
  });
}

function silenceOf({ state }: PictureNode): string {
  return state === "down" ? "down" : "silent";
}

function nodeNeed(node: PictureNode, tasks: readonly PictureTask[]): Need[] {
  if (node.isEngineDown) {
    return [
      {
        id: `node ${node.id}`,
        severity: "bad",
        title: `The Docker Engine of ${node.name} is down`,
        why: node.message,
        node: node.id,
        help: `The node takes no new tasks until you ${outageRemedy(node.name)}.`,
      },
    ];
  }
  // All that there is to say of one that is heard (core/dispatcher/sessions.ts).
  if (node.state === "ready" && node.message !== "") {
    const isClock = node.message.startsWith(STATUS_TEXTS.clockSkewPrefix);
    return [
      {
        id: `node ${node.id}`,
        severity: isClock ? "warning" : "bad",
        title: isClock
          ? `The clock of ${node.name} is wrong`
          : `Other hosts do not reach the tasks of ${node.name}`,
        why: node.message,
        node: node.id,
        help: isClock
          ? "The node works all the same, by its cluster's time."
          : `Until then, have its tasks elsewhere: docker node update --availability drain ${node.name}`,
      },
    ];
  }
  if (node.state === "ready" || node.state === "unknown") return [];
  const isDown = node.state === "down";
  const here = tasks.filter(
    ({ nodeId, state }) => nodeId === node.id && state === "running",
  ).length;
  return [
    {
      id: `node ${node.id}`,
      severity: isDown ? "bad" : "warning",
      title: `${node.name} is ${silenceOf(node)}`,
      why: node.message || "it does not answer the managers",
      node: node.id,
      help: isDown
        ? `Its tasks run elsewhere where they may. Start the host, or remove it: docker node rm ${node.name}`
        : `${here} tasks there get no requests until it answers, or is given up`,
    },
  ];
}

/** Tasks that are to run, and do not as far as is heard; `unheard`: on silent hosts, and nobody has their place. */
function missingOf(
  tasks: readonly PictureTask[],
  silent: ReadonlyMap<string, PictureNode>,
): { starting: PictureTask[]; unheard: PictureTask[] } {
  const wanted = tasks.filter(({ desired }) => desired !== "shutdown" && desired !== "remove");
  const isUnheard = ({ nodeId = "" }: PictureTask) => silent.has(nodeId);
  const heard = wanted.filter((task) => !isUnheard(task));
  const places = new Set(heard.map(({ name }) => name));
  return {
    starting: heard.filter(({ state }) => state !== "running"),
    unheard: wanted.filter((task) => isUnheard(task) && !places.has(task.name)),
  };
}

function serviceNeed(
  service: PictureService,
  tasks: readonly PictureTask[],
  silent: ReadonlyMap<string, PictureNode>,
  nowMs: number,
): Need[] {
  const { id, name, running, wanted, update } = service;
  const [last] = service.failures;
  const recent = service.failures.filter(({ atMs }) => nowMs - atMs < FAILURES_WITHIN_MS);
  const about = { id: `service ${id}`, service: id, ...(last ? { failedTask: last.taskId } : {}) };
  const lastWords = last && `${last.name} on ${last.node || "no node"}: ${last.error}`;
  if (update?.state === "paused" || update?.state === "rollback_paused") {
    return [
      {
        ...about,
        severity: running === 0 && wanted > 0 ? "bad" : "warning",
        title: `The update of ${name} has stopped`,
        why: lastWords ?? update.message,
        help: "Undo it, or update again with what is mended",
      },
    ];
  }
  if (running < wanted) {
    const { starting, unheard } = missingOf(tasks, silent);
    const missing = [...starting, ...unheard];
    const oldest = Math.min(nowMs, ...missing.map(({ sinceMs }) => sinceMs));
    if (recent.length === 0 && nowMs - oldest < STARTING_MS) return [];
    const rank = {
      severity: running === 0 ? "bad" : "warning",
      title: running === 0 ? `${name} does not run` : `${name} runs ${running} of ${wanted}`,
    } as const;
    const [lost] = unheard;
    const host = silent.get(lost?.nodeId ?? "");
    if (lost && host && starting.length === 0) {
      const why = `${lost.name} is on ${host.name}, which is ${silenceOf(host)}`;
      return [{ id: about.id, service: id, node: host.id, ...rank, why }];
    }
    const waiting = starting.find(({ state }) => state === "pending" || state === "new");
    return [
      {
        ...about,
        ...rank,
        why:
          waiting && recent.length === 0
            ? waiting.message
            : (lastWords ?? starting[0]?.message ?? "its tasks are starting"),
      },
    ];
  }
  if (recent.length < FAILURES || service.mode.endsWith("job")) return [];
  return [
    {
      ...about,
      severity: "warning",
      title: `${name} fails again and again`,
      why: lastWords ?? "",
    },
  ];
}
