/** Decides, from the facts alone, whether the hosts can become nodes and with which roles. */
import { withoutLeadingZeros } from "../../../core/ipv4.ts";
import type { Cluster, ClusterNode } from "./cluster.ts";
import type { Host } from "./facts.ts";
import type { Problem } from "./remote.ts";
import type { CreateRequest, Request, Role } from "./request.ts";

export type ClusterState = Omit<Cluster, "api">;

const DEFAULT_INGRESS_PORTS = [80, 443];

export function nodeOf(
  { facts }: Host,
  cluster: ClusterState | undefined,
): ClusterNode | undefined {
  return cluster?.nodes.find(({ ID }) => ID === facts.node?.nodeId);
}

/** Returns the reasons why a host cannot be, or become, a node of the cluster. */
export function hostProblems(
  host: Host,
  context: {
    request: Request;
    hosts: readonly Host[];
    cluster: ClusterState | undefined;
    controlPort: number;
    role: Role;
  },
): string[] {
  const { request, hosts, cluster, controlPort, role } = context;
  const { facts } = host;
  const isMember = nodeOf(host, cluster) !== undefined;
  const problems = [twinProblem(host, hosts), membershipProblem(host, hosts, cluster)];
  // A member is not installed again, and the check would reject what it has accepted before, such as a Swarm.
  if (!isMember) problems.push(...facts.missing.map(missingProblem));
  if (!facts.hasSystemd && facts.node === undefined)
    problems.push(
      'This host does not run systemd. Install shoal with install.sh and start "shoal agent" yourself, then run this command again',
    );

  const holderOf = (port: number) => {
    const listener = facts.listeners.find((it) => it.port === port);
    return (
      listener && `Port ${port}/tcp is in use${listener.process ? ` by ${listener.process}` : ""}`
    );
  };
  const holder = facts.hasNodeState || role === "worker" ? undefined : holderOf(controlPort);
  if (holder !== undefined) {
    const flag = cluster ? "" : ", or pass --control-port";
    problems.push(`${holder}, and a manager needs it. Stop that program${flag}`);
  }
  const { ingress } = cluster ?? {};
  if (ingress && !isMember && ingress.Constraints.length === 0) {
    for (const taken of [ingress.HTTPPort, ingress.HTTPSPort].flatMap((it) => holderOf(it) ?? []))
      problems.push(
        `${taken}, and the cluster's ingress proxy needs it. Stop that program, or exclude this host with "shoal ingress enable --constraint"`,
      );
  } else if (!ingress && request.type === "create" && request.enablesIngress) {
    for (const taken of DEFAULT_INGRESS_PORTS.flatMap((it) => holderOf(it) ?? []))
      problems.push(
        `${taken}, and the ingress proxy needs it. Stop that program, or omit --acme-email and run "shoal ingress enable" later`,
      );
  }
  return problems.filter((problem) => problem !== undefined);
}

function missingProblem(requirement: string): string {
  if (!requirement.startsWith("docker: ")) return `Missing ${requirement}`;
  return 'Docker Engine is not installed, and shoal does not install it. Install it first: "apt-get install docker.io" on Debian and Ubuntu (on Debian 13 also docker-cli), or see https://docs.docker.com/engine/install/';
}

function twinProblem(host: Host, hosts: readonly Host[]): string | undefined {
  const { hostname, addresses } = host.facts;
  const twin = hosts.find(({ facts }) => facts.hostname === hostname);
  if (twin === undefined || twin === host) return undefined;
  return Bun.deepEquals(twin.facts.addresses, addresses)
    ? `This is the same host as ${twin.name}. List each host once`
    : `${twin.name} has the same hostname, ${hostname}. Rename one with "hostnamectl set-hostname NAME"`;
}

const isSilent = ({ facts }: Host) => facts.node === undefined && facts.hasNodeState;

