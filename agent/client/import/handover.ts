/** Stops a group in one cluster, and waits for it to run in the other. Both directions use these steps. */
import { ClusterError } from "../../../core/errors.ts";
import { msOf } from "../../../core/objects/object-meta.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import type { Progress } from "../progress.ts";
import { type Caller, engineCaller, filterQuery, mapLimited, remove, waitOut } from "./calls.ts";
import type { DockerContainer, DockerNetwork, DockerTask } from "./docker-objects.ts";
import { containerName, ownerOf } from "./groups.ts";
import type { Group, SavedService } from "./records.ts";
import { isRunning } from "./slots.ts";
import type { Session } from "./survey.ts";
import type { Auths } from "./translate.ts";

export type Options = {
  /** The limit for stopping, in addition to the longest stop grace period, and again for starting. */
  timeoutMs: number;
  /** How long the same tasks must keep running. */
  stableMs: number;
  auths: Auths;
  progress: Progress;
};

const GRACE_NS_DEFAULT = 10_000_000_000;
const SERVICE_NAME_LABEL = "com.docker.swarm.service.name";

export function stopTimeoutMs({ Services }: Group, { timeoutMs }: Options): number {
  const graceNs = Services.map(
    ({ Spec }) => Spec.TaskTemplate.ContainerSpec.StopGracePeriod ?? GRACE_NS_DEFAULT,
  );
  return timeoutMs + Math.max(0, ...graceNs.map(msOf));
}

/** Returns a task of these services that its node has not reported as stopped. */
export async function liveTask(call: Caller, serviceIds: readonly string[]) {
  // A filter would fail, because it looks the removed services up.
  const tasks = await call<DockerTask[]>("/tasks");
  return tasks.find(
    ({ ServiceID, Status }) => serviceIds.includes(ServiceID) && !isTaskDead(Status.State),
  );
}

/**
 * Removes a group's services and networks from one cluster. It returns only after that cluster has no task left that
 * could start, and every host's engine has confirmed that the containers and networks are gone.
 * @throws {ClusterError} with code `deadline` if it has no such confirmation in time.
 */
export async function stopGroup(
  session: Session,
  group: Group,
  from: { cluster: "Swarm" | "shoal"; serviceIds: string[]; networkIds: string[] },
  options: Options,
): Promise<void> {
  const { cluster, serviceIds, networkIds } = from;
  const call = cluster === "Swarm" ? session.callSwarm : session.callShoal;
  const timeoutMs = stopTimeoutMs(group, options);
  const removeAll = (path: string, ids: readonly string[]) =>
    mapLimited(ids, (id) => waitOut(timeoutMs, () => remove(call, `${path}/${id}`)));
  const onEveryHost = (check: (engine: Caller) => Promise<string | undefined>) =>
    mapLimited(session.hosts, (host) =>
      waitOut(timeoutMs, async () => {
        const obstacle = await check(engineCaller(session.api, host));
        return obstacle && `${obstacle} on ${host.name}`;
      }),
    );

  await removeAll("/services", serviceIds);
  await waitOut(timeoutMs, async () => {
    const task = await liveTask(call, serviceIds);
    if (!task) return undefined;
    const host = session.hosts.find(({ id, swarmNode }) =>
      [id, swarmNode?.ID].includes(task.NodeID),
    );
    return `${cluster} has not confirmed that task ${task.ID} on ${host?.name ?? "an unknown node"} has stopped`;
  });
  await onEveryHost(async (engine) => {
    const containers = await engine<DockerContainer[]>("/containers/json");
    const running = containers.find(
      (container) => ownerOf(container)?.cluster === cluster && belongsTo(group, container),
    );
    return running && `${cluster}'s container ${containerName(running)} is still running`;
  });
  if (group.Networks.length === 0) return;
  await removeAll("/networks", networkIds);
  await onEveryHost(async (engine) => {
    const networks = await engine<DockerNetwork[]>("/networks");
    const left = networks.find(({ Name }) => group.Networks.some((one) => one.Name === Name));
    return left && `network ${left.Name} still exists`;
  });
}

function belongsTo({ Services, Volumes }: Group, { Labels, Mounts }: DockerContainer): boolean {
  return (
    Services.some(({ Spec }) => Spec.Name === Labels?.[SERVICE_NAME_LABEL]) ||
    (Mounts ?? []).some(({ Name }) => Name !== undefined && Volumes.includes(Name))
  );
}

/**
 * Waits until each service runs as many tasks as it did before, and the same tasks have run for the stability period.
 * Returns the time at which that period began.
 * @throws {ClusterError} with code `deadline` and the latest task error.
 */
export async function waitUntilRunning(
  call: Caller,
  services: readonly SavedService[],
  { timeoutMs, stableMs }: Options,
): Promise<number> {
  const expected = services.filter(({ Running }) => Running > 0);
  if (expected.length === 0) return performance.now();
  /** By task ID, when it was first seen running. */
  const seenAtMs = new Map<string, number>();
  let upSinceMs = 0;
  await waitOut(timeoutMs + stableMs, async () => {
    const tasksOf = ({ Spec }: SavedService) =>
      call<DockerTask[]>(`/tasks?${filterQuery({ service: [Spec.Name] })}`);
    const lists = await mapLimited(expected, tasksOf);
    const nowMs = performance.now();
    const states = expected.map(({ Spec, Running }, index) => {
      const tasks = lists[index] ?? [];
      const times = tasks.filter(isRunning).map(({ ID }) => seenAtMs.getOrInsert(ID, nowMs));
      const sinceMs = times.sort((a, b) => a - b)[Running - 1] ?? Number.POSITIVE_INFINITY;
      const count = times.length < Running ? `${times.length} of ${Running}` : "unstable";
      return {
        sinceMs,
        text: `service ${Spec.Name} has ${count} running tasks${lastError(tasks)}`,
      };
    });
    const worst = states.reduce((a, b) => (b.sinceMs > a.sinceMs ? b : a));
    upSinceMs = worst.sinceMs;
    return nowMs - upSinceMs >= stableMs ? undefined : worst.text;
  });
  return upSinceMs;
}

function lastError(tasks: readonly DockerTask[]): string {
  const failed = tasks.filter(({ Status }) => Status.Err);
  const byAge = failed.toSorted(
    (a, b) => Date.parse(a.Status.Timestamp) - Date.parse(b.Status.Timestamp),
  );
  const error = byAge.at(-1)?.Status.Err;
  return error === undefined ? "" : ` (${error})`;
}

/** Runs `step`, and returns the message of its ClusterError, if any. */
export async function failureOf(step: () => Promise<unknown>): Promise<string | undefined> {
  try {
    await step();
    return undefined;
  } catch (error) {
    if (error instanceof ClusterError) return error.message;
    throw error;
  }
}

export function secondsSince(startMs: number, endMs: number): number {
  return Math.round((endMs - startMs) / 100) / 10;
}
