/** Finds the slots that have left or lost a host directory or data directory, for `shoal why` and the alerts. */
import { hasLocalData, overlaps } from "../objects/local-data.ts";
import { isDownOrRemoved } from "../objects/node.ts";
import { replicasOf, type Service } from "../objects/service.ts";
import { DIRECTORIES_LABEL, isStateful, mayRoam, STATEFUL_LABEL } from "../objects/stateful.ts";
import { hasStarted } from "../objects/task.ts";
import { pathsOf, writerOf } from "../placement/host-directories.ts";
import { shouldRun } from "../placement/slot.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";
import { DIRECTORY_LOSS_TEXTS } from "../objects/directory-mark.ts";
import { lostDirectoriesOf } from "../volumes/directory-marks.ts";

type LeftDirectory = Advice & {
  id: string;
  service: Service;
  isWaiting: boolean;
  isRolledBack?: true;
};

/** Returns one entry for `findUndecided` for each slot that has left one in a failover or a rollback. */
export function findLeftDirectories(
  view: Pick<ClusterView, "cluster" | "node" | "serviceByName" | "tasksByService">,
): LeftDirectory[] {
  const hostOf = (id = "") => view.node(id)?.description?.Hostname;
  const found = new Map<string, LeftDirectory>();
  for (const directory of view.cluster()?.hostDirectories ?? []) {
    const { leftOn, isRolledBack, path, slot, nodeId, service: name } = directory;
    const service = (leftOn ?? isRolledBack) ? view.serviceByName(name) : undefined;
    if (!service || mayRoam(service.spec)) continue;
    const isStopped =
      replicasOf(service.spec) === 0 && overlaps(pathsOf(service.spec.TaskTemplate), path);
    const isMounted =
      (isStopped && slot === 1 && !isRolledBack) || writerOf(view, directory) !== undefined;
    if (!(isMounted ? leftOn : isRolledBack)) continue;
    const isPinned = isStateful(service.spec);
    const presentId = isPinned
      ? service.slots?.[slot]?.nodeId
      : view
          .tasksByService(service.id)
          .find((it) => shouldRun(it) && !isDownOrRemoved(view.node(it.nodeId ?? "")))?.nodeId;
    const move = (host = "NODE") => `"shoal slots move ${name} ${slot} --node ${host}"`;
    const label = (text: string) => `"docker service update --label-add ${text} ${name}"`;
    const stay = `continue without its files with ${move(hostOf(presentId ?? nodeId))}`;
    const host = hostOf(nodeId) ?? "a removed node";
    // A removed node has no hostname, and its description has spaces.
    const only = leftOn?.length === 1 && !leftOn[0]?.includes(" ") ? leftOn[0] : undefined;
    const advice = isMounted
      ? {
          text: `${name}.${slot} has left the host directory ${path} on ${leftOn?.join(" and on ")}, and now uses that on ${host}`,
          fix: `return to it with ${isPinned ? "" : `${label(`${STATEFUL_LABEL}=true`)} and `}${move(only)}, or ${stay}. If the nodes share that directory, set the label ${DIRECTORIES_LABEL}=any`,
        }
      : {
          isRolledBack: true as const,
          text: `${name}.${slot} has used the host directory ${path} on ${host} in a version that was rolled back`,
          fix: `deploy that path again, or ${stay}`,
        };
    const id = `${service.id}/${slot}/directory`;
    found.getOrInsert(id, { id, service, isWaiting: false, ...advice });
  }
  return [...found.values()];
}

/** Returns one entry for each slot whose node has found other data in its directories. One decision covers them all. */
export function findLostDirectories(
  view: Pick<ClusterView, "services" | "node" | "tasksByService">,
): LeftDirectory[] {
  return view.services().flatMap((service) => {
    const { Name } = service.spec;
    const bySlot = Map.groupBy(
      lostDirectoriesOf(view, service),
      ({ task }) => `${service.id}/${isStateful(service.spec) ? task.slot : 0}/${task.nodeId}`,
    );
    return [...bySlot].flatMap(([id, lost]) => {
      const { nodeId = "", slot = 0 } = lost[0]?.task ?? {};
      const host = view.node(nodeId)?.description?.Hostname;
      if (host === undefined) return [];
      const texts = lost.map(
        ({ path, loss }) =>
          `the host directory ${path} on ${host} ${loss.isWaiting || loss.kind === "missing" ? DIRECTORY_LOSS_TEXTS[loss.kind] : "lacks what the task before had written"}`,
      );
      const found = [...new Set(texts)].join(", and ");
      const accept = `"shoal slots move ${Name} ${slot || 1} --node ${host}"`;
      const isWaiting = lost.some(({ loss }) => loss.isWaiting);
      const advice = isWaiting
        ? {
            text: `${isStateful(service.spec) ? `${Name}.${slot}` : Name} does not start, because ${found}`,
            fix: `bring its disk back${lost.some(({ loss }) => loss.kind === "other") ? " (or unmount one that hides what the task has last written)" : ""}, or start on what is there now with ${accept}`,
          }
        : {
            text: `at a start of ${Name}, its node has found that ${found}`,
            fix: `if a disk is missing, save what the service has written since, mount the disk, and run "docker service update --force ${Name}". End this alert with ${accept}`,
          };
      return { id, service, isWaiting, ...advice };
    });
  });
}

/** Returns one entry for each slot whose image has taken it to another data directory. */
export function findLeftByImages(
  view: Pick<ClusterView, "services" | "node" | "tasksByService">,
): LeftDirectory[] {
  return view
    .services()
    .filter(({ spec }) => hasLocalData(spec.TaskTemplate))
    .flatMap((service) => {
      const { Name } = service.spec;
      const found = new Map<string, LeftDirectory>();
      // A task that has ended speaks for its slot until the next one has been checked.
      const checked = view
        .tasksByService(service.id)
        .filter((it) => it.desiredState !== "remove" && hasStarted(it))
        .sort((a, b) => a.createdAtMs - b.createdAtMs);
      for (const { slot, nodeId = "", status } of checked) {
        const id = `${service.id}/${slot || nodeId}/image`;
        const host = view.node(nodeId)?.description?.Hostname;
        found.delete(id);
        if (!status.leftData || host === undefined) continue;
        const { text, setting } = status.leftData;
        found.set(id, {
          id,
          service,
          isWaiting: false,
          text: `${Name}.${slot || host} has started without its data on ${host}: ${text}`,
          fix: `save what it has written since, and go back to the former image or migrate the data. To go on with the directory as it is, and end this alert, run "docker service update --env-add ${setting} ${Name}"`,
        });
      }
      return [...found.values()];
    });
}
