/**
 * The node's metrics as Prometheus text (exposition format 0.0.4). Base units are in the names.
 * Gathered from what the parts know anyway: asking costs nothing in between, and needs no quorum.
 */
import { nodesInWave } from "../../core/dispatcher/absence.ts";
import type { NodeState } from "../../core/objects/node.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { ClusterView } from "../../core/store/view.ts";
import type { LocalNode } from "./lifecycle/node-api.ts";

export type NodeMetrics = {
  version: string;
  node: LocalNode;
  isSessionOpen: boolean;
  /** On managers; with progress and reachability on the leader only. */
  raft?: RaftStatus;
  /** On managers, as far as they have applied. */
  nodes?: NodeCounts;
  /** While the node is in a cluster: kernel objects mended since the start, by kind. */
  meshRepairs?: Record<string, number>;
  /** New connections that this node has balanced, by service and by its address or published port. */
  connections?: { serviceName: string; family: string; face: string; connections: number }[];
  residentBytes: number;
  uptimeSeconds: number;
};

export type NodeCounts = { states: Record<NodeState, number>; inWave: number };

export function nodeCounts(view: ClusterView): NodeCounts {
  const states = { ready: 0, unknown: 0, disconnected: 0, down: 0 };
  for (const node of view.nodes()) states[node.status.state] += 1;
  return { states, inWave: nodesInWave(view).length };
}

type Labels = Record<string, string>;
type Sample = { labels?: Labels; value: number };

/** One metric a paragraph: HELP, TYPE, samples. */
export function renderMetrics(metrics: NodeMetrics): string {
  const parts: string[] = [];
  const add = (name: string, type: "gauge" | "counter", help: string, samples: Sample[]) => {
    if (samples.length === 0) return;
    const lines = samples.map(
      ({ labels = {}, value }) => `${name}${renderLabels(labels)} ${value}`,
    );
    parts.push(`# HELP ${name} ${help}`, `# TYPE ${name} ${type}`, ...lines);
  };
  const { node, raft } = metrics;
  add("shoal_info", "gauge", "Always 1; the labels say what this is.", [
    {
      labels: { version: metrics.version, node: node.nodeId ?? "", cluster: node.clusterId ?? "" },
      value: 1,
    },
  ]);
  add("shoal_node_state", "gauge", "1 for the state that the node is in.", [
    { labels: { state: node.state }, value: 1 },
  ]);
  add("shoal_session_open", "gauge", "Whether the session with the leader is open.", [
    { value: Number(metrics.isSessionOpen) },
  ]);
  add("shoal_process_resident_bytes", "gauge", "Resident memory of the agent.", [
    { value: metrics.residentBytes },
  ]);
  add("shoal_process_uptime_seconds", "gauge", "Since the agent was started.", [
    { value: metrics.uptimeSeconds },
  ]);
  const { certificate } = node;
  if (certificate) {
    add("shoal_certificate_end_seconds", "gauge", "Unix time of the certificate's end.", [
      { value: Math.floor(certificate.notAfterMs / 1_000) },
    ]);
    add(
      "shoal_certificate_renewal_failures_total",
      "counter",
      "Attempts to have the certificate renewed that failed.",
      [{ value: certificate.failureCount }],
    );
  }
  if (node.apiCertificate) {
    add(
      "shoal_api_certificate_end_seconds",
      "gauge",
      "Unix time from which other machines cannot use the API, unless its certificate is replaced.",
      [{ value: Math.floor(node.apiCertificate.notAfterMs / 1_000) }],
    );
  }
  if (raft) {
    const voters = raft.members.filter((member) => !member.isLearner);
    add("shoal_raft_term", "gauge", "Current term.", [{ value: raft.term }]);
    add("shoal_raft_is_leader", "gauge", "Whether this manager leads.", [
      { value: Number(raft.isLeader) },
    ]);
    add("shoal_raft_has_leader", "gauge", "Whether this manager knows of a leader.", [
      { value: Number(raft.leaderId !== undefined) },
    ]);
    add("shoal_raft_commit_index", "gauge", "Last entry known to be committed.", [
      { value: raft.commitIndex },
    ]);
    add("shoal_raft_applied_index", "gauge", "Last entry applied to the state.", [
      { value: raft.appliedIndex },
    ]);
    add("shoal_raft_voters", "gauge", "Managers with a vote.", [{ value: voters.length }]);
    const labelsOf = (member: { nodeId: string; addr: string }) => ({
      member: member.nodeId,
      addr: member.addr,
    });
    add(
      "shoal_raft_member_reachable",
      "gauge",
      "Leader only: whether the member answered within an election timeout.",
      raft.members.flatMap((member) =>
        member.isReachable === undefined
          ? []
          : [{ labels: labelsOf(member), value: Number(member.isReachable) }],
      ),
    );
    add(
      "shoal_raft_member_lag_entries",
      "gauge",
      "Leader only: committed entries that the member has not acknowledged.",
      raft.members.flatMap((member) =>
        member.matchIndex === undefined
          ? []
          : [
              {
                labels: labelsOf(member),
                value: Math.max(0, raft.commitIndex - member.matchIndex),
              },
            ],
      ),
    );
  }
  if (metrics.nodes) {
    const { states, inWave } = metrics.nodes;
    add(
      "shoal_cluster_nodes",
      "gauge",
      "Nodes of the cluster by state.",
      Object.entries(states).map(([state, value]) => ({ labels: { state }, value })),
    );
    add(
      "shoal_cluster_nodes_silent_at_once",
      "gauge",
      "Nodes that fell silent with a large part of the others, and whose tasks are therefore not made elsewhere yet.",
      [{ value: inWave }],
    );
  }
  add(
    "shoal_mesh_repairs_total",
    "counter",
    "Kernel objects that were found changed and mended, by kind.",
    Object.entries(metrics.meshRepairs ?? {}).map(([kind, value]) => ({ labels: { kind }, value })),
  );
  add(
    "shoal_service_connections_total",
    "counter",
    "New connections that this node has balanced, by service address and published port.",
    (metrics.connections ?? []).map(({ serviceName, family, face, connections }) => ({
      labels: { service: serviceName, family, face },
      value: connections,
    })),
  );
  return `${parts.join("\n")}\n`;
}

function renderLabels(labels: Labels): string {
  const pairs = Object.entries(labels).map(
    ([name, value]) =>
      `${name}="${value.replaceAll("\\", "\\\\").replaceAll('"', '\\"').replaceAll("\n", "\\n")}"`,
  );
  return pairs.length === 0 ? "" : `{${pairs.join(",")}}`;
}
