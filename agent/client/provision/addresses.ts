/** Chooses the addresses that the nodes advertise, from connection attempts between the hosts (DESIGN.md). */
import { ClusterError } from "../../../core/errors.ts";
import { cidrsOverlap, isIpv4, parseIpv4Block } from "../../../core/ipv4.ts";
import type { Host } from "./facts.ts";
import probeScript from "./probe.sh" with { type: "text" };
import { factLines, type HostArgument, type Problem, runScript } from "./remote.ts";

const CANDIDATES_MAX = 8;
/** Overlay traffic is not encrypted, so private networks come first, then shared address space such as Tailscale's. */
const PREFERRED_NETWORKS = [
  "10.0.0.0/8",
  "172.16.0.0/12",
  "192.168.0.0/16",
  "100.64.0.0/10",
  "0.0.0.0/0",
];

/** The values of an address option by host name. The key "" has the value for all other hosts. */
export type AddressSelectors = { flag: string; values: Map<string, string> };

/**
 * Parses values of the form `[HOST=]ADDRESS`, `[HOST=]INTERFACE` or `[HOST=]CIDR`.
 * @throws {ClusterError} with code `invalid-argument`.
 */
export function parseSelectors(
  flag: string,
  texts: readonly string[],
  hosts: readonly HostArgument[],
): AddressSelectors {
  const values = new Map<string, string>();
  for (const text of texts) {
    const invalid = (reason: string) =>
      new ClusterError("invalid-argument", `Cannot use ${flag} ${JSON.stringify(text)}: ${reason}`);
    const at = text.indexOf("=");
    const [name, value] = [at === -1 ? undefined : text.slice(0, at), text.slice(at + 1)];
    const named = hosts.filter((host) => name === host.name || name === host.target.host);
    if (name !== undefined && named.length !== 1)
      throw invalid(
        `the part before "=" must name one of ${hosts.map((it) => it.name).join(", ")}`,
      );
    const isAddress = isIpv4(value) && !/^(?:0|127)\./.test(value);
    if (!isAddress && !parseIpv4Block(value) && !/^[a-z][\w.-]{0,14}$/i.test(value))
      throw invalid(
        "expected an IPv4 address of the host without a port, an interface or a CIDR block",
      );
    if (isAddress && name === undefined && hosts.length > 1)
      throw invalid(`an address belongs to one host, so write HOST=${value}`);
    const key = named[0]?.name ?? "";
    if (values.has(key)) throw invalid(`${key || "the hosts"} already got ${values.get(key)}`);
    values.set(key, value);
  }
  return { flag, values };
}

/**
 * Returns the address that the user selected for a host, if any. An explicit address need not be on an interface,
 * because a cloud may map it by NAT.
 * @throws {ClusterError} if an interface or a CIDR block does not match exactly one address.
 */
export function selectedAddress(
  { flag, values }: AddressSelectors,
  host: Host,
): string | undefined {
  const value = values.get(host.name) ?? values.get("");
  if (value === undefined || isIpv4(value)) return value;
  const matching = host.facts.addresses.filter(
    ({ device, address }) => device === value || cidrsOverlap(value, `${address}/32`),
  );
  if (matching.length === 1) return matching[0]?.address;
  const known = host.facts.addresses.map(({ device, address }) => `${address} on ${device}`);
  throw new ClusterError(
    "invalid-argument",
    `${flag} ${value} matches ${matching.length} addresses of this host, which has ${known.join(", ") || "none"}. Pass ${flag} ${host.name}=ADDRESS`,
  );
}

/** `refused` shows that packets arrive, which is all that can be known before the manager listens. */
export type Probe = { result: string; source: string | undefined };
/** The probes of one host, by `address:port`. */
export type Probes = Map<string, Probe>;

/** @throws {ClusterError} if the script fails. */
export async function probe(host: Host, targets: readonly string[]): Promise<Probes> {
  if (targets.length === 0) return new Map();
  const lines = factLines(await runScript(host.target, probeScript, targets), "probe");
  return new Map(
    lines.map((line) => {
      const [target = "", result = "", source = ""] = line.split(" ");
      return [target, { result, source: isIpv4(source) ? source : undefined }];
    }),
  );
}

export type Network = {
  /** The hosts, each with its selected or current address. */
  nodes: { host: Host; isNew: boolean; isManager: boolean; address: string | undefined }[];
  /** The `address:port` of the existing managers, the leader first. Empty for a new cluster. */
  managerAddrs: readonly string[];
  port: number;
};

