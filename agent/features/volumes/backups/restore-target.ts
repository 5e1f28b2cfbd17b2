/** Chooses and checks the node on which a slot is restored. No I/O. */
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { formerNodeOf } from "../../../../core/objects/recovery.ts";
import { dataBindPaths } from "../../../../core/objects/local-data.ts";
import { refusal } from "../../../../core/errors.ts";
import { isSchedulable, type NodeObject } from "../../../../core/objects/node.ts";
import { replicasOf, type Service } from "../../../../core/objects/service.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { volumeId, type VolumeUser } from "../../../../core/objects/volume.ts";
import type { SlotWithData } from "../../../../core/operations/move-users.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { backedUpVolumes, type Replica, replicasWithData } from "../../../../core/backups/slots.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { isSavedOn } from "./owners.ts";
import { tagValues } from "./snapshot-tags.ts";
import { nodeProblem } from "./steps.ts";
import type { RestoreRequest, SlotInput } from "./restore-request.ts";

/** Checks that a service which shares the restored volumes can follow them to the target. */
export function refuseStranded(
  { service, slot, volumes: own }: SlotWithData,
  target: NodeObject,
  volumes: string[],
) {
  const { Name, TaskTemplate } = service.spec;
  const to = nodeName(target);
  const name = own.find((it) => !volumes.includes(it));
  if (slot > 0 && name !== undefined)
    throw refusal(
      `service ${Name} shares the data, and would move to ${to} without its volume ${name}: move the volumes with "shoal volume move ${volumes[0]} --node ${to}", and then restore in place`,
    );
  const [directory] = isStateful(service.spec) ? dataBindPaths(TaskTemplate) : [];
  if (directory !== undefined)
    throw refusal(
      `service ${Name} shares the data, and would move to ${to} without its host directory ${directory}: restore in place`,
    );
  if (slot === 0 || !matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], target))
    throw refusal(
      `service ${Name} shares the data, but cannot follow it to ${to}: restore in place`,
    );
}

/** A host that has joined again at another address is not recognized, but its volume has more than the snapshot. */
export function refuseRejoinedHost(
  view: ClusterView,
  { spec }: Service,
  { replica: { key }, snapshot }: SlotInput,
  target: NodeObject,
  volumes: readonly string[],
): void {
  if (!isStateful(spec) || !isSavedOn(snapshot, target)) return;
  const used = volumes
    .map((name) => view.volume(volumeId({ nodeId: target.id, name })))
    .find((it) => it?.marker && !it.stale && it.users.length === 0);
  if (!used) return;
  throw refusal(
    `${nodeName(target)} already has a volume ${used.name}, which may have newer data of ${spec.Name}.${key}: use it with "shoal slots move ${spec.Name} ${key} --node ${target.id}", or replace it with "shoal volume restore ${spec.Name} --slot ${key}"`,
  );
}

/** Reports whether a task whose data is on `home` may be scheduled elsewhere, because `home` is paused or drained. */
export function couldStartElsewhere(view: ClusterView, { spec }: Service, home: NodeObject) {
  if (home.spec.Availability === "active" || isStateful(spec) || !replicasOf(spec)) return false;
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  return view.nodes().some((node) => isSchedulable(node) && matchesConstraints(Constraints, node));
}

/** Returns the other services' volumes on the node that the slot mounts, but has never had a copy or snapshot of. */
function joinedVolumes(
  view: ClusterView,
  service: Service,
  node: NodeObject,
  { replica, snapshot }: SlotInput,
): string[] {
  const isOwn = ({ serviceName }: VolumeUser) => serviceName === service.spec.Name;
  return backedUpVolumes(service, replica.slot, node).filter((name) => {
    const copy = view.volume(volumeId({ nodeId: node.id, name }));
    const isNew =
      !tagValues(snapshot, "volume").includes(name) &&
      !view.volumesByName(name).some((it) => it.users.some(isOwn));
    return isNew && copy && !copy.stale && currentUsers(view, copy).length > 0;
  });
}

