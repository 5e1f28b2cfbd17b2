/** Finds the decision about data that a replica would wait for, which a one-off command must not make in its place. */
import type { NodeId, UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { findContest } from "../placement/contest.ts";
import { findDataPlaces } from "../placement/data-places.ts";
import { givenUpBy, pinnedNodeOf } from "../placement/stateful.ts";
import { type Advice, dataElsewhere, volumeObstacles } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf } from "../volumes/task-volumes.ts";
import { awaitsData, recoveryWait } from "./held.ts";
import { nameOf } from "./home.ts";
import { jobWait } from "./near-data.ts";
import { leaseWait, silentNodeWait } from "./silent-nodes.ts";
import { jobPlaces } from "../placement/job-places.ts";

/** `nodeId` is where the command gets its volumes, if that is known. The command's own task meets temporary waits. */
export function replicaWait(
  whole: ClusterView,
  stored: Service,
  { slot, nodeId }: { slot: number; nodeId?: NodeId | undefined },
  nowMs: UnixMs,
): Advice | undefined {
  const { view, service } = withReplica(whole, stored, slot);
  const [task, places] = [nextTaskOf(service, slot), findDataPlaces(view)];
  const pinnedId = pinnedNodeOf(view, service, slot, nowMs);
  const wait =
    (awaitsData(view, service) ? recoveryWait(view, service, slot) : undefined) ??
    silentNodeWait(view, task) ??
    leaseWait(view, task) ??
    (pinnedId === undefined ? findContest(view, places, task) : undefined);
  const node = view.node(pinnedId ?? nodeId ?? "");
  if (wait ?? !node) return wait;
  const obstacle = volumeObstacles(view, task)?.(node);
  if (obstacle && !obstacle.isTemporary) return obstacle;
  const owned = jobPlaces(view, places, task);
  const shared = owned.length > 0 ? owned : places.of(task).filter(({ kind }) => kind === "shared");
  const isJobAway = task.jobIteration !== undefined && shared.every((it) => it.nodeId !== node.id);
  const away = isJobAway && slot > 0 ? jobWait(view, task, shared) : undefined;
  if (away)
    return {
      text: `it would run on ${nameOf(node)}, but ${away.text}`,
      fix: "run it as a command of that service",
    };
  const isGivenUp = (id: NodeId) => {
    // A new slot does not wait for a node that its constraints exclude.
    const holder = pinnedId === undefined ? view.node(id) : undefined;
    if (holder && !matchesConstraints(task.spec.Placement?.Constraints ?? [], holder)) return true;
    return givenUpBy(view, service, slot, nowMs)(id);
  };
  return isStateful(service.spec) ? dataElsewhere(view, places, task, node, isGivenUp) : undefined;
}

/** Returns the state once the commands have ended, and the service has been scaled up to include the slot. */
function withReplica(whole: ClusterView, stored: Service, slot: number) {
  const { spec } = stored;
  const isAbsent = (spec.Mode.Replicated?.Replicas ?? slot) < slot;
  const Mode = isAbsent ? { Replicated: { Replicas: slot } } : spec.Mode;
  const service: Service = { ...stored, spec: { ...spec, Mode } };
  const view: ClusterView = {
    ...whole,
    service: (id) => (id === service.id ? service : whole.service(id)),
    services: () => whole.services().filter(({ oneOff }) => !oneOff),
    tasks: () => whole.tasks().filter(({ runsAs }) => !runsAs),
  };
  return { view, service };
}
