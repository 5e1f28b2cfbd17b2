/**
 * Finds drift in the devices that Docker creates for an overlay network, its bridge and its containers' veths, and
 * returns `ip -batch` commands. Does no I/O.
 *
 * Docker puts a veth on its bridge and sets it up before it moves the peer into the container. When it removes the
 * endpoint, it deletes the veth without undoing either step, and it cannot remove a network that has endpoints. So only
 * veths whose peer is in a container, and only their bridges, are repaired: Docker is not setting those up.
 */
import { DELETED_BRIDGES_MAX } from "../../../core/objects/node.ts";
import { parseAddress6 } from "../../../core/store/cidr6.ts";
import { isBridgeName } from "../plan/names.ts";
import type { FilterPlan } from "../plan/plan.ts";
import type { Interface } from "./observe.ts";

/** The names that Docker gives to the host's end of a veth pair. */
const DOCKER_VETH = /^veth[0-9a-f]{7}$/;

type Networks = Pick<FilterPlan, "networks" | "subnets" | "gateways">;

/** Returns the bridge of shoal's on which a container's veth was first seen. */
function bridgeOf({ name, alias, master }: Interface): string | undefined {
  return DOCKER_VETH.test(name) ? [alias, master].find((it) => isBridgeName(it ?? "")) : undefined;
}

/** Returns the commands that record each new veth's bridge in its alias, which outlasts the bridge and the agent. */
export function aliasLines(interfaces: readonly Interface[]): string[] {
  return interfaces.flatMap((port) => {
    const bridge = bridgeOf(port);
    return bridge && bridge !== port.alias ? `link set dev ${port.name} alias ${bridge}` : [];
  });
}

/** Returns the bridges that containers use, but that no longer exist. Only Docker can create them again. */
export function deletedBridgesOf(interfaces: readonly Interface[]): string[] {
  const used = new Set(interfaces.flatMap((it) => (it.hasRemotePeer && bridgeOf(it)) ?? []));
  return [...used.difference(new Set(interfaces.map(({ name }) => name)))]
    .sort()
    .slice(0, DELETED_BRIDGES_MAX);
}

/** Returns the commands that repair the plan's bridges and veths. */
export function diffLinks(
  plan: { filter: Networks; filter6?: Networks },
  interfaces: readonly Interface[],
): string[] {
  const gateways4 = gatewaysByBridge(plan.filter);
  const gateways6 = plan.filter6 && gatewaysByBridge(plan.filter6);
  const portsByBridge = Map.groupBy(
    interfaces.filter(({ hasRemotePeer }) => hasRemotePeer),
    bridgeOf,
  );
  const lines: string[] = [];
  for (const [name, gateway4] of gateways4) {
    const ports = portsByBridge.get(name);
    const bridge = ports && interfaces.find((device) => device.name === name);
    if (!bridge) continue;
    if (!bridge.isUp) lines.push(`link set dev ${name} up`);
    // A device that goes down loses its IPv6 addresses, and a network manager also removes the IPv4 address.
    if (!bridge.addresses.some(({ address }) => address === gateway4.address))
      lines.push(`addr replace ${gateway4.cidr} brd + dev ${name}`);
    const gateway6 = gateways6?.get(name);
    const addresses6 = (bridge.addresses6 ?? []).map(({ address }) => parseAddress6(address));
    if (gateway6 && !addresses6.includes(parseAddress6(gateway6.address)))
      lines.push(`addr replace ${gateway6.cidr} dev ${name} nodad`);
    for (const port of ports) {
      if (port.master !== name || !port.isUp)
        lines.push(`link set dev ${port.name} master ${name} up`);
    }
  }
  return lines;
}

function gatewaysByBridge({ networks, subnets, gateways }: Networks) {
  const bySubnet = new Map(subnets.map((subnet, place) => [subnet, gateways[place]]));
  return new Map(
    networks.flatMap(({ bridge, subnet }) => {
      const address = bySubnet.get(subnet);
      if (address === undefined) return [];
      return [[bridge, { address, cidr: subnet.replace(/^[^/]+/, address) }] as const];
    }),
  );
}
