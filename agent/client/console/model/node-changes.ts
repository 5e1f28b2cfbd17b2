/** Describes the consequences of draining, promoting or demoting a node. Pure, because it runs in the browser. */
import { majority } from "../../../../core/raft/quorum.ts";
import { plural } from "../../../../core/text.ts";
import type { OverviewService, OverviewTask } from "../../../specs/overview.ts";
import type { ManagerState } from "../messages/cluster.ts";

/** A service that has tasks on the node. */
export type Resident = { service: OverviewService; tasks: OverviewTask[] };
export type Consequence = { title: string; items: string[] };

/** Groups a node's tasks by service, without the tasks that are already stopping. */
export function residentsOf(
  tasks: readonly OverviewTask[],
  services: ReadonlyMap<string, OverviewService>,
): Resident[] {
  const active = tasks.filter(({ desired }) => desired !== "shutdown" && desired !== "remove");
  return [...Map.groupBy(active, ({ serviceId }) => serviceId)].flatMap(([id, own]) => {
    const service = services.get(id);
    return service ? [{ service, tasks: own }] : [];
  });
}

function isMovable({ service }: Resident): boolean {
  return !service.mode.startsWith("global") && !service.isStateful;
}

function taskCount(residents: readonly Resident[]): number {
  return residents.reduce((sum, { tasks }) => sum + tasks.length, 0);
}

function withVolumes({ service: { name, localVolumes = [] } }: Resident): string {
  return localVolumes.length === 0 ? name : `${name} (${localVolumes.join(", ")})`;
}

export function drainSummary(residents: readonly Resident[]): string {
  const moving = taskCount(residents.filter(isMovable));
  const stopping = taskCount(residents) - moving;
  if (moving + stopping === 0) return "The node has no tasks, and gets none until it is activated.";
  return [
    ...(moving > 0 ? [`${plural(moving, "task")} will be rescheduled on other nodes.`] : []),
    ...(stopping > 0 ? [`${plural(stopping, "global or stateful task")} will stop.`] : []),
    "The node gets no new tasks until it is activated.",
  ].join(" ");
}

export function drainWarnings(residents: readonly Resident[]): Consequence[] {
  const movable = residents.filter(isMovable);
  const isOnlyHere = ({ service, tasks }: Resident) => {
    const running = tasks.filter(({ state }) => state === "running").length;
    return service.mode === "replicated" && running > 0 && service.running <= running;
  };
  return [
    {
      title: "These services restart on other nodes without the data in their local volumes",
      items: movable.filter(({ service }) => service.localVolumes).map(withVolumes),
    },
    {
      title: "These stateful services are pinned to this node, and stop until it is activated",
      items: residents.filter(({ service }) => service.isStateful).map(withVolumes),
    },
    {
      title: "These services run only on this node, and will be interrupted",
      items: movable.filter(isOnlyHere).map(({ service }) => service.name),
    },
  ];
}

/** Returns how many more managers can fail. The result is negative if the cluster has lost its quorum. */
export function toleratedFailures(managers: readonly Pick<ManagerState, "isReachable">[]): number {
  return managers.filter(({ isReachable }) => isReachable).length - majority(managers.length);
}

/** Describes the fault tolerance that `managers` would have after a promotion or demotion. */
export function quorumAfter(managers: readonly Pick<ManagerState, "isReachable">[]): {
  level: "info" | "warning" | "critical";
  text: string;
} {
  if (managers.length === 0)
    return { level: "critical", text: "This is the only manager. Promote another node first." };
  const size = `The cluster will have ${plural(managers.length, "manager")}`;
  const tolerated = toleratedFailures(managers);
  if (tolerated < 0)
    return { level: "critical", text: `${size}, but too few are reachable for a quorum.` };
  if (tolerated === 0)
    return { level: "warning", text: `${size}, and will lose its quorum if one fails.` };
  const even =
    managers.length % 2 === 0
      ? ` ${managers.length} managers tolerate no more failures than ${managers.length - 1}.`
      : "";
  return { level: "info", text: `${size}, of which ${tolerated} can fail.${even}` };
}
