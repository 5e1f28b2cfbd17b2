/**
 * Produces Swarm's cluster events for `docker events` from the changes that this manager applies. It keeps recent
 * events for `--since`, and remembers some attributes of each object in order to report their old and new values.
 *
 * The cost is one map entry per object and one buffer entry per change. Tasks, which account for most changes, have no
 * events.
 *
 * Source: moby daemon/events.go (logNodeEvent, logServiceEvent).
 */
import type { UnixMs } from "../../core/ids.ts";
import { engineOutageOf } from "../../core/objects/engine-outage.ts";
import type { NodeObject } from "../../core/objects/node.ts";
import { replicasOf, type Service } from "../../core/objects/service.ts";
import { STACK_LABEL } from "../../core/objects/stack.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { Change } from "../../core/store/action.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { nodeName } from "../specs/request/lookup.ts";

/** How many past events are kept. */
export const PAST_EVENTS_MAX = 1_000;

export type ClusterEventType = "node" | "service" | "network" | "secret" | "config" | "stack";
export type ClusterEvent = {
  type: ClusterEventType;
  action: "create" | "update" | "remove";
  id: string;
  /**
   * The event's attributes: `name`, and a pair `<attribute>.old` and `<attribute>.new` for each changed attribute. A
   * stack has `revision` and, where they apply, `outcome`, `cause` and `restores`.
   */
  attributes: Record<string, string>;
  atMs: UnixMs;
  /** A counter that orders events within the same millisecond. */
  nanoseconds: number;
  /** The user who made the change. Docker's events do not include this. */
  by?: string;
  /** The name of the object's stack, or empty if it is in no stack. Absent for nodes. Used only by the event log. */
  stack?: string;
  /**
   * The object's image, replicas, state and similar attributes after this event. For a removal, these are the last
   * values before it. Used only by the event log.
   */
  tracked?: Record<string, string>;
};

export type ClusterEvents = {
  /** Returns the recent events, oldest first. */
  recent(): readonly ClusterEvent[];
  /** Subscribes to events and returns a function that unsubscribes. */
  listen(handler: (event: ClusterEvent) => void): () => void;
  /** Returns an existing object's name. A node has no name until it first connects to the leader. */
  nameOf(id: string): string | undefined;
};
export type ClusterEventsSink = ClusterEvents & {
  /** Loads the existing objects, at startup or after a snapshot, without emitting events. */
  seed(view: ClusterView): void;
  take(changes: readonly Change[]): void;
  /** Emits an event for the old and the new leader when leadership changes. */
  takeStatus(status: RaftStatus): void;
  /** Drops all state when this node stops being a manager. */
  clear(): void;
};

/** The last seen state of one object. `tracked` holds the attributes whose changes are reported in events. */
type TrackedObject = {
  name: string;
  tracked: Record<string, string>;
  /** Attributes included in every event of the object. */
  shown?: Record<string, string>;
  /** For services: the Raft index at which the spec was last changed. */
  specVersion?: number;
};

export function createClusterEvents(nowMs: () => UnixMs): ClusterEventsSink {
  const objects = new Map<string, TrackedObject>();
  const listeners = new Set<(event: ClusterEvent) => void>();
  let recentEvents: ClusterEvent[] = [];
  let leaderId: string | undefined;
  let lastMs = 0;
  let nanoseconds = 0;

  const emit = (event: Omit<ClusterEvent, "nanoseconds">) => {
    nanoseconds = event.atMs === lastMs ? nanoseconds + 1 : 0;
    lastMs = event.atMs;
    const numbered = { ...event, nanoseconds };
    recentEvents.push(numbered);
    // Trim in batches to avoid copying the array for every event.
    if (recentEvents.length >= 2 * PAST_EVENTS_MAX)
      recentEvents = recentEvents.slice(-PAST_EVENTS_MAX);
    for (const listener of listeners) listener(numbered);
  };

  const handleChange = (change: Change) => {
    if (!hasEvents(change)) return;
    const current = describe(change);
    const before = objects.get(change.id);
    const attributes: Record<string, string> = { name: current.name, ...current.shown };
    if (change.kind === "update" && before) {
      addChanges(attributes, before.tracked, current.tracked);
      // Emit no event if neither the spec nor any reported attribute changed, as when the allocator updates a service
      // after a spec change.
      const isSpecUnchanged =
        current.specVersion !== undefined && current.specVersion === before.specVersion;
      if (isSpecUnchanged && Object.keys(attributes).length === 1) return;
    }
    if (change.kind === "remove") objects.delete(change.id);
    else objects.set(change.id, current);
    const { createdAtMs, updatedAtMs } = change.object;
    const atMs = { create: createdAtMs, update: updatedAtMs, remove: nowMs() }[change.kind];
    const { table: type, kind: action, id, by } = change;
    const { tracked } = current;
    const stack = stackOf(change);
    emit({
      type,
      action,
      id,
      attributes,
      atMs,
      tracked,
      ...(stack === undefined ? {} : { stack }),
      ...(by === undefined ? {} : { by }),
    });
  };

  const emitLeaderEvent = (nodeId: string, isLeader: boolean) => {
    const attributes = {
      name: objects.get(nodeId)?.name ?? "",
      "leader.new": String(isLeader),
      "leader.old": String(!isLeader),
    };
    emit({ type: "node", action: "update", id: nodeId, attributes, atMs: nowMs() });
  };

  return {
    recent: () => recentEvents.slice(-PAST_EVENTS_MAX),
    listen: (handler) => {
      listeners.add(handler);
      return () => void listeners.delete(handler);
    },
    nameOf: (id) => objects.get(id)?.name || undefined,
    seed: (view) => {
      objects.clear();
      for (const node of view.nodes()) objects.set(node.id, describeNode(node));
      for (const service of view.services()) objects.set(service.id, describeService(service));
    },
    take: (changes) => {
      for (const change of changes) handleChange(change);
    },
    takeStatus: (status) => {
      if (status.leaderId === undefined || status.leaderId === leaderId) return;
      const former = leaderId;
      leaderId = status.leaderId;
      // Emit no event for the first leader seen after startup, because leadership has not changed.
      if (former === undefined) return;
      if (objects.has(former)) emitLeaderEvent(former, false);
      emitLeaderEvent(leaderId, true);
    },
    clear: () => {
      objects.clear();
      recentEvents = [];
      leaderId = undefined;
    },
  };
}

