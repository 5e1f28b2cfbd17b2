/** Holds back a slot that would start on another host directory than the one with its data, or beside its writer. */
import { writtenDataOf } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { allowedBy, allowingCommand, replicasOf, type Service } from "../objects/service.ts";
import { DIRECTORIES_LABEL, isStateful } from "../objects/stateful.ts";
import {
  distantDirectories,
  excludedDirectory,
  followedDirectory,
  pathsOf,
  type PresentWriter,
  possibleDirectories,
  presentWriters,
  stackOf,
  strandedDirectory,
} from "../placement/host-directories.ts";
import { pinnedNodeOf } from "../placement/stateful.ts";
import { type Advice, dataElsewhere } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";
import { nameOf } from "./home.ts";
import { areInOneFile, listedTogether } from "../placement/written-storage.ts";
import { ranBeside, takeoverWait } from "./takeover.ts";
import { directorySlotsOf } from "../placement/job-places.ts";
import type { Task } from "../objects/task.ts";
import { shouldRun, tasksInSlot } from "../placement/slot.ts";
import { findDataPlaces } from "../placement/data-places.ts";
import { nextTaskOf } from "../volumes/task-volumes.ts";

/** Returns the decision that a slot needs if its host directory is elsewhere, or another service has it now. */
export function directoryAdvice(
  view: ClusterView,
  service: Service,
  slot: number,
): Advice | undefined {
  const { Name } = service.spec;
  const stranded = strandedDirectory(view, service, slot);
  if (stranded)
    return {
      text: `the slot has written to ${stranded.path} on ${nameOf(stranded.node)}, but is pinned to another node`,
      fix: reunionFix(view, service, slot, stranded.node),
    };
  const followed = followedDirectory(view, service, slot);
  if (followed && (pinnedNodeOf(view, service, slot, 0) ?? followed.node.id) !== followed.node.id)
    return {
      text: `${followed.path} has last been in use on ${nameOf(followed.node)}, and the slot would start on another node`,
      fix: reunionFix(view, service, slot, followed.node),
    };
  const excluded = excludedDirectory(view, service, slot);
  if (excluded)
    return {
      text: `service ${excluded.service} has written to ${excluded.path} on ${nameOf(excluded.node)}, which the slot's constraints exclude`,
      fix: `change the constraints, or copy the files that it needs to another node, and start it there (shoal slots move ${Name} ${slot} --node NODE)`,
    };
  // Two members of a database cluster are in one file too, but need a directory each.
  const isAsked = ({ writer, isHeir }: PresentWriter) =>
    allowedBy(writer).includes(Name) ||
    ranBeside(view, service, writer) ||
    (!isHeir && areInOneFile(view, service, writer));
  const other = presentWriters(view, service, slot).find((it) => !isAsked(it))?.writer;
  if (other)
    return {
      text: `service ${other.spec.Name} has gone on with the slot's host directory, and still writes there`,
      fix: `remove that service (docker service rm ${other.spec.Name}), ${isStateful(service.spec) ? `start on another node (shoal slots move ${Name} ${slot} --node NODE), ` : ""}or let both write there (${allowingCommand(Name, other)})`,
    };
  return choiceAdvice(view, service, slot, isAsked) ?? distantAdvice(view, service, slot, isAsked);
}

/** Holds back a job for as long as it is open on which directory the slot that it serves will start. */
export function ownerWait(view: ClusterView, task: Task): Advice | undefined {
  const waits = directorySlotsOf(view, task).map(({ service, slot, path }) => {
    const isPlaced = tasksInSlot(view, service.id, slot).some(
      (it) => shouldRun(it) && it.nodeId !== undefined && pathsOf(it.spec).includes(path),
    );
    const advice =
      isPlaced || replicasOf(service.spec) === 0
        ? undefined
        : (directoryAdvice(view, service, slot) ??
          splitAdvice(view, service, slot) ??
          takeoverAdvice(view, service, slot));
    return (
      advice && {
        ...advice,
        text: `the job needs the data of ${service.spec.Name}.${slot}, but ${advice.text}`,
      }
    );
  });
  return waits.find((it) => it !== undefined);
}

