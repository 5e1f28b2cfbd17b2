/** Checks the hosts and plans the changes. Nothing here changes a host. */
import { ClusterError } from "../../../core/errors.ts";
import { DEFAULT_RPC_PORT } from "../../platform/host/address.ts";
import { VERSION } from "../../platform/host/version.ts";
import type { RecoveryInfo } from "../../specs/volumes.ts";
import { type ApiClient, createClusterApi } from "../api-client.ts";
import type { Env } from "../docker-config.ts";
import { addressOf } from "../endpoint.ts";
import { chooseNodeAddresses, probe, probeTargets, selectedAddress } from "./addresses.ts";
import { type Binary, findBinary } from "./binaries.ts";
import { assignRoles, countManagers, hostProblems, nodeOf, resumeProblems } from "./checks.ts";
import { type Cluster, managerAddresses, readCluster } from "./cluster.ts";
import { contextManager, type ContextPlan } from "./context.ts";
import { type Host, inspectHost } from "./facts.ts";
import { createLogins, onEachHost, type Problem } from "./remote.ts";
import type { RecoveryPlan } from "./recovery-plan.ts";
import type { Request, RestoreSource, Role } from "./request.ts";

export type NodePlan = Host & {
  role: Role;
  action: "init" | "join" | "promote" | "none";
  /** The binary to install. Undefined if the host keeps its own. */
  binary?: Binary;
  /** Set once the node is ready. */
  nodeId?: string | undefined;
  address?: string | undefined;
  dataPathAddress?: string | undefined;
};

export type Plan = {
  request: Request;
  /** Undefined if the cluster does not exist yet. */
  cluster: Cluster | undefined;
  version: string;
  controlPort: number;
  nodes: NodePlan[];
  /** `newMembers` are the managers on which the user must join the group docker, so that each can serve the context. */
  context?: ContextPlan & { host: Host; newMembers: Host[] };
  /** Absent if the state has already been restored. */
  recovery?: RecoveryPlan;
  /** The plan may be applied only if there are none. */
  problems: Problem[];
  notes: Problem[];
};

/**
 * `api` is the cluster to extend, for `shoal node add`.
 * @throws {ClusterError} if that cluster cannot be read. All other obstacles are listed in the plan.
 */
export async function makePlan(
  request: Request,
  options: { api?: ApiClient; env: Env; hasTerminal: boolean; isDryRun?: boolean },
): Promise<Plan> {
  const problems: Problem[] = [];
  let cluster = options.api && (await readCluster(options.api));
  const logIn = createLogins(options.hasTerminal);
  // The first host goes alone, so that ssh asks only once about the key of a shared jump host.
  const logins = [
    ...(await onEachHost(request.hosts.slice(0, 1), problems, logIn)),
    ...(await onEachHost(request.hosts.slice(1), problems, logIn)),
  ];
  const hosts = await onEachHost(logins, problems, (it) => inspectHost(it, request.isBesideSwarm));
  if (!cluster) {
    const managers = hosts.filter(
      ({ facts }) => facts.node?.state === "active" && facts.node.isManager,
    );
    [cluster] = await onEachHost(managers.slice(0, 1), problems, (it) =>
      readCluster(createClusterApi(it.root)),
    );
    // Without the cluster's state, every further finding would be a guess.
    if (managers.length > 0 && !cluster) hosts.length = 0;
  }

  const existingPort = cluster && Number(managerAddresses(cluster.nodes)[0]?.split(":")[1]);
  const requestedPort = request.type === "create" ? request.settings.controlPort : undefined;
  const controlPort = existingPort || (requestedPort ?? DEFAULT_RPC_PORT);
  const roleOf = assignRoles(request, hosts, cluster);
  const nodes = hosts.map((host, index): NodePlan => {
    const [role, current] = [roleOf(host), nodeOf(host, cluster)?.Spec.Role];
    const messages = hostProblems(host, { request, hosts, cluster, controlPort, role });
    if (request.type === "add" && request.role === "worker" && current === "manager")
      messages.push(
        'This host is already a manager. To make it a worker, use "docker node demote"',
      );
    problems.push(...messages.map((message) => ({ host: host.name, message })));
    if (current !== undefined)
      return { ...host, role, action: current === role ? "none" : "promote" };
    return { ...host, role, action: !cluster && index === 0 ? "init" : "join" };
  });
  if (request.type === "create" && cluster)
    problems.push(...resumeProblems(request, hosts, cluster, controlPort));

  const version = cluster?.version ?? VERSION.version;
  const plan: Plan = { request, cluster, version, controlPort, nodes, problems, notes: [] };
  await planAddresses(plan);
  const packing = new AbortController();
  const prepareBinaries = async () => {
    await planBinaries(plan);
    // The client is idle while the first host reads the repositories. The installation reports a failure.
    if (request.type !== "create" || !request.restore || options.isDryRun || problems.length > 0)
      return;
    for (const { binary } of nodes) binary?.pack(packing.signal).catch(() => {});
  };
  await Promise.all([prepareBinaries(), planRestore(plan)]);
  planContext(plan, options.env);
  addNotes(plan);
  // The command could not exit before the compression has ended.
  if (problems.length > 0) packing.abort();
  return plan;
}

