/** Routes for /nodes. Source: Docker Engine API, tag Node; SwarmKit manager/controlapi/node.go. */
import { hasLocalData, remoteVolumeMounts } from "../../../../core/objects/local-data.ts";
import { STATEFUL_LABEL } from "../../../../core/objects/stateful.ts";
import { fenceOf } from "../../../../core/objects/lease.ts";
import { isTaskDead, type Task } from "../../../../core/objects/task.ts";
import { anonymousDataProblem } from "../../../../core/orchestrator/project-data.ts";
import { cannotStop, withSharedMounts } from "../../../../core/placement/shared-servers.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { storageOf } from "../../../../core/volumes/task-volumes.ts";
import { stopWaitMs } from "../../../../core/placement/slot.ts";
import { exclusiveWritersOn } from "../../../../core/scheduler/silent-nodes.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { clusterLevel, hasDataIdentity, nodeLevel } from "../../../../core/store/levels.ts";
import { engineOutageOf } from "../../../../core/objects/engine-outage.ts";
import { absenceProblem } from "../../../../core/objects/node-absence.ts";
import { majority } from "../../../../core/raft/quorum.ts";
import type { NodeObject, NodeSpec } from "../../../../core/objects/node.ts";
import type { RaftStatus } from "../../../../core/threads/protocol.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { readBody } from "../../../specs/request/body.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";
import {
  type Filters,
  matchesExactly,
  matchesLabels,
  matchesPrefix,
  parseFilters,
} from "../../../specs/request/filters.ts";
import { isTruthy, parseVersion } from "../../../specs/request/go-values.ts";
import { findNode, namesOf } from "../../../specs/request/lookup.ts";
import { checkImageCleanup } from "../../../specs/validate/image-cleanup.ts";
import { requireLabels } from "../../../specs/validate/new-labels.ts";
import { controlError } from "../../../specs/request/problem.ts";
import { renderNode } from "../../../specs/render/render.ts";
import { nodeSpecSchema } from "../../../specs/request/spec-schema.ts";
import { drainWaits } from "./held-tasks.ts";
import { route } from "../common/route.ts";

const FILTERS = ["id", "label", "node.label", "membership", "name", "role"] as const;
const STOP_POLL_MS = 200;

export const NODE_ROUTES = [
  route({
    method: "GET",
    path: "/nodes",
    role: "look",
    scope: "filtered",
    handler: async (c, context) => {
      const { deps } = context;
      const rawFilters = parseFilters(c.req.query("filters"), FILTERS);
      const filters = new Map([
        ...rawFilters,
        ...enumFilterOf(rawFilters, "role", ["worker", "manager"]),
        ...enumFilterOf(rawFilters, "membership", ["accepted", "pending"]),
      ]);
      const nodes = await deps.read((view) =>
        view
          .nodes()
          .filter((node) => matches(node, filters))
          .map(drainWaits(view).onNode),
      );
      const raft = await raftStatus(context);
      return c.json(nodes.map((node) => renderNode(node, raft)));
    },
  }),

  route({
    method: "GET",
    path: "/nodes/:id",
    role: "look",
    scope: "filtered",
    handler: async (c, context) => {
      const { deps } = context;
      const node = await deps.read((view) =>
        drainWaits(view).onNode(findNode(view, c.req.param("id"))),
      );
      return c.json(renderNode(node, await raftStatus(context)));
    },
  }),

  route({
    method: "POST",
    path: "/nodes/:id/update",
    role: "steer",
    scope: "cluster",
    handler: async (c, context) => {
      const { deps } = context;
      const version = parseVersion("node", c.req.query("version"));
      const parsed = await readBody(c, nodeSpecSchema);
      const spec: NodeSpec = {
        ...(parsed.Name ? { Name: parsed.Name } : {}),
        Labels: parsed.Labels,
        Role: oneOf("Role", parsed.Role, ["worker", "manager"]),
        Availability: oneOf("Availability", parsed.Availability, ["active", "pause", "drain"]),
      };
      const problem = absenceProblem(spec.Labels);
      if (problem !== undefined) throw new ClusterError("invalid-argument", problem);
      let isOwnDemotion = false;
      const proposed = proposeWithRetry(context, async () => {
        const node = await deps.read((view) => {
          const found = findNode(view, c.req.param("id"));
          if (found.spec.Role === "manager" && spec.Role === "worker")
            refuseLastManager(view, found);
          if (found.spec.Role === "worker" && spec.Role === "manager") {
            refuseOldManager(view, found);
            refuseManagerBehindNat(found);
          }
          const isDrained = spec.Availability === "drain" && found.status.state !== "down";
          const loss = isDrained && anonymousDataProblem(view.tasksByNode(found.id));
          if (loss) throw refusal(loss);
          requireLabels(view, spec.Labels, found.spec.Labels);
          checkImageCleanup(view, found, spec.Labels);
          return found;
        });
        if (node.spec.Role === "manager" && spec.Role === "worker") {
          refuseQuorumLoss(node, await deps.clusterStatus());
          isOwnDemotion = node.id === deps.localNode().nodeId;
        }
        const ifVersion = deps.specVersions.checkVersion(node, version);
        return { type: "update", table: "node", id: node.id, ifVersion, set: { spec } };
      });
      await proposed.catch((error: unknown) => {
        // Ignore the error if this manager has just demoted itself. It may stop being a manager before it receives the
        // confirmation of its own update.
        if (!isOwnDemotion || deps.localNode().isManager) throw error;
      });
      return c.body(null, 200);
    },
  }),

  route({
    method: "DELETE",
    path: "/nodes/:id",
    role: "steer",
    scope: "cluster",
    handler: async (c, context) => {
      const { deps } = context;
      const force = isTruthy(c.req.query("force"));
      if (force) await stopSharedWriters(context, c.req.param("id"), c.req.raw.signal);
      await proposeWithRetry(context, async () => {
        const node = await deps.read((view) => findNode(view, c.req.param("id")));
        const hasData = await deps.read((view) => mayHoldData(view, node.id));
        if (isManager(node)) {
          throw controlError(
            "failed-precondition",
            `node ${node.id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal`,
          );
        }
        // After a leader change, every node is unknown for a while.
        const { state } = node.status;
        const isInOutage = state === "unknown" && engineOutageOf(node) !== undefined;
        if (!force && (state === "ready" || isInOutage || (state !== "down" && hasData))) {
          throw controlError(
            "failed-precondition",
            `node ${node.id} is not down and can't be removed`,
          );
        }
        // Check the version, so that a node that was just promoted or has just reconnected is not removed.
        const { id, version } = node;
        return { type: "remove", table: "node", id, ...(force ? {} : { ifVersion: version }) };
      });
      return c.body(null, 200);
    },
  }),
];

