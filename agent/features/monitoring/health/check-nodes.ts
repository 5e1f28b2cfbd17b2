/** Checks the nodes, the managers and the quorum. */
import { STATUS_TEXTS } from "../../../../core/frozen.ts";
import { outageRemedy } from "../../../../core/objects/engine-outage.ts";
import { majority } from "../../../../core/raft/quorum.ts";
import { listText } from "../../../../core/text.ts";
import { FIREWALL_PROBLEM } from "../../../platform/engine/firewall.ts";
import type { OverviewNode } from "../../../specs/overview.ts";
import type { AlertKind } from "./alert.ts";
import {
  addFinding,
  addMissing,
  type CheckContext,
  CLUSTER_SUBJECT,
  type Finding,
  MESH_CONFIRM_MS,
  nodeAlertId,
  nodeSubject,
  TUNNELS_ALERT_ID,
  wasFiring,
} from "./check.ts";
import type { ManagerObservation } from "./observations.ts";
import { hasLeft, isShutDown, isUnreachable } from "./status.ts";

/** A restart of the Docker Engine that takes less than this raises no alert. */
const ENGINE_DOWN_MS = 10_000;
/** Longer than the leader needs to mark a dead manager's node down, even after an election. */
const MANAGER_CONFIRM_MS = 20_000;
/** Long enough for a node to restart. */
const RETURN_MS = 180_000;
/** Longer than the cluster takes to raise its feature level after an upgrade. */
const FENCE_CONFIRM_MS = 120_000;
const QUORUM_ID = "quorum";
const OUTAGE_KINDS: AlertKind[] = ["node-down", "node-shut-down", "engine-down"];

export function checkNodes(context: CheckContext): void {
  checkTunnels(context);
  for (const node of context.nodes.values()) {
    if (hasLeft(node)) continue;
    const outage = outageOf(context, node);
    if (outage) addFinding(context, outage);
    checkFence(context, node);
    if (node.state === "ready") {
      checkMesh(context, node);
      checkMessage(context, node);
      continue;
    }
    const kinds: AlertKind[] = [...(outage ? [] : OUTAGE_KINDS), "node-network", "node-clock"];
    // The status message of an absent node hides its other problems. Say so only where that matters.
    if (outage && !kinds.some((kind) => wasFiring(context, `${kind}/${node.id}`))) continue;
    const reason = `${node.name} is not ready: ${node.message || "it has not connected yet"}`;
    context.unknown.push({ kinds, subject: nodeSubject(node), reason });
  }
}

function outageOf(context: CheckContext, node: OverviewNode): Finding | undefined {
  const { name, state, message, changedAtMs } = node;
  const id = nodeAlertId(node.id);
  const base = {
    id,
    subject: nodeSubject(node),
    // A drained node has no tasks to lose.
    severity: node.availability === "drain" ? "warning" : "critical",
    ...(changedAtMs === undefined ? {} : { sinceMs: changedAtMs }),
  } as const;
  if (isShutDown(node)) {
    return {
      ...base,
      kind: "node-shut-down",
      severity: "warning",
      title: `${name} ${state === "down" ? "was shut down" : "is shutting down"}`,
      reason: "Its tasks with local data wait for the host. Other tasks move where possible",
      remedy: `${node.role === "manager" ? unlockHint(context) : ""}Start the host again. If you drain or remove the node, the waiting tasks start elsewhere with empty volumes`,
    };
  }
  if (isUnreachable(node)) {
    const isDown = state === "down";
    const namesakes = [...context.nodes.values()].filter(
      (it) => it.name === name && it.id !== node.id,
    );
    const removal = `run "docker node rm ${namesakes.length > 0 ? node.id : name}"${node.role === "manager" ? " after demoting it" : ""}`;
    if (isDown && namesakes.some((it) => it.addr === node.addr && it.state === "ready"))
      return {
        ...base,
        kind: "node-down",
        severity: "warning",
        title: `The former entry of ${name} is down`,
        reason: "A host with its name and address has joined as another node",
        remedy: `Once no slot waits for it, ${removal}`,
      };
    return {
      ...base,
      kind: "node-down",
      severity: isDown ? base.severity : "warning",
      title: `${name} is ${state}`,
      reason: isDown
        ? "The node does not respond to the managers. Its tasks are rescheduled where possible"
        : `The node does not respond to the managers, and its tasks get no requests. ${whyNotRescheduled(message)}`,
      remedy: `${node.role === "manager" ? unlockHint(context) : ""}Check the host, its network and its agent. If it is gone for good, ${removal}`,
    };
  }
  if (!node.isEngineDown) return undefined;
  const isBrief = context.nowMs - (changedAtMs ?? 0) < ENGINE_DOWN_MS;
  if (isBrief && !wasFiring(context, id)) return undefined;
  return {
    ...base,
    kind: "engine-down",
    title: `The Docker Engine of ${name} is down`,
    reason: message,
    remedy: `The node takes no new tasks until you ${outageRemedy(name)}`,
  };
}