async function planRestore(plan: Plan): Promise<void> {
  const { request, cluster, nodes, problems } = plan;
  const [first, ...rest] = nodes;
  if (request.type !== "create" || !request.restore || !first) return;
  if (cluster) problems.push(...(await resumeRestoreProblems(cluster, request.restore, first)));
  if (cluster || problems.length > 0) return;
  const { planRecovery } = await import("./recovery-plan.ts");
  const recovery = await planRecovery(request.restore, [first, ...rest], problems);
  if (recovery) plan.recovery = recovery;
}

async function resumeRestoreProblems(
  { api }: Cluster,
  source: RestoreSource,
  first: Host,
): Promise<Problem[]> {
  const response = await api.call("/shoal/v1/recovery");
  if (response.status >= 500)
    return [{ message: "The cluster has no leader at the moment: try again" }];
  const fix =
    'To start over, run "docker -H unix:///run/shoal/docker.sock swarm leave --force" on each host';
  if (!response.ok)
    return [{ message: `The hosts already form a cluster that was not restored. ${fix}` }];
  const { SnapshotID, IsRehearsal } = (await response.json()) as RecoveryInfo;
  const { snapshot = SnapshotID, isRehearsal } = source;
  if (snapshot.startsWith(SnapshotID.slice(0, snapshot.length)) && isRehearsal === IsRehearsal) {
    const { requireState } = await import("./recovery-plan.ts");
    const problems: Problem[] = [];
    await onEachHost([first], problems, (host) =>
      requireState(source, host, SnapshotID || undefined),
    );
    return problems;
  }
  const kind = IsRehearsal ? "a rehearsal of" : "a cluster recovered from";
  return [{ message: `The hosts already form ${kind} snapshot ${SnapshotID}. ${fix}` }];
}

export const isNew = ({ action }: NodePlan) => action === "init" || action === "join";

async function planAddresses({
  request,
  cluster,
  nodes,
  controlPort,
  problems,
}: Plan): Promise<void> {
  // A host that is listed twice would seem to share all of its addresses.
  const distinct = nodes.filter(
    (node) =>
      node ===
      nodes.find(
        ({ facts }) =>
          Bun.deepEquals(facts.addresses, node.facts.addresses) &&
          facts.hostname === node.facts.hostname,
      ),
  );
  const selected = await onEachHost(distinct, problems, async (node) => {
    node.dataPathAddress = selectedAddress(request.dataPath, node);
    const { dataPathAddress: dataPath, facts } = node;
    if (dataPath !== undefined && !facts.addresses.some(({ address }) => address === dataPath))
      throw new ClusterError(
        "invalid-argument",
        `--data-path-addr ${dataPath} is not on an interface of this host`,
      );
    const address = selectedAddress(request.advertise, node);
    const current = isNew(node) ? undefined : facts.node?.nodeAddr;
    if (current !== undefined && address !== undefined && address !== current) {
      throw new ClusterError(
        "failed-precondition",
        `This node already advertises ${current}, not ${address}. To change that, set SHOAL_ADVERTISE_ADDR on it (shoal help configuration)`,
      );
    }
    return {
      host: node,
      isNew: isNew(node),
      isManager: node.role === "manager",
      address: current ?? address,
    };
  });
  // The other hosts' addresses depend on the first manager's.
  if (!cluster && selected[0]?.host.action !== "init") return;
  const network = {
    nodes: selected,
    managerAddrs: managerAddresses(cluster?.nodes ?? []),
    port: controlPort,
  };
  const probes = await onEachHost(
    selected.map(({ host }) => host),
    problems,
    async (host) => [host, await probe(host, probeTargets(host, network))] as const,
  );
  const addresses = chooseNodeAddresses(network, new Map(probes), problems);
  for (const node of nodes) node.address = addresses.get(node);
}