function membershipProblem(
  host: Host,
  hosts: readonly Host[],
  cluster: ClusterState | undefined,
): string | undefined {
  const { node, hostname } = host.facts;
  if (isSilent(host))
    return 'This host belongs to a cluster, but its agent does not respond. Start it with "systemctl start shoal", or if it is starting, run this command again';
  if (node?.state === "locked")
    return 'This manager is locked. Unlock it with "docker swarm unlock"';
  if (node?.state === "error")
    return `The agent reports an error: ${node.error ?? "see journalctl -u shoal"}`;
  if (nodeOf(host, cluster)) return undefined;
  if (node?.state === "pending")
    return 'The agent is still joining a cluster. Try again later, or see "journalctl -u shoal"';
  // That host has a problem of its own, and may well be the manager.
  const isDown = (it: Host) =>
    isSilent(it) || ["locked", "error", "pending"].includes(it.facts.node?.state ?? "");
  if (node?.clusterId !== undefined && !cluster && hosts.some(isDown)) return undefined;
  if (node?.clusterId !== undefined && !cluster)
    return `This host is a node of a cluster (${node.clusterId}), but no listed host is a reachable manager. List a manager of that cluster too, or use "shoal node add"`;
  if (node?.clusterId !== undefined) {
    const which =
      node.clusterId === cluster?.swarm.ID
        ? "was removed from the cluster"
        : `is a node of another cluster (${node.clusterId})`;
    return `This host ${which}. To reuse it, run "docker -H unix:///run/shoal/docker.sock swarm leave" on it, which removes its tasks`;
  }
  const namesake = cluster?.nodes.find((it) => it.Description?.Hostname === hostname);
  if (namesake === undefined) return undefined;
  const demote = namesake.Spec.Role === "manager" ? `"docker node demote ${namesake.ID}" and ` : "";
  return `The cluster already has a node named ${hostname}. Rename this host, or if it replaces that node, run ${demote}"docker node rm ${namesake.ID}" first`;
}

/** Returns the reasons why `shoal cluster create` cannot continue with a cluster that some hosts already belong to. */
export function resumeProblems(
  request: CreateRequest,
  hosts: readonly Host[],
  cluster: ClusterState,
  controlPort: number,
): Problem[] {
  const problems: Problem[] = [];
  const hostnames = new Set(hosts.map(({ facts }) => facts.hostname));
  const strangers = cluster.nodes
    .map((it) => it.Description?.Hostname ?? it.ID)
    .filter((it) => !hostnames.has(it));
  const member = hosts.find((host) => nodeOf(host, cluster));
  // If a host could not be inspected, it may be the node that seems to be missing from the list.
  const isComplete = hosts.length === request.hosts.length;
  if (
    member &&
    isComplete &&
    strangers.length > 0 &&
    hosts.some((host) => !nodeOf(host, cluster))
  ) {
    problems.push({
      host: member.name,
      message: `This host belongs to a cluster with nodes that you did not list, such as ${strangers[0]}. To extend that cluster, use "shoal node add"`,
    });
  }
  const { settings, managerCount } = request;
  const { swarm } = cluster;
  for (const [flag, wanted, actual] of [
    ["--control-port", settings.controlPort, controlPort],
    ["--data-path-port", settings.dataPathPort, swarm.DataPathPort],
    [
      "--default-addr-pool",
      settings.addressPools?.map(withoutLeadingZeros).join(),
      withoutLeadingZeros(swarm.DefaultAddrPool.join()),
    ],
    ["--default-addr-pool-mask-length", settings.subnetSize, swarm.SubnetSize],
  ] as const) {
    if (wanted === undefined || wanted === actual) continue;
    problems.push({
      message: `The cluster already exists with ${flag} ${actual}, which cannot be changed to ${wanted}`,
    });
  }
  if (managerCount !== undefined && countManagers(cluster) > managerCount) {
    problems.push({
      message: `The cluster already has ${countManagers(cluster)} managers. To have ${managerCount}, use "docker node demote"`,
    });
  }
  return problems;
}

export function countManagers(cluster: ClusterState | undefined): number {
  return cluster?.nodes.filter(({ Spec }) => Spec.Role === "manager").length ?? 0;
}

/** Returns a function that gives each host's role. Managers stay managers, and the first hosts fill the vacancies. */
export function assignRoles(
  request: Request,
  hosts: readonly Host[],
  cluster: ClusterState | undefined,
): (host: Host) => Role {
  const isManager = (host: Host) => nodeOf(host, cluster)?.Spec.Role === "manager";
  if (request.type === "add")
    return (host) => (isManager(host) ? "manager" : (request.role ?? "worker"));
  const wanted = request.managerCount ?? (request.hosts.length >= 3 ? 3 : 1);
  const vacancies = Math.max(0, wanted - countManagers(cluster));
  const chosen = new Set(hosts.filter((host) => !isManager(host)).slice(0, vacancies));
  return (host) => (isManager(host) || chosen.has(host) ? "manager" : "worker");
}
