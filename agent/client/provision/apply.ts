/** Installs shoal and forms the cluster. Join tokens travel only in API requests, inside the SSH connections. */
import { ClusterError } from "../../../core/errors.ts";
import { CLEANUP_DEFAULT_LABEL } from "../../../core/objects/image-cleanup.ts";
import type { NetReport } from "../../../net/rpc/methods.ts";
import { excuseOutages } from "../../features/monitoring/doctor/report.ts";
import { checkShape } from "../../platform/host/shape.ts";
import { type ApiClient, createClusterApi } from "../api-client.ts";
import type { Progress } from "../progress.ts";
import { loginOf } from "../ssh.ts";
import { installBinary } from "./binaries.ts";
import { managerAddresses, readNodes, readSwarm } from "./cluster.ts";
import { type Host, type NodeStatus, statusSchema } from "./facts.ts";
import { isNew, type NodePlan, type Plan } from "./plan.ts";
import { onEachHost, type Problem, runScript } from "./remote.ts";

/** Longer than the agent's own timeouts for a join. */
const RESPONSE_TIMEOUT_MS = 120_000;
const READY_TIMEOUT_MS = 120_000;
/** How long errors and warnings may take to clear, because a new node may still be setting up its network. */
const SETTLE_MS = { errors: 20_000, warnings: 5_000 };
const POLL_MS = 500;

/**
 * Applies a plan without problems. Returns a manager's API once all hosts are ready nodes. Otherwise returns undefined,
 * with the failures in `plan.problems`.
 */
export async function applyPlan(plan: Plan, progress: Progress): Promise<ApiClient | undefined> {
  const { request, nodes, problems } = plan;
  const show = ({ name }: Host, text: string, detail?: string) =>
    progress.update(name, `${name}: ${text}`, detail);
  const step = async (
    hosts: readonly NodePlan[],
    failure: string,
    run: (node: NodePlan) => Promise<void>,
  ) => {
    const failed: Problem[] = [];
    await onEachHost(hosts, failed, run);
    for (const { host = "", message } of failed) {
      progress.update(host, `${host}: failed`);
      problems.push({ host, message: `${failure}: ${message}` });
    }
    return failed.length === 0;
  };

  const apis = new Map<Host, ApiClient>();
  const apiOf = (host: Host) => {
    const api = apis.get(host) ?? createClusterApi(host.root, RESPONSE_TIMEOUT_MS);
    apis.set(host, api);
    return api;
  };
  // This opens only a local socket. If that is impossible, the command fails before it has changed a host.
  const manager = plan.cluster?.api ?? (nodes[0] && apiOf(nodes[0]));
  if (!manager) return undefined;

  const isInstalled = await step(nodes, "Failed to install shoal", async (node) => {
    if (!node.binary) return;
    const text = `installing shoal ${node.binary.version}`;
    show(node, text);
    await installBinary(node, node.binary, {
      isBesideSwarm: request.isBesideSwarm,
      onProgress: (fraction) => show(node, text, `${Math.floor(fraction * 100)}% uploaded`),
    });
    show(node, "installed");
  });
  if (!isInstalled) return undefined;

  const enter = async (node: NodePlan) => {
    if (node.action !== "none") show(node, ACTIVITIES[node.action]);
    const { nodeId } = isNew(node)
      ? await enterCluster(plan, node, apiOf(node), manager)
      : (node.facts.node ?? {});
    await untilReady(manager, node, nodeId);
    node.nodeId = nodeId;
    show(node, `ready as a ${node.role}`);
  };
  // Raft changes its membership by one node at a time.
  const [managers, workers] = [
    nodes.filter((it) => it.role === "manager"),
    nodes.filter((it) => it.role === "worker"),
  ];
  for (const node of managers) {
    if (!(await step([node], "Failed to add the manager", enter))) return undefined;
  }
  return (await step(workers, "Failed to add the worker", enter)) ? manager : undefined;
}

const ACTIVITIES = { init: "creating the cluster", join: "joining", promote: "becoming a manager" };

