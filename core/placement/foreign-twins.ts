/**
 * Recognizes a stack's service in another stack, as after a project's rename or in a second deployment of its file. Both
 * may run on copies of their own, but constraints, labels and pins can later bring one to the other's copy.
 */
import { posix } from "node:path";
import { writableMountsOf } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { volumeId } from "../objects/volume.ts";
import { staysWithData } from "../objects/when-silent.ts";
import { allowedBy, allowingCommand } from "../scheduler/takeover.ts";
import {
  commonStorage,
  hasNoOtherData,
  isDataDirectory,
  isIdentical,
  runsSameProgram,
  writtenBy,
  writtenText,
} from "../scheduler/written-storage.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { directoriesAt, presentNodeOf, stackOf } from "./host-directories.ts";

export const keepsToData = (spec: ServiceSpec) =>
  isStateful(spec) || (staysWithData(spec.Labels) && (replicasOf(spec) ?? 2) <= 1);

/** Returns the service's name in its Compose file. */
export function keyOf(spec: ServiceSpec): string {
  const stack = stackOf(spec);
  return stack === undefined ? spec.Name : spec.Name.slice(stack.length + 1);
}

export function hasCommonPath(a: ServiceSpec, b: ServiceSpec): boolean {
  const pathsOf = ({ TaskTemplate }: ServiceSpec) =>
    new Set(writableMountsOf(TaskTemplate).map(({ target }) => posix.resolve("/", target)));
  return !pathsOf(a).isDisjointFrom(pathsOf(b));
}

const sharesDataDirectory = (view: ClusterView, spec: ServiceSpec, other: ServiceSpec) =>
  writableMountsOf(other.TaskTemplate).some(
    ({ source, target }) =>
      isDataDirectory(view, other, target) &&
      writableMountsOf(spec.TaskTemplate).some(
        (it) => it.source === source && it.target === target,
      ),
  );

/** Reports whether `service` is a running twin of `spec` outside its stack, and no label lets both write. */
export function isForeignTwin(view: ClusterView, spec: ServiceSpec, service: Service): boolean {
  const { spec: other, oneOff } = service;
  if (stackOf(other) === stackOf(spec) || other.Name === spec.Name) return false;
  if (oneOff || isJob(other) || replicasOf(other) === 0) return false;
  // Unrelated projects often have a service of the same name, such as `app`.
  const isTwin =
    keyOf(other) === keyOf(spec)
      ? runsSameProgram(other, spec) || hasCommonPath(other, spec)
      : isIdentical(other, spec) ||
        ([spec, other].every(keepsToData) &&
          (sharesDataDirectory(view, spec, other) ||
            (hasNoOtherData(spec, other) &&
              runsSameProgram(other, spec) &&
              hasCommonPath(other, spec))));
  return isTwin && [spec, other].some(keepsToData) && !allowedBy(service).includes(spec.Name);
}

/** Returns the services whose data is in that volume or host directory of the node. */
function tenantsOf(view: ClusterView, storage: string, nodeId: string): string[] {
  if (storage.startsWith("/"))
    return directoriesAt(view, [storage]).flatMap((it) =>
      it.path === storage && presentNodeOf(view, it) === nodeId ? it.service : [],
    );
  const { users = [], stale } = view.volume(volumeId({ nodeId, name: storage })) ?? {};
  return users.flatMap((it) => ((stale ?? it.hasLeft ?? it.isReader) ? [] : it.serviceName));
}

/** Returns a function that says why the service must not join a twin on a node. Those that share already go on. */
export function twinObstacles(view: ClusterView, { spec }: Service) {
  const isChecked = stackOf(spec) !== undefined && !isJob(spec) && hasDataIdentity(view);
  const own = isChecked ? writtenBy(spec) : [];
  if (own.length === 0) return undefined;
  return (node: NodeObject) => {
    for (const storage of own) {
      const tenants = tenantsOf(view, storage, node.id);
      const twin = (tenants.includes(spec.Name) ? [] : tenants)
        .flatMap((name) => view.serviceByName(name) ?? [])
        .find(
          (it) =>
            isForeignTwin(view, spec, it) &&
            !allowedBy({ spec }).includes(it.spec.Name) &&
            commonStorage(view, spec, it.spec).includes(storage),
        );
      if (twin)
        return {
          text: `service ${twin.spec.Name} writes to ${writtenText(storage)} on ${node.description?.Hostname ?? node.id}`,
          fix: `choose another node or other storage, remove that service, or let both write there (${allowingCommand(spec.Name, twin)})`,
          isTemporary: false,
        };
    }
    return undefined;
  };
}
