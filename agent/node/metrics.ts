/**
 * Renders the node's metrics in the Prometheus text format 0.0.4. They are collected on request from local state, so
 * they need no quorum.
 */
import { massDisconnectedNodes } from "../../core/dispatcher/absence.ts";
import type { NodeState } from "../../core/objects/node.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { type ProxyMetrics, type RouteMetrics, STATUS_CLASSES } from "../../net/proxy/status.ts";
import type { CertificateSample } from "../features/ingress/certificates/metrics.ts";
import type { LocalNode } from "./lifecycle/node-api.ts";

export type NodeMetrics = {
  version: string;
  node: LocalNode;
  isSessionOpen: boolean;
  /** The Raft status, on managers only. Replication progress and reachability are included only on the leader. */
  raft?: RaftStatus;
  /** The number of nodes in each state, from this manager's copy of the cluster state. Absent on workers. */
  nodes?: NodeCounts;
  /** The certificate of each routed hostname. Absent on workers, and while ingress is disabled. */
  ingressCertificates?: CertificateSample[];
  /**
   * How many routes, devices and firewall rules the agent has restored after something else changed them, by kind.
   * Counted since the agent started. Absent outside a cluster.
   */
  meshRepairs?: Record<string, number>;
  /** New connections that this node has load-balanced, by service and by virtual IP or published port. */
  connections?: { serviceName: string; family: string; face: string; connections: number }[];
  /** Present while HTTP ingress is enabled. */
  proxy?: ProxyMetrics;
  residentBytes: number;
  uptimeSeconds: number;
};

export type NodeCounts = { states: Record<NodeState, number>; inWave: number };

export function nodeCounts(view: ClusterView): NodeCounts {
  const states = { ready: 0, unknown: 0, disconnected: 0, down: 0 };
  for (const node of view.nodes()) states[node.status.state] += 1;
  return { states, inWave: massDisconnectedNodes(view).length };
}

type Labels = Record<string, string>;
type Sample = { labels?: Labels; value: number };

/** Renders each metric as its HELP line, its TYPE line and its samples. */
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
  add("shoal_info", "gauge", "Always 1; the labels give the version, node ID and cluster ID.", [
    {
      labels: { version: metrics.version, node: node.nodeId ?? "", cluster: node.clusterId ?? "" },
      value: 1,
    },
  ]);
  add("shoal_node_state", "gauge", "Always 1; the label gives the node's current state.", [
    { labels: { state: node.state }, value: 1 },
  ]);
  add("shoal_session_open", "gauge", "Whether the session with the leader is open.", [
    { value: Number(metrics.isSessionOpen) },
  ]);
  add("shoal_process_resident_bytes", "gauge", "Resident memory of the agent.", [
    { value: metrics.residentBytes },
  ]);
  add("shoal_process_uptime_seconds", "gauge", "Time since the agent started.", [
    { value: metrics.uptimeSeconds },
  ]);
  const { certificate } = node;
  if (certificate) {
    add("shoal_certificate_end_seconds", "gauge", "Expiry of the node certificate, as Unix time.", [
      { value: Math.floor(certificate.notAfterMs / 1_000) },
    ]);
    add(
      "shoal_certificate_renewal_failures_total",
      "counter",
      "Failed attempts to renew the node certificate.",
      [{ value: certificate.failureCount }],
    );
  }
  if (node.apiCertificate) {
    add(
      "shoal_api_certificate_end_seconds",
      "gauge",
      "Expiry of the API's TLS certificate, as Unix time.",
      [{ value: Math.floor(node.apiCertificate.notAfterMs / 1_000) }],
    );
  }
  if (raft) {
    const voters = raft.members.filter((member) => !member.isLearner);
    add("shoal_raft_term", "gauge", "Current Raft term.", [{ value: raft.term }]);
    add("shoal_raft_is_leader", "gauge", "Whether this manager is the leader.", [
      { value: Number(raft.isLeader) },
    ]);
    add("shoal_raft_has_leader", "gauge", "Whether this manager knows of a leader.", [
      { value: Number(raft.leaderId !== undefined) },
    ]);
    add("shoal_raft_commit_index", "gauge", "Index of the last Raft entry known to be committed.", [
      { value: raft.commitIndex },
    ]);
    add("shoal_raft_applied_index", "gauge", "Index of the last Raft entry applied to the state.", [
      { value: raft.appliedIndex },
    ]);
    add("shoal_raft_voters", "gauge", "Number of voting managers.", [{ value: voters.length }]);
    const labelsOf = (member: { nodeId: string; addr: string }) => ({
      member: member.nodeId,
      addr: member.addr,
    });
    add(
      "shoal_raft_member_reachable",
      "gauge",
      "Leader only: whether the member responded within an election timeout.",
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
      "Nodes that became unreachable together with many others, and whose tasks are therefore not rescheduled yet.",
      [{ value: inWave }],
    );
  }
  const { ingressCertificates = [] } = metrics;
  add(
    "shoal_ingress_certificate_expiry_seconds",
    "gauge",
    "Expiry of a routed hostname's certificate as Unix time, or 0 if it has none. Managers only.",
    ingressCertificates.map(({ labels, expirySeconds }) => ({ labels, value: expirySeconds })),
  );
  add(
    "shoal_ingress_certificate_failures",
    "gauge",
    "Consecutive failed attempts to obtain a routed hostname's certificate. Managers only.",
    ingressCertificates.map(({ labels, failures }) => ({ labels, value: failures })),
  );
  add(
    "shoal_mesh_repairs_total",
    "counter",
    "Kernel objects that had drifted and were repaired, by kind.",
    Object.entries(metrics.meshRepairs ?? {}).map(([kind, value]) => ({ labels: { kind }, value })),
  );
  add(
    "shoal_service_connections_total",
    "counter",
    "New connections that this node has load-balanced, by virtual IP and published port.",
    (metrics.connections ?? []).map(({ serviceName, family, face, connections }) => ({
      labels: { service: serviceName, family, face },
      value: connections,
    })),
  );
  if (metrics.proxy) addProxyMetrics(add, metrics.proxy);
  return `${parts.join("\n")}\n`;
}