const isManager = ({ role, managerAddr, spec }: NodeObject) =>
  role === "manager" || managerAddr !== undefined || spec.Role === "manager";

/**
 * Stops a worker's databases on shared storage, because a removed node cannot report that they have stopped. The wait
 * is bounded, so that a node cannot prevent its removal.
 * @throws {ClusterError} if the node or its engine turns out to be down, which its user may not know.
 */
async function stopSharedWriters(context: ApiContext, name: string, signal: AbortSignal) {
  const { deps } = context;
  const writersIn = (view: ClusterView) => {
    const node = findNode(view, name);
    if (node.status.state === "down" || isManager(node) || !hasDataIdentity(view)) return [];
    // Without an engine, there is nothing to wait for once this command has told a task to stop.
    return exclusiveWritersOn(view, node).flatMap(({ task }) =>
      storageOf(view, withSharedMounts(task))[0] &&
      !((task.isSuspended ?? task.desiredState === "remove") && cannotStop(node))
        ? task
        : [],
    );
  };
  const writers = await deps.read(writersIn);
  if (writers.length === 0) return;
  await proposeWithRetry(context, () =>
    deps.read((view): StoreAction[] => {
      const { id, version: ifVersion, spec } = findNode(view, name);
      const Availability = spec.Availability === "active" ? "pause" : spec.Availability;
      const set = { desiredState: "shutdown", isSuspended: true } as const;
      return [
        { type: "update", table: "node", id, ifVersion, set: { spec: { ...spec, Availability } } },
        ...writersIn(view)
          .filter((it) => !it.isSuspended && it.desiredState !== "remove")
          .map(
            (it): StoreAction => ({
              type: "update",
              table: "task",
              id: it.id,
              ifVersion: it.version,
              set,
            }),
          ),
      ];
    }),
  );
  const wait = { periodMs: STOP_POLL_MS, timeoutMs: stopWaitMs(writers), signal };
  await waitUntil(wait, () => deps.read((view) => writersIn(view).length === 0));
  await deps.read((view) => {
    const node = findNode(view, name);
    const left = cannotStop(node) ? exclusiveWritersOn(view, node) : [];
    const isOpen = ({ id }: Task) => writers.some((it) => it.id === id && fenceOf(it) === "none");
    const { task, paths } = left.find((it) => isOpen(it.task)) ?? {};
    if (task)
      throw refusal(
        `node ${node.id} has not stopped ${task.serviceName}, which may still write to ${paths?.[0]} there: power that host off, and repeat the command. To keep the node, which is now paused, run "docker node update --availability active ${node.id}"`,
      );
  });
}