/** A locked manager cannot connect, so the others cannot tell it from one that is down. */
function unlockHint({ observations }: CheckContext): string {
  return observations.isAutolocked
    ? 'Autolock is on, so a manager that has restarted waits until you run "docker swarm unlock" on it. '
    : "";
}

function whyNotRescheduled(message: string): string {
  return message === STATUS_TEXTS.massDisconnect
    ? "They are not rescheduled yet, because most nodes became unreachable at once"
    : "They are rescheduled once the node is marked down";
}

function checkMesh(context: CheckContext, node: OverviewNode): void {
  if (node.meshProblem === undefined) return;
  addFinding(context, {
    id: `node-network/${node.id}`,
    kind: "node-network",
    severity: "critical",
    subject: nodeSubject(node),
    title: `Overlay networks and published ports may not work on ${node.name}`,
    reason: node.meshProblem,
    remedy: `Run "shoal net doctor" on ${node.name}`,
    confirmMs: MESH_CONFIRM_MS,
  });
}

function checkTunnels(context: CheckContext): void {
  const nodes = [...context.nodes.values()];
  const tunnels = nodes.flatMap(({ brokenTunnels = [] }) => brokenTunnels);
  const names = [...new Set(tunnels.map(({ name }) => name))].sort();
  const kind = "node-network";
  if (names.length > 0) {
    addFinding(context, {
      id: TUNNELS_ALERT_ID,
      kind,
      severity: "critical",
      subject: CLUSTER_SUBJECT,
      title: `No overlay traffic passes between ${names[0]}${names.length > 1 ? ", and other nodes" : ""}`,
      reason: `Probes get no response through the tunnel between ${listText(names, 5)}`,
      remedy:
        'Allow this traffic in both directions, in firewalls and security groups. Run "shoal net doctor" for details',
      sinceMs: tunnels.reduce((ms, { sinceMs }) => Math.min(ms, sinceMs), context.nowMs),
      confirmMs: MESH_CONFIRM_MS,
    });
  } else if (wasFiring(context, TUNNELS_ALERT_ID)) {
    const absent = nodes.find(
      ({ state, changedAtMs = 0 }) => state !== "ready" && context.nowMs - changedAtMs < RETURN_MS,
    );
    const reason = `The tunnels of ${absent?.name} cannot be checked until it is ready`;
    if (absent) context.unknown.push({ kinds: [kind], subject: CLUSTER_SUBJECT, reason });
  }
}

function checkFence(context: CheckContext, node: OverviewNode): void {
  if (node.fenceProblem === undefined) return;
  addFinding(context, {
    id: `node-fence/${node.id}`,
    kind: "node-fence",
    severity: "warning",
    subject: nodeSubject(node),
    title: `Tasks on ${node.name} could run twice`,
    reason: `The node cannot enforce their leases, because ${node.fenceProblem}`,
    remedy: 'See "shoal help leases"',
    confirmMs: FENCE_CONFIRM_MS,
  });
}

/** A ready node's status message describes its firewall, its clock, or both (core/dispatcher/sessions.ts). */
function checkMessage(context: CheckContext, node: OverviewNode): void {
  const { id, name, message } = node;
  if (message === "") return;
  const clockAt = `; ${message}`.lastIndexOf(`; ${STATUS_TEXTS.clockSkewPrefix}`);
  const subject = nodeSubject(node);
  if (clockAt !== 0) {
    addFinding(context, {
      id: `node-network/${id}`,
      kind: "node-network",
      severity: "critical",
      subject,
      // A host that has lost forwarding or Docker's rules still passes the traffic between tasks.
      title: message.includes(FIREWALL_PROBLEM)
        ? `Other nodes cannot reach the tasks on ${name}`
        : `The host ${name} drops traffic of its tasks`,
      reason: clockAt < 0 ? message : message.slice(0, clockAt - 2),
      remedy: `Until this is fixed, move its tasks: docker node update --availability drain ${name}`,
    });
  }
  if (clockAt < 0) return;
  addFinding(context, {
    id: `node-clock/${id}`,
    kind: "node-clock",
    severity: "warning",
    subject,
    title: `The clock of ${name} is wrong`,
    reason: `${name}: ${message.slice(clockAt)}`,
    remedy: "Enable time synchronization on the host. Meanwhile the node uses the cluster's time",
  });
}

