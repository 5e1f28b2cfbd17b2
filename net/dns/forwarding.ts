/** Decides which upstream servers receive a query for a name outside the cluster. Pure. */
import { isInBlock, parseIpv4 } from "../../core/ipv4.ts";
import {
  type NameTable,
  nameserversOf,
  type NetworkNames,
  ownerOn,
} from "../endpoints/name-table.ts";
import { type DnsAnswer, networksOfClient } from "./answer.ts";
import type { PlainContainer } from "./plain-containers.ts";
import { ENGINE_RESOLVER } from "./resolv-conf-redirect.ts";
import type { Resolver } from "./upstream.ts";

const DNS_PORT = 53;

export type DnsClient = {
  address: string;
  /** The client's overlay networks, in lookup order. */
  networks: NetworkNames[];
  container: PlainContainer | undefined;
  /** Set if the query comes straight from a redirected container, not through its engine resolver. */
  redirect: PlainContainer["redirect"];
};

/** Describes the sender of a query that arrived at `gateway`. */
export function dnsClientAt(
  names: NameTable,
  address: string,
  gateway: string,
  container: PlainContainer | undefined,
): DnsClient {
  if (!container) {
    return { address, networks: networksOfClient(names, address), container, redirect: undefined };
  }
  const own = new Set(container.addresses.flatMap((one) => networksOfClient(names, one)));
  const networks = names.ordered.filter((network) => own.has(network));
  // At any other gateway the sender is the engine's resolver. Passing the query back to it would loop.
  const redirect = container.redirect?.gateway === gateway ? container.redirect : undefined;
  return { address, networks, container, redirect };
}

/**
 * Reports whether a redirected container's query belongs to its engine resolver: the name of a container on a network
 * of this host, or any name that the cluster does not know. The engine applies the container's own DNS settings.
 */
export function isForEngine({ redirect }: DnsClient, name: string, answer: DnsAnswer): boolean {
  if (!redirect) return false;
  if (redirect.localNames.includes(name.toLowerCase().replace(/\.$/, ""))) return true;
  if (redirect.isEngineUpstreamGone) return false;
  return answer.type === "forward";
}

/** The engine's resolver inside the asker's container. */
export function engineResolver({ container }: DnsClient): Resolver[] {
  return container ? [{ address: ENGINE_RESOLVER, port: DNS_PORT, container: container.id }] : [];
}

/**
 * Returns the DNS servers that the user configured, or undefined to use the host's. A container with only internal
 * networks gets `none` unless it can reach the configured servers itself, because forwarded queries would bypass its
 * isolation.
 */
export function allowedResolvers(
  names: NameTable,
  asker: DnsClient,
): Resolver[] | "none" | undefined {
  const { address, networks, container } = asker;
  const isInternal =
    networks.length > 0 &&
    networks.every((network) => network.isInternal) &&
    container?.hasOutsideNetwork !== true;
  const chosen = nameserversOf(names, address);
  if (!chosen) return isInternal ? "none" : undefined;
  const allowed = chosen.flatMap((server): Resolver[] => {
    const resolver = { address: server, port: DNS_PORT };
    if (!isLoopback(server)) {
      return !isInternal || networks.some((network) => isOn(network, server)) ? [resolver] : [];
    }
    // A task's container has the task's name. The engine's resolver would send the query back here.
    const task = networks.map((network) => ownerOn(names, network, address)).find(Boolean);
    return task === undefined || server === ENGINE_RESOLVER
      ? []
      : [{ ...resolver, container: task }];
  });
  return allowed.length === 0 ? "none" : allowed;
}

function isLoopback(address: string): boolean {
  return address.startsWith("127.") || address === "::1";
}

function isOn({ block }: NetworkNames, address: string): boolean {
  const value = parseIpv4(address);
  return block !== undefined && value !== undefined && isInBlock(block, value);
}