/** Returns the addresses that a host could advertise. Some virtualisation tools give all hosts one same address. */
function candidatesOf({ host, address }: Network["nodes"][number], { nodes }: Network): string[] {
  if (address !== undefined) return [address];
  const others = nodes.flatMap((node) => (node.host === host ? [] : node.host.facts.addresses));
  const taken = new Set(others.map((it) => it.address));
  const own = host.facts.addresses.map((it) => it.address);
  return own.filter((it) => !taken.has(it)).slice(0, CANDIDATES_MAX);
}

/** Returns the `address:port` pairs that a host has to try. */
export function probeTargets(host: Host, network: Network): string[] {
  const { nodes, managerAddrs, port } = network;
  const newManagers = nodes.filter((node) => node.isNew && node.isManager && node.host !== host);
  return [
    ...(nodes.some((node) => node.host === host && node.isNew) ? managerAddrs : []),
    ...newManagers.flatMap((node) => candidatesOf(node, network).map((it) => `${it}:${port}`)),
  ];
}

/** Returns the address of each host for which one could be chosen, and adds the obstacles to `problems`. */
export function chooseNodeAddresses(
  network: Network,
  probes: ReadonlyMap<Host, Probes>,
  problems: Problem[],
): Map<Host, string> {
  const { nodes, managerAddrs, port } = network;
  const chosen = new Map<Host, string>();
  const report = ({ name }: Host, message: string) => problems.push({ host: name, message });
  const cutOff = (address: string) =>
    [...probes]
      .filter(([, it]) => it.get(`${address}:${port}`)?.result === "unreachable")
      .map(([it]) => it.name);
  const reportCutOff = (host: Host, addresses: string[]) => {
    const tried = addresses.map((it) => `${it}:${port} from ${cutOff(it).join(", ")}`);
    report(
      host,
      `This manager cannot be reached at ${tried.join(", or at ")}. Allow ${port}/tcp between the hosts (shoal help ports), or pass --advertise-addr ${host.name}=ADDRESS`,
    );
  };

  let leaderAddr = managerAddrs[0];
  for (const node of nodes) {
    const { host } = node;
    const own = probes.get(host);
    let address = node.address;
    if (node.isNew && node === nodes[0] && managerAddrs.length === 0) {
      const candidates = candidatesOf(node, network);
      const best = mostPrivate(candidates.filter((it) => cutOff(it).length === 0));
      address = best.length > 1 ? best.find((it) => it === host.target.host) : best[0];
      if (address !== undefined) leaderAddr = `${address}:${port}`;
      else if (best.length > 1) report(host, ambiguity(best));
      else if (candidates.length > 0) reportCutOff(host, candidates);
      else report(host, "This host has no IPv4 address of its own, which a node needs");
    } else if (node.isNew) {
      address ??= own?.get(leaderAddr ?? "")?.source;
      if (node.isManager && address !== undefined && cutOff(address).length > 0)
        reportCutOff(host, [address]);
      const closed = managerAddrs.filter((it) =>
        /^(?:refused|unreachable)$/.test(own?.get(it)?.result ?? ""),
      );
      if (closed.length > 0) {
        report(
          host,
          `This host cannot connect to the managers at ${closed.join(", ")}. Check its routes and the firewalls in between (shoal help ports)`,
        );
      }
    }
    if (address === undefined) continue;
    // Workers behind different NAT routers may have the same private address.
    const twin = nodes.find(
      (it) => chosen.get(it.host) === address && (it.isManager || node.isManager),
    );
    if (twin)
      report(
        host,
        `${twin.host.name} has the same address, ${address}. Choose another with --advertise-addr`,
      );
    chosen.set(host, address);
  }
  return chosen;
}

function mostPrivate(addresses: readonly string[]): string[] {
  // The three private ranges are equally good.
  const rankOf = (address: string) =>
    Math.max(
      2,
      PREFERRED_NETWORKS.findIndex((block) => cidrsOverlap(block, `${address}/32`)),
    );
  const best = Math.min(...addresses.map(rankOf));
  return addresses.filter((address) => rankOf(address) === best);
}

function ambiguity(addresses: readonly string[]): string {
  return `The cluster could use ${addresses.join(" or ")}. Choose its network with --advertise-addr, which takes an interface or a CIDR block`;
}