/** Checks the managers while there is a leader. */
export function checkManagers(context: CheckContext): void {
  const { managers } = context.observations;
  if (!managers) {
    addMissing(context, "managers", ["quorum-at-risk", "manager-problem"]);
    return;
  }
  const causeIds: string[] = [];
  const names: string[] = [];
  for (const manager of managers) {
    const node = context.nodes.get(manager.nodeId);
    if (!node) continue;
    // Trust the stored state over Raft's view, which starts afresh with every leader.
    const causeId = isUnreachable(node)
      ? nodeAlertId(node.id)
      : checkManager(context, manager, node);
    if (causeId === undefined) continue;
    causeIds.push(causeId);
    names.push(node.name);
  }
  const kind = "quorum-at-risk";
  const atRisk = { id: kind, kind, severity: "warning", subject: CLUSTER_SUBJECT } as const;
  if (names.length === 0 && managers.length === 2) {
    addFinding(context, {
      ...atRisk,
      title: "The cluster loses quorum if either manager fails",
      reason: "A cluster of two managers needs both",
      remedy: 'Add a third with "docker node promote", or demote one',
    });
  }
  if (names.length === 0 || managers.length - names.length > majority(managers.length)) return;
  addFinding(context, {
    ...atRisk,
    title: "The cluster loses quorum if one more manager fails",
    reason: `Unreachable: ${names.join(", ")} (${names.length} of ${managers.length} managers)`,
    remedy: "Start the missing managers, or demote them and promote other nodes",
    causeIds,
    // Without a confirmed cause, the managers are only late. The alert of each has its own unknown check.
    isExpected: true,
  });
}

/** Checks a manager whose node is connected. Returns the ID of its alert, if it has one. */
function checkManager(
  context: CheckContext,
  { isReachable, status }: ManagerObservation,
  node: OverviewNode,
): string | undefined {
  const id = `manager/${node.id}`;
  const subject = nodeSubject(node);
  if (isReachable === true) return undefined;
  if (isReachable === undefined || (node.state !== "ready" && !node.isEngineDown)) {
    const reason = `The leader has not heard from manager ${node.name} yet`;
    context.unknown.push({ kinds: ["manager-problem"], subject, reason });
    return undefined;
  }
  addFinding(context, {
    id,
    kind: "manager-problem",
    severity: "critical",
    subject,
    title: `Manager ${node.name} does not take part in Raft`,
    reason: status?.error ?? "Its node is connected, but the leader gets no Raft messages from it",
    remedy: `Run "shoal status --pretty" on ${node.name}, and check that the other managers can reach its port 2377`,
    causeIds: [`disk/${node.id}`],
    confirmMs: MANAGER_CONFIRM_MS,
  });
  return id;
}

/** Reports a lost quorum, with the managers that the observing manager cannot reach. */
export function checkLostQuorum(context: CheckContext, lostMs: number): void {
  const { managers = [] } = context.observations;
  const missing = managers
    .filter(({ isReachable }) => isReachable === false)
    .map(({ nodeId }) => context.nodes.get(nodeId) ?? { id: nodeId, name: nodeId });
  const names = missing.map(({ name }) => name).join(", ");
  addFinding(context, {
    id: QUORUM_ID,
    kind: "quorum-lost",
    severity: "critical",
    subject: CLUSTER_SUBJECT,
    title: "Quorum lost: the cluster cannot be changed",
    reason: `This manager has no leader${missing.length === 0 ? "" : `, and cannot reach ${names} (${missing.length} of ${managers.length} managers)`}. Running tasks keep running, but are not rescheduled`,
    remedy: `${unlockHint(context)}Start the missing managers. If they are lost for good, run "docker swarm init --force-new-cluster" on a remaining manager`,
    sinceMs: context.nowMs - lostMs,
  });
  for (const node of missing) {
    addFinding(context, {
      id: nodeAlertId(node.id),
      kind: "node-down",
      severity: "critical",
      subject: nodeSubject(node),
      title: `Manager ${node.name} is unreachable`,
      reason: "This manager gets no Raft messages from it",
      causeIds: [QUORUM_ID],
    });
  }
}
