/** Builds the local Docker bridge network that implements an overlay network on a node. */
import { assert } from "../../../core/assert.ts";
import { isEncrypted, type Network, type NetworkSpec } from "../../../core/objects/network.ts";
import { encryptedMtu } from "./esp.ts";
import { bridgeName, ENCRYPTED_DEVICE, MESH_DEVICE } from "./names.ts";

export const NETWORK_ID_LABEL = "shoal.network.id";
/** The bytes that VXLAN over IPv4 adds to each packet: 20 (outer IP) + 8 (UDP) + 8 (VXLAN) + 14 (inner Ethernet). */
export const VXLAN_OVERHEAD_BYTES = 50;

export type DockerNetworkBody = {
  Name: string;
  CheckDuplicate: true;
  Driver: "bridge";
  Internal: boolean;
  Attachable: false;
  EnableIPv6: boolean;
  IPAM: { Driver: "default"; Config: { Subnet: string; Gateway: string }[] };
  Options: Record<string, string>;
  Labels: Record<string, string>;
};

/** Returns the MTU of the VXLAN device and of unencrypted overlay networks, given the underlay's MTU. */
export function overlayMtu(underlayMtu: number): number {
  return underlayMtu - VXLAN_OVERHEAD_BYTES;
}

/** The driver option that gives the MTU of the path between the hosts. */
export const MTU_OPTION = "com.docker.network.driver.mtu";
/**
 * The valid range of the MTU option. At the minimum, containers still get the 68 bytes that IPv4 requires, after the
 * VXLAN and IPsec overhead.
 */
export const MTU_OPTION_RANGE = { min: 156, max: 65_535 };
/**
 * The smallest MTU that IPv6 allows. Linux disables IPv6 on a device with a smaller MTU. Source: RFC 8200, section 5.
 */
export const IPV6_MTU_MIN = 1_280;

/** Returns the value of the MTU option, or undefined when it is absent, 0 or unusable. */
export function mtuOption(options: Record<string, string>): number | undefined {
  const text = options[MTU_OPTION] ?? "";
  const mtu = /^\+?\d+$/.test(text) ? Number(text) : 0;
  return mtu >= MTU_OPTION_RANGE.min && mtu <= MTU_OPTION_RANGE.max ? mtu : undefined;
}

/**
 * Returns the MTU for containers on an overlay network. As in Swarm, the network's MTU option is the underlay MTU, so
 * the encapsulation overhead is subtracted from it. Source: moby libnetwork/drivers/overlay, maxMTU.
 */
export function networkMtu(
  network: { spec: Pick<NetworkSpec, "Driver" | "Options" | "EnableIPv6"> },
  defaultUnderlayMtu: number,
): number {
  const underlayMtu = mtuOption(network.spec.Options) ?? defaultUnderlayMtu;
  const mtu = isEncrypted(network) ? encryptedMtu(underlayMtu) : overlayMtu(underlayMtu);
  return network.spec.EnableIPv6 ? Math.max(mtu, IPV6_MTU_MIN) : mtu;
}

/**
 * Returns the POST /networks/create body for this node's part of an overlay network. That part is a plain bridge
 * network, with the same subnet and gateway on every node.
 *
 * The bridge network gets the overlay network's name. libnetwork chooses a container's default route by network name,
 * and shoal must be able to predict that choice.
 */
export function dockerNetworkBody(network: Network, mtu: number): DockerNetworkBody {
  const { subnet, gateway, subnet6, gateway6, spec } = network;
  assert(subnet !== undefined, `Network "${spec.Name}" must have a subnet`);
  assert(gateway !== undefined, `Network "${spec.Name}" must have a gateway`);
  return {
    Name: spec.Name,
    CheckDuplicate: true,
    Driver: "bridge",
    Internal: spec.Internal,
    Attachable: false,
    EnableIPv6: subnet6 !== undefined,
    IPAM: {
      Driver: "default",
      Config: [
        { Subnet: subnet, Gateway: gateway },
        ...(subnet6 !== undefined && gateway6 !== undefined
          ? [{ Subnet: subnet6, Gateway: gateway6 }]
          : []),
      ],
    },
    Options: {
      "com.docker.network.bridge.name": bridgeName(network.id),
      // Disable Docker's masquerading, which would also rewrite the source address of traffic to containers on other
      // nodes. Shoal masquerades outbound traffic itself.
      "com.docker.network.bridge.enable_ip_masquerade": "false",
      // Allow traffic between containers explicitly, in case dockerd's `default-network-opts` disables it for bridge
      // networks.
      "com.docker.network.bridge.enable_icc": "true",
      [MTU_OPTION]: String(mtu),
      // Name the VXLAN device as trusted. Docker 28.2 and later drop packets to container addresses if they arrive from
      // an untrusted device. Earlier versions ignore this option.
      "com.docker.network.bridge.trusted_host_interfaces": isEncrypted(network)
        ? ENCRYPTED_DEVICE
        : MESH_DEVICE,
    },
    Labels: { ...spec.Labels, [NETWORK_ID_LABEL]: network.id },
  };
}