async function planBinaries({ request, version, nodes, problems }: Plan): Promise<void> {
  const found = new Map<string, Promise<Binary>>();
  await onEachHost(nodes.filter(isNew), problems, async (node) => {
    const { architecture, installed, node: status } = node.facts;
    const { hasNodeState, hasDebianPackage, hasSystemd } = node.facts;
    if (architecture === undefined || hasNodeState) return;
    // The commit tells development builds of one version apart.
    const isOtherBuild =
      version === VERSION.version &&
      VERSION.commit !== "source" &&
      installed?.commit !== VERSION.commit;
    const isUsable = status !== undefined && installed?.version === version;
    if (isUsable && (!isOtherBuild || hasDebianPackage || !hasSystemd)) return;
    if (hasDebianPackage && installed?.version !== version) {
      throw new ClusterError(
        "failed-precondition",
        `This host has the Debian package of shoal ${installed?.version ?? "in another version"}, but needs ${version}. Install that version's package, or run "apt purge shoal"`,
      );
    }
    const binary =
      found.get(architecture) ?? findBinary({ version, architecture }, request.releaseDir);
    found.set(architecture, binary);
    try {
      node.binary = await binary;
    } catch (error) {
      if (!(isUsable && error instanceof ClusterError && error.code === "not-found")) throw error;
    }
  });
}

function planContext(plan: Plan, env: Env): void {
  const { request, nodes, problems } = plan;
  const managers = nodes.filter(({ role }) => role === "manager");
  // The default name comes from the first host.
  if (request.type !== "create" || !request.context || nodes[0]?.name !== request.hosts[0]?.name)
    return;
  const name =
    request.context.name ?? `shoal-${nodes[0]?.facts.hostname.replaceAll(/[^\w.-]/g, "-")}`;
  try {
    const host = contextManager(name, managers, env);
    if (!host) return;
    const newMembers = managers.filter((it) => !it.hasSocketAccess && it.facts.hasDockerGroup);
    plan.context = { name, address: addressOf(host.target), host, newMembers };
    if (host.hasSocketAccess || host.facts.hasDockerGroup || host.facts.missing.length > 0) return;
    problems.push({
      host: host.name,
      message: `The Docker context needs user ${host.user} in the group docker, which does not exist. Run "groupadd --system docker" and restart Docker, or pass --skip-context`,
    });
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    problems.push({ message: error.message });
  }
}

function addNotes({ request, cluster, version, nodes, notes }: Plan): void {
  for (const node of nodes) {
    const { name: host, facts } = node;
    if (request.type === "add" && node.role === "manager" && !node.hasSocketAccess)
      notes.push({
        host,
        message: `commands can fall back to this manager once user ${node.user} is in the group docker`,
      });
    if (isNew(node)) notes.push(...facts.notes.map((message) => ({ host, message })));
    else if (facts.installed && facts.installed.version !== version)
      notes.push({
        host,
        message: `this node keeps shoal ${facts.installed.version}; to change it, use "shoal upgrade"`,
      });
  }
  if (version !== VERSION.version)
    notes.push({
      message: `the cluster runs shoal ${version}, so new nodes get that version and not this client's ${VERSION.version}`,
    });
  const added = nodes.filter(({ role, action }) => role === "manager" && action !== "none").length;
  const count = countManagers(cluster) + added;
  if (added === 0 || nodes.length < request.hosts.length) return;
  if (count === 1)
    notes.push({
      message:
        "with one manager, the cluster cannot be changed while that host is down; three tolerate one failure",
    });
  if (count % 2 === 0)
    notes.push({
      message: `${count} managers tolerate no more failures than ${count - 1}; add another`,
    });
}