function addProxyMetrics(
  add: (name: string, type: "gauge" | "counter", help: string, samples: Sample[]) => void,
  { isRunning, oldWorkers, routes }: ProxyMetrics,
): void {
  const labelsOf = ({ serviceName, host, path }: RouteMetrics) => ({
    service: serviceName,
    host,
    path,
  });
  const perRoute = (read: (route: RouteMetrics) => number) =>
    routes.map((route) => ({ labels: labelsOf(route), value: read(route) }));
  add("shoal_ingress_proxy_up", "gauge", "Whether the HTTP proxy is running on this node.", [
    { value: Number(isRunning) },
  ]);
  add("shoal_ingress_old_workers", "gauge", "Replaced proxy workers that still have connections.", [
    { value: oldWorkers },
  ]);
  add(
    "shoal_ingress_responses_total",
    "counter",
    "Responses that the proxy has sent, by route and status class.",
    routes.flatMap((route) =>
      STATUS_CLASSES.map((code) => ({
        labels: { ...labelsOf(route), code },
        value: route.counters[code],
      })),
    ),
  );
  add(
    "shoal_ingress_received_bytes_total",
    "counter",
    "Bytes of the route's requests.",
    perRoute(({ counters }) => counters.receivedBytes),
  );
  add(
    "shoal_ingress_sent_bytes_total",
    "counter",
    "Bytes of the route's responses.",
    perRoute(({ counters }) => counters.sentBytes),
  );
  add(
    "shoal_ingress_retries_total",
    "counter",
    "Requests that were sent again to another task.",
    perRoute(({ counters }) => counters.retries),
  );
  add(
    "shoal_ingress_active_requests",
    "gauge",
    "Requests in flight, including WebSockets.",
    perRoute((route) => route.activeRequests),
  );
  add(
    "shoal_ingress_tasks",
    "gauge",
    "Tasks to which the proxy sends the route's requests.",
    perRoute((route) => route.tasks),
  );
  add(
    "shoal_ingress_response_seconds",
    "gauge",
    "Mean time to the response headers over the route's last 1,024 requests.",
    perRoute((route) => route.responseTimeMs / 1_000),
  );
}

function renderLabels(labels: Labels): string {
  const pairs = Object.entries(labels).map(
    ([name, value]) =>
      `${name}="${value.replaceAll("\\", "\\\\").replaceAll('"', '\\"').replaceAll("\n", "\\n")}"`,
  );
  return pairs.length === 0 ? "" : `{${pairs.join(",")}}`;
}
