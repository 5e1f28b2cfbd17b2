/** Keeps a stateful service that is created again from losing a volume that was named after its former ID. */
import { imageOf, isBuilt } from "../../../core/placement/written-storage.ts";
import { revisedSpecsOf } from "../../../core/placement/copy-jobs.ts";
import { directoriesAt } from "../../../core/placement/host-directories.ts";
import { isOfHost, allDataOf } from "../../../core/objects/local-data.ts";
import { refusal } from "../../../core/errors.ts";
import { replicasOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf, volumesOf } from "../../../core/volumes/task-volumes.ts";

/** A pattern for any ID. No volume's name has this character. */
const ANY_ID = "?".repeat(25);

/** @throws {ClusterError} if the new service's template fits the storage of one that is gone, or among `removed`. */
export function refuseFormerId(view: ClusterView, spec: ServiceSpec, removed: string[] = []): void {
  const stack = spec.Labels?.[STACK_LABEL];
  const isGone = (name: string) => !view.serviceByName(name) || removed.includes(name);
  const templates = isStateful(spec)
    ? allDataOf(spec).filter((it) => it.includes(".Service.ID") && !isOfHost(it))
    : [];
  const isFormer = (name: string) => {
    if (name === spec.Name) return true;
    if (stack === undefined || !name.startsWith(`${stack}_`)) return false;
    const known =
      view.serviceByName(name)?.spec ??
      revisedSpecsOf(view, stack).findLast((it) => it.Name === name);
    return !known || imageOf(known) === imageOf(spec) || (isBuilt(known) && isBuilt(spec));
  };
  const paths = templates.filter((it) => it.startsWith("/"));
  const directory = directoriesAt(view, paths).find(
    ({ path, service }) =>
      paths.includes(path) && (removed.includes(service) || (isFormer(service) && isGone(service))),
  );
  if (directory)
    throw refusal(
      `service ${spec.Name} would start without the data of ${directory.service} in ${directory.path}, because it gets a new ID: put the former ID in place of {{.Service.ID}}, or name another directory to start empty`,
    );
  for (const copy of templates.length > 0 ? view.volumes() : []) {
    const users = copy.stale ? [] : copy.users.filter(({ hasLeft }) => !hasLeft);
    const former = users.find(
      ({ serviceName, slot }) =>
        isFormer(serviceName) &&
        slot <= (replicasOf(spec) ?? 0) &&
        volumesOf(nextTaskOf({ id: ANY_ID, spec }, slot), view.node(copy.nodeId)).some(
          ({ name, isWritable }) =>
            isWritable && name.includes(ANY_ID) && new Bun.Glob(name).match(copy.name),
        ),
    );
    if (former && users.every(({ serviceName }) => isGone(serviceName)))
      throw refusal(
        `service ${spec.Name} would start without the data of ${former.serviceName} in volume ${copy.name}, because it gets a new ID: put the former ID in place of {{.Service.ID}}, or, to start empty, remove that service and run "shoal volume rm ${copy.name} --node ${copy.hostname} --force"`,
      );
  }
}
