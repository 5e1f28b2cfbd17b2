/** Decides which upstream servers receive a query for a name outside the cluster. Does no I/O. */
import { isInBlock, parseIpv4 } from "../../core/ipv4.ts";
import { type NameTable, type NetworkNames, ownerOn } from "../endpoints/name-table.ts";
import { type DnsAnswer, networksOfClient } from "./answer.ts";
import type { StandaloneContainer } from "./plain-containers.ts";
import { ENGINE_RESOLVER } from "./resolv-conf-redirect.ts";
import type { Resolver } from "./upstream.ts";

const DNS_PORT = 53;

export type DnsClient = {
  address: string;
  /** The client's overlay networks, in lookup order. */
  networks: NetworkNames[];
  container: StandaloneContainer | undefined;
  /**
   * Set if the container's resolv.conf points at this DNS server and the query came directly from the container, not
   * through Docker's embedded resolver.
   */
  redirect: StandaloneContainer["redirect"];
};

/**
 * Identifies the client that sent a DNS query, and finds its overlay networks. `address` is the query's source, and
 * `gateway` is the bridge address that received it.
 */
export function dnsClientAt(
  names: NameTable,
  address: string,
  gateway: string,
  container: StandaloneContainer | undefined,
): DnsClient {
  if (!container) {
    return { address, networks: networksOfClient(names, address), container, redirect: undefined };
  }
  const attached = new Set(
    container.addresses.flatMap((containerAddress) => networksOfClient(names, containerAddress)),
  );
  const networks = names.ordered.filter((network) => attached.has(network));
  // A container's resolv.conf may be patched to point directly at this server (`redirect`). Treat the query as direct
  // only if it arrived at the gateway address in that file. A query at any other gateway came from Docker's embedded
  // resolver, and sending it back there would create a loop.
  const redirect = container.redirect?.gateway === gateway ? container.redirect : undefined;
  return { address, networks, container, redirect };
}

/**
 * Reports whether the query should be passed to Docker's embedded resolver, which applies the container's own DNS
 * settings. This applies only to containers whose resolv.conf points directly at this server. Two kinds of name are
 * passed on: names of containers on host-local networks, and names that the cluster does not know.
 */
export function shouldUseEngineResolver(
  { redirect }: DnsClient,
  name: string,
  answer: DnsAnswer,
): boolean {
  if (!redirect) return false;
  if (redirect.localNames.includes(name.toLowerCase().replace(/\.$/, ""))) return true;
  if (redirect.isEngineUpstreamGone) return false;
  return answer.type === "forward";
}

/** Returns the address of Docker's embedded resolver inside the client's container, as an upstream server. */
export function engineResolver({ container }: DnsClient): Resolver[] {
  return container ? [{ address: ENGINE_RESOLVER, port: DNS_PORT, container: container.id }] : [];
}

/**
 * Returns the upstream DNS servers that the user configured for the client's task. Returns undefined if the host's
 * servers should be used.
 *
 * Returns `none` if the container has only internal networks and cannot reach any configured server. Forwarding its
 * queries would bypass the network isolation.
 */
export function allowedResolvers(
  names: NameTable,
  client: DnsClient,
): Resolver[] | "none" | undefined {
  const { address, networks, container } = client;
  const isInternal =
    networks.length > 0 &&
    networks.every((network) => network.isInternal) &&
    container?.hasOutsideNetwork !== true;
  const configured = names.resolverAt.get(address);
  if (!configured) return isInternal ? "none" : undefined;
  const allowed = configured.nameservers.flatMap((server): Resolver[] => {
    const resolver = { address: server, port: DNS_PORT };
    if (!isLoopback(server)) {
      return !isInternal || networks.some((network) => isInSubnet(network, server))
        ? [resolver]
        : [];
    }
    // A loopback server must be queried from inside the task's container, which has the same name as the task. Skip
    // Docker's embedded resolver, because it would send the query back to this server.
    const task =
      configured.container ??
      networks.map((network) => ownerOn(names, network, address)).find(Boolean);
    return task === undefined || server === ENGINE_RESOLVER
      ? []
      : [{ ...resolver, container: task }];
  });
  return allowed.length === 0 ? "none" : allowed;
}

function isLoopback(address: string): boolean {
  return address.startsWith("127.") || address === "::1";
}

function isInSubnet({ block }: NetworkNames, address: string): boolean {
  const value = parseIpv4(address);
  return block !== undefined && value !== undefined && isInBlock(block, value);
}
