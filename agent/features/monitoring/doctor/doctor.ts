/**
 * `shoal net doctor`: each node probes its own network, and the leader collects and compares the results.
 *
 * - The checks are read-only. The only state is a run counter, so that each run probes a different sample of targets.
 * - A node runs one check at a time, and concurrent callers share its report.
 * - A node that does not respond before the `net-check` request times out is reported as a finding.
 * - The leader validates and sanitizes each node's report before using it.
 */
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { MeshTable } from "../../../../net/endpoints/table.ts";
import type { NetFinding, NetNodeReport, NetReport } from "../../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";
import { askNode } from "../../../manager/ask-nodes.ts";
import { findNode } from "../../../specs/request/lookup.ts";
import {
  checkClock,
  checkDataPath,
  checkEngines,
  checkPartitionedNetworks,
  checkPools,
  checkServices,
  checkUnderlays,
  unresponsiveNodeFinding,
} from "./check-cluster.ts";
import { checkNode } from "./check-node.ts";
import type { NodeFacts } from "./facts.ts";
import { gatherFacts } from "./gather.ts";
import type { Probes } from "./probes.ts";
import { sortFindings, makeReport, sanitizeReport } from "./report.ts";

/** Timeout for the leader's response. */
export const DOCTOR_TIMEOUT_MS = 9_000;
/**
 * The maximum number of nodes in one report, all of which are queried in parallel. In a larger cluster, the remaining
 * nodes can be checked one at a time with `--node`.
 */
const NODES_MAX = 256;

export type NodeDoctor = {
  /** Checks this node's network. It finishes before the leader's `net-check` request times out. */
  examine(): Promise<NetNodeReport>;
};

export function createNodeDoctor(options: {
  probes: Probes;
  loadTable(): Promise<MeshTable>;
  meshStatus(timeoutMs: number): Promise<NodeFacts["mesh"]>;
  nowMs(): number;
}): NodeDoctor {
  let turn = 0;
  let running: Promise<Omit<NetNodeReport, "receivedAtMs" | "answeredAtMs">> | undefined;
  const look = async () => {
    const facts = await gatherFacts({ ...options, turn: turn++ });
    const underlay = facts.devices?.underlay;
    return {
      findings: sortFindings(checkNode(facts)),
      ...(underlay
        ? { underlayMtu: underlay.mtu, underlayPrefixLength: underlay.prefixLength }
        : {}),
    };
  };
  return {
    examine: async () => {
      const receivedAtMs = options.nowMs();
      running ??= look().finally(() => {
        running = undefined;
      });
      const found = await running;
      return { ...found, receivedAtMs, answeredAtMs: options.nowMs() };
    },
  };
}

/** Returns a report for this node only. `note` explains why the other nodes were not checked. */
export async function examineLocalNode(options: {
  doctor: NodeDoctor;
  nodeId: string;
  hostname: string;
  note: string;
}): Promise<NetReport> {
  const { nodeId, hostname, note } = options;
  const { findings } = await options.doctor.examine();
  return makeReport({ scope: "node", note, cluster: [], nodes: [{ nodeId, hostname, findings }] });
}

export type ClusterDoctorDeps = {
  read<T>(read: (view: ClusterView) => T): Promise<T>;
  sessionOf(nodeId: string): RpcConnection | undefined;
  selfId: string;
  doctor: NodeDoctor;
  nowMs(): number;
};

type NodeResult = {
  node: NodeObject;
  hostname: string;
  findings: NetFinding[];
  report?: NetNodeReport;
};

/**
 * Checks all nodes, or the node named by `ref`. Runs on the leader.
 * @throws {ClusterError} with code `not-found` or `invalid-argument` if `ref` does not identify one node. Errors from
 * `read` are passed on.
 */
export async function examineCluster(ports: ClusterDoctorDeps, ref?: string): Promise<NetReport> {
  const { nodes, cluster, leftOut } = await ports.read((view) => {
    const all = ref === undefined ? [...view.nodes()] : [findNode(view, ref)];
    const findings =
      ref === undefined
        ? [
            ...checkEngines(view),
            ...checkPools(view),
            ...checkServices(view, ports.nowMs()),
            ...checkPartitionedNetworks(view),
          ]
        : [];
    return {
      nodes: all.slice(0, NODES_MAX),
      leftOut: all.length - NODES_MAX,
      cluster: findings,
    };
  });
  const seen = await Promise.all(nodes.map((node) => examineNode(ports, node)));
  return makeReport({
    scope: "cluster",
    ...(leftOut > 0
      ? { note: `${leftOut} nodes were not checked; check each with shoal net doctor --node` }
      : {}),
    cluster: [...cluster, ...checkUnderlays(seen)],
    nodes: seen.map(({ node, hostname, findings }) => ({ nodeId: node.id, hostname, findings })),
  });
}

async function examineNode(ports: ClusterDoctorDeps, node: NodeObject): Promise<NodeResult> {
  const hostname = node.description?.Hostname ?? node.id;
  const sentAtMs = ports.nowMs();
  const local = { "net-check": () => ports.doctor.examine() };
  const outcome = await askNode({ ...ports, local }, node.id, "net-check", {});
  if ("problem" in outcome) {
    return { node, hostname, findings: [unresponsiveNodeFinding(node, hostname, outcome.problem)] };
  }
  const report = node.id === ports.selfId ? outcome.result : sanitizeReport(outcome.result);
  const gotAtMs = ports.nowMs();
  const findings = [
    ...report.findings,
    ...(node.id === ports.selfId
      ? []
      : [checkClock({ hostname, sentAtMs, gotAtMs, answer: report })]),
    ...checkDataPath(node, hostname, report.underlayPrefixLength),
  ];
  return { node, hostname, findings, report };
}