/** Returns why the replica cannot move to the node. During a recovery, all nodes are paused. */
export function targetProblem(
  view: ClusterView,
  service: Service,
  node: NodeObject,
  input: SlotInput,
): string | undefined {
  const { replica, planned, kept } = input;
  if (replica.slot === 0) return "a task of a global service cannot move to another node";
  if (node.spec.Availability === "drain") return "the node is drained";
  const { Constraints = [], MaxReplicas } = service.spec.TaskTemplate.Placement ?? {};
  const isOpen = (it: NodeObject) => isSchedulable(it) && matchesConstraints(Constraints, it);
  if (!isSchedulable(node) && !isStateful(service.spec) && view.nodes().some(isOpen))
    return "the node is paused, so the task would start on an active node without its data";
  if (!matchesConstraints(Constraints, node))
    return "the node does not satisfy the service's placement constraints";
  if (
    MaxReplicas &&
    kept.length === 0 &&
    countOn(node, [...replicasWithData(view, service), ...planned]) >= Number(MaxReplicas)
  ) {
    return "the node already has the service's maximum number of replicas";
  }
  const shared = [...kept, ...joinedVolumes(view, service, node, input)];
  const copyOf = (name: string) => view.volume(volumeId({ nodeId: node.id, name }));
  const taken = backedUpVolumes(service, replica.slot, node).find((name) => {
    const copy = copyOf(name);
    const isInUse =
      copy && !copy.stale && !shared.includes(name) && copy.users.some(({ hasLeft }) => !hasLeft);
    return isInUse || planned.some((it) => it.nodeId === node.id && it.volumes.includes(name));
  });
  if (taken === undefined) return undefined;
  const copy = copyOf(taken);
  const isSpare = copy && currentUsers(view, copy).every(({ hasLeft }) => hasLeft);
  const otherwise = isSpare ? ', or delete that copy with "shoal volume rm --force"' : "";
  return `another replica or service uses volume ${taken} there, or did so last: choose another node${otherwise}`;
}

const countOn = (node: NodeObject, replicas: readonly Replica[]) =>
  replicas.filter(({ nodeId }) => nodeId === node.id).length;

/** Prefers the node with the hostname on which the snapshot was taken, then active nodes, and spreads the slots. */
export function chooseNode(
  view: ClusterView,
  { service, newVolume }: RestoreRequest,
  input: SlotInput,
): NodeObject {
  const verdicts = view
    .nodes()
    .filter((node) => nodeProblem(node) === undefined)
    .map((node) => ({
      node,
      problem: newVolume === undefined ? targetProblem(view, service, node, input) : undefined,
    }));
  // A new volume can be anywhere, but the service may have to mount it.
  const { Constraints = [] } = service.spec.TaskTemplate.Placement ?? {};
  const { successorId } = formerNodeOf(view.cluster(), input.replica.nodeId) ?? {};
  const replicas = [...replicasWithData(view, service), ...input.planned];
  const [best] = verdicts
    .filter(({ problem }) => problem === undefined)
    .map(({ node }) => ({
      node,
      eligible: Number(matchesConstraints(Constraints, node)),
      joined: joinedVolumes(view, service, node, input).length,
      namesake: Number(successorId ? node.id === successorId : isSavedOn(input.snapshot, node)),
      active: Number(node.spec.Availability === "active"),
      neighbours: countOn(node, replicas),
      volumes: view.volumesByNode(node.id).length,
    }))
    .sort(
      (a, b) =>
        b.eligible - a.eligible ||
        b.joined - a.joined ||
        b.namesake - a.namesake ||
        b.active - a.active ||
        a.neighbours - b.neighbours ||
        a.volumes - b.volumes,
    );
  if (best) return best.node;
  const reasons = verdicts.slice(0, 3).map(({ node, problem }) => `${nodeName(node)}: ${problem}`);
  const excluding = Constraints.find((it) =>
    verdicts.every(({ node }) => !matchesConstraints([it], node)),
  );
  const lift =
    verdicts[0] && excluding
      ? ` or lift its constraint (docker service update --detach --constraint-rm '${excluding}' ${service.spec.Name}),`
      : "";
  throw refusal(
    `no node can take ${service.spec.Name}.${input.replica.key} (${reasons.join("; ") || "none is ready"}): add or label a node that can,${lift} and restore again`,
  );
}