function takeoverAdvice(view: ClusterView, service: Service, slot: number): Advice | undefined {
  const wait = takeoverWait(view, nextTaskOf(service, slot));
  return wait && "fix" in wait ? wait : undefined;
}

/** No node has both the slot's directory and a volume that has gone elsewhere. */
function splitAdvice(view: ClusterView, service: Service, slot: number): Advice | undefined {
  const node = view.node(service.slots?.[slot]?.nodeId ?? "");
  const isGivenUp = (id: string) => service.slots?.[slot]?.mayLackData ?? !view.node(id);
  return (
    node && dataElsewhere(view, findDataPlaces(view), nextTaskOf(service, slot), node, isGivenUp)
  );
}

type IsAsked = (other: PresentWriter) => boolean;

function distantAdvice(view: ClusterView, service: Service, slot: number, isAsked: IsAsked) {
  const nodeOfSlot = () => pinnedNodeOf(view, service, slot, 0);
  const distant = distantDirectories(view, service, slot, nodeOfSlot).find(
    ({ writer }) => !writer || !isAsked({ writer, isHeir: false }),
  );
  if (!distant) return undefined;
  return {
    text: `service ${distant.service} has written to ${distant.path} on ${nameOf(distant.node)}, and the slot would start on another node's directory`,
    fix: reunionFix(view, service, slot, distant.node),
  };
}

/** Says how a slot gets the files of a directory on that node. */
function reunionFix(view: ClusterView, service: Service, slot: number, node: NodeObject): string {
  const own = view.node(pinnedNodeOf(view, service, slot, 0) ?? "");
  const move = (to: NodeObject) =>
    `shoal slots move ${service.spec.Name} ${slot} --node ${nameOf(to)}`;
  if (!own || writtenDataOf(service.spec).length <= 1)
    return `continue that data (${move(node)}), or name another node in that command to start without it`;
  // A move would leave the slot's other data behind.
  return `copy the files that it needs to ${nameOf(own)}, and start it there (${move(own)})`;
}

/** Returns the decision that a new slot needs if several directories may be its own. */
function choiceAdvice(view: ClusterView, service: Service, slot: number, isAsked: IsAsked) {
  const { Name } = service.spec;
  const possible = possibleDirectories(view, service, slot);
  const move = `shoal slots move ${Name} ${slot} --node NODE`;
  const { path } = possible[0] ?? {};
  const writers = possible.flatMap(({ writer }) => writer ?? []);
  const isDeployed = service.sentBy ?? listedTogether(view, [service.spec]);
  const former = writers.find((writer) => isDeployed && !isAsked({ writer, isHeir: false }));
  if (former)
    return {
      text: `the service may be the new name of ${former.spec.Name}, which still writes to ${path}`,
      fix: `${stackOf(former.spec) === stackOf(service.spec) ? "deploy a file with both" : `set the label ${DIRECTORIES_LABEL}=any if the nodes share that directory`}, remove that service if it has been renamed (docker service rm ${former.spec.Name}), or choose a node (${move})`,
    };
  // Beside other members, only a directory that none of them has taken is in question.
  const isFree = (node: NodeObject | undefined) =>
    writers.length === 0 || (node && !possible.some((it) => it.writer && it.node?.id === node.id));
  const free = possible.filter(({ node }) => isFree(node));
  const hosts = [...new Set(free.map(({ node }) => (node ? nameOf(node) : "a removed node")))];
  if (hosts.length < (writers.length > 0 ? 1 : 2)) return undefined;
  return {
    text: `former services of the stack have written to ${path} on ${hosts.join(" and on ")}`,
    fix: `choose the node whose data the slot continues (${move})`,
  };
}