/** Reports whether the node may be writing data, or has some that no other may have. */
const mayHoldData = (view: ClusterView, nodeId: string) =>
  view.volumesByNode(nodeId).some(({ stale, users }) => !stale && users.length > 0) ||
  view.images().some(({ copies }) => copies.length === 1 && copies[0] === nodeId) ||
  view
    .tasksByNode(nodeId)
    .some(
      ({ spec, status, serviceLabels }) =>
        !isTaskDead(status.state) &&
        (serviceLabels[STATEFUL_LABEL] === "true" ||
          hasLocalData(spec) ||
          remoteVolumeMounts(spec).length > 0),
    );

/**
 * Returns the Raft status, which shows manager reachability. Returns undefined on failure, so nodes can still be
 * listed.
 */
async function raftStatus(context: ApiContext): Promise<RaftStatus | undefined> {
  try {
    return await context.deps.clusterStatus();
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

function matches(node: NodeObject, filters: Filters): boolean {
  return (
    matchesPrefix(filters, "id", node.id) &&
    (!filters.has("name") || namesOf(node).some((name) => matchesPrefix(filters, "name", name))) &&
    matchesLabels(filters, "node.label", node.spec.Labels) &&
    matchesLabels(filters, "label", node.description?.Engine.Labels) &&
    matchesExactly(filters, "role", node.role) &&
    matchesExactly(filters, "membership", "accepted")
  );
}

/**
 * Validates a filter's values against `allowed`, and returns them in lower case. Swarm ignores the case of these
 * values.
 * @throws {ClusterError} with code `invalid-argument` if a value is not allowed.
 */
function enumFilterOf(
  filters: Filters,
  key: string,
  allowed: readonly string[],
): [string, string[]][] {
  const values = filters.get(key);
  if (!values) return [];
  const unknown = values.find((value) => !allowed.includes(value.toLowerCase()));
  if (unknown !== undefined) {
    throw new ClusterError("invalid-argument", `Invalid ${key} filter: '${unknown}'`);
  }
  return [[key, values.map((value) => value.toLowerCase())]];
}

function oneOf<W extends string>(field: string, value: string, allowed: readonly W[]): W {
  // The value is case-insensitive, as in Swarm.
  const match = allowed.find((match) => match === value.toLowerCase());
  if (!match) throw new ClusterError("invalid-argument", `invalid ${field}: "${value}"`);
  return match;
}

/**
 * Rejects the promotion of a node whose shoal version does not support the cluster's feature level
 * (core/store/levels.ts), because it could not act as a manager. A node that has never connected is accepted, since its
 * version is unknown.
 */
function refuseOldManager(view: ClusterView, node: NodeObject): void {
  const needed = clusterLevel(view);
  if (!node.description || nodeLevel(node) >= needed) return;
  throw controlError(
    "failed-precondition",
    `cannot promote node ${node.description.Hostname}: its version of shoal is older than the cluster's (feature level ${nodeLevel(node)}, required ${needed}); upgrade the node first`,
  );
}

/**
 * Rejects the promotion of a node behind NAT. The other managers could not connect to it, so it would never receive the
 * Raft log.
 */
function refuseManagerBehindNat({ description, dataPathAddr }: NodeObject): void {
  if (!description?.behind || description.isLetThrough) return;
  const { Hostname, behind } = description;
  throw controlError(
    "failed-precondition",
    `cannot promote node ${Hostname}: it is behind NAT (local address ${dataPathAddr}, public address ${behind}), so the other managers cannot reach it; promote another node, or forward 2377/tcp to this one and restart its agent with --advertise-addr ${behind}`,
  );
}

function refuseLastManager(view: ClusterView, node: NodeObject): void {
  const managers = view.nodes().filter((other) => other.spec.Role === "manager");
  if (managers.some((other) => other.id !== node.id)) return;
  throw controlError("failed-precondition", "attempting to demote the last manager of the swarm");
}

/** Rejects a demotion unless the remaining reachable managers form a quorum. Source: SwarmKit CanRemoveMember. */
function refuseQuorumLoss(node: NodeObject, raft: RaftStatus): void {
  const voters = raft.members.filter((member) => !member.isLearner);
  // Demoting a node that is not a Raft voter cannot affect the quorum. A node that was just promoted is not a voter
  // yet.
  if (!voters.some((member) => member.nodeId === node.id)) return;
  const remaining = voters.filter((member) => member.nodeId !== node.id);
  const reachable = remaining.filter(
    (member) => member.nodeId === raft.leaderId || member.isReachable !== false,
  );
  if (reachable.length >= majority(remaining.length)) return;
  throw controlError(
    "failed-precondition",
    "can't remove member from the raft: this would result in a loss of quorum",
  );
}