function addChanges(
  attributes: Record<string, string>,
  before: Record<string, string>,
  current: Record<string, string>,
): void {
  for (const [attribute, value] of Object.entries(current)) {
    const old = before[attribute];
    if (old === value) continue;
    attributes[`${attribute}.new`] = value;
    if (old !== undefined) attributes[`${attribute}.old`] = old;
  }
}

const EVENTFUL_TABLES = ["node", "service", "network", "secret", "config", "stack"] as const;
type EventfulChange = Extract<Change, { table: (typeof EVENTFUL_TABLES)[number] }>;

/**
 * Returns true if changes to this type of object produce events. These are the types that have events in Swarm, plus
 * stacks.
 */
function hasEvents(change: Change): change is EventfulChange {
  return EVENTFUL_TABLES.some((table) => table === change.table);
}

function describe(change: EventfulChange): TrackedObject {
  if (change.table === "node") return describeNode(change.object);
  if (change.table === "service") return describeService(change.object);
  const { Name: name } = change.object.spec;
  if (change.table !== "stack") return { name, tracked: {} };
  const {
    number = 0,
    outcome,
    failure,
    rollbackOf,
    repeats,
  } = change.object.revisions.at(-1) ?? {};
  const shown: Record<string, string> = { revision: String(number) };
  if (outcome !== undefined && outcome !== "deploying") shown["outcome"] = outcome;
  if (failure) shown["cause"] = failure.message;
  if (failure?.rollbackError !== undefined)
    shown["cause"] += `; not rolled back: ${failure.rollbackError}`;
  if (rollbackOf !== undefined) shown["restores"] = String(repeats);
  return { name, tracked: {}, shown };
}

function stackOf(change: EventfulChange): string | undefined {
  if (change.table === "node") return undefined;
  if (change.table === "stack") return change.object.spec.Name;
  return change.object.spec.Labels?.[STACK_LABEL] ?? "";
}

const REACHABILITY = { ready: "reachable", down: "unreachable" } as const;

export function describeNode(node: NodeObject): TrackedObject {
  const { state } = node.status;
  // Derive a manager's reachability from its node state (ready or down), which is the same on every manager. The real
  // Raft reachability is known only to the leader.
  const reachability =
    node.managerAddr !== undefined && (state === "ready" || state === "down")
      ? { reachability: REACHABILITY[state] }
      : {};
  const outage = engineOutageOf(node);
  const engine = outage ? { engine: outage.reason } : {};
  return {
    name: nodeName(node),
    tracked: {
      availability: node.spec.Availability,
      role: node.role,
      state,
      ...reachability,
      ...engine,
    },
  };
}

export function describeService({
  spec,
  specVersion,
  updateStatus,
}: Pick<Service, "spec" | "updateStatus"> & { specVersion?: number }): TrackedObject {
  const replicas = replicasOf(spec);
  return {
    name: spec.Name,
    ...(specVersion === undefined ? {} : { specVersion }),
    tracked: {
      image: spec.TaskTemplate.ContainerSpec.Image,
      ...(replicas === undefined ? {} : { replicas: String(replicas) }),
      ...(updateStatus === undefined ? {} : { updatestate: updateStatus.state }),
    },
  };
}