async function enterCluster(
  plan: Plan,
  node: NodePlan,
  api: ApiClient,
  manager: ApiClient,
): Promise<NodeStatus> {
  const addresses = {
    ListenAddr: `0.0.0.0:${plan.controlPort}`,
    AdvertiseAddr: node.address,
    DataPathAddr: node.dataPathAddress,
  };
  if (node.action === "init" && plan.request.type === "create" && plan.recovery) {
    const { snapshotId, bytes } = plan.recovery.state;
    const query = new URLSearchParams({
      "listen-addr": addresses.ListenAddr,
      "advertise-addr": node.address ?? "",
      "data-path-addr": node.dataPathAddress ?? "",
      recovery: plan.request.restore?.isRehearsal ? "rehearsal" : "live",
      snapshot: snapshotId,
    });
    await api.json(`/shoal/v1/restore?${query.toString()}`, { method: "POST", body: bytes });
  } else if (node.action === "init" && plan.request.type === "create") {
    const { dataPathPort, addressPools, subnetSize } = plan.request.settings;
    const body = {
      ...addresses,
      DataPathPort: dataPathPort,
      DefaultAddrPool: addressPools,
      SubnetSize: subnetSize,
      Spec: { Labels: { [CLEANUP_DEFAULT_LABEL]: "true" } },
    };
    await api.json("/swarm/init", { method: "POST", body });
  } else {
    const { JoinTokens } = await readSwarm(manager);
    const JoinToken = node.role === "manager" ? JoinTokens.Manager : JoinTokens.Worker;
    const RemoteAddrs = managerAddresses(await readNodes(manager));
    await api.json("/swarm/join", {
      method: "POST",
      body: { ...addresses, RemoteAddrs, JoinToken },
    });
  }
  return checkShape(await api.json("/shoal/v1/status"), statusSchema).node;
}

/** Waits until the managers see the node as ready, and promotes it if it should be a manager. */
async function untilReady(
  manager: ApiClient,
  { role }: NodePlan,
  nodeId: string | undefined,
): Promise<void> {
  await poll(`the node to be a ready ${role}; see "journalctl -u shoal" on the host`, async () => {
    const node = (await readNodes(manager)).find(({ ID }) => ID === nodeId);
    if (node?.Status.State !== "ready") return undefined;
    if (role === "worker" || node.ManagerStatus?.Reachability === "reachable") return node;
    if (node.Spec.Role === "worker") {
      const path = `/nodes/${encodeURIComponent(node.ID)}/update?version=${node.Version.Index}`;
      await manager.json(path, { method: "POST", body: { ...node.Spec, Role: "manager" } });
    }
    return undefined;
  });
}

/** Repeats `read` until it returns a value. Errors are retried too, because an election makes requests fail briefly. */
async function poll<T>(what: string, read: () => Promise<T | undefined>): Promise<T> {
  const deadlineMs = performance.now() + READY_TIMEOUT_MS;
  for (;;) {
    let reason = "";
    try {
      const value = await read();
      if (value !== undefined) return value;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      reason = `. Last error: ${error.message}`;
    }
    if (performance.now() > deadlineMs)
      throw new ClusterError(
        "deadline",
        `timed out after ${READY_TIMEOUT_MS / 1_000} s waiting for ${what}${reason}`,
      );
    // Longer pauses after errors, because each failed request costs an SSH login.
    await Bun.sleep(reason === "" ? POLL_MS : 10 * POLL_MS);
  }
}

/** Runs `shoal net doctor` until it finds nothing or the time is up, and returns the last report. */
export async function checkNetwork(
  manager: ApiClient,
  { downIds = [], isRecovery = false }: { downIds?: readonly string[]; isRecovery?: boolean },
): Promise<NetReport> {
  const startedMs = performance.now();
  for (;;) {
    const response = await manager.request("/shoal/v1/net/doctor");
    const found = (await response.json()) as NetReport;
    // The services of a recovered cluster start later.
    const cluster = found.cluster.filter(({ check }) => !isRecovery || check !== "services");
    const report = excuseOutages({ ...found, cluster }, downIds);
    const settleMs = report.errors > 0 ? SETTLE_MS.errors : SETTLE_MS.warnings;
    if (report.errors + report.warnings === 0 || performance.now() - startedMs > settleMs)
      return report;
    await Bun.sleep(2 * POLL_MS);
  }
}

/**
 * Adds the SSH user to the group that may open shoal's socket. Returns false if a new login still has no access.
 * @throws {ClusterError} if the group cannot be changed.
 */
export async function grantSocketAccess({ root, target, user }: Host): Promise<boolean> {
  // Unlike usermod, gpasswd also accepts users from a directory service.
  await runScript(root, 'gpasswd -a "$1" docker', [user]);
  // A login keeps the groups that it began with.
  loginOf(target).renew();
  return (await createClusterApi(target).call("/shoal/v1/access")).ok;
}
