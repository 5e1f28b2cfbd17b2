/**
 * Validates POST /networks/create with Swarm's error messages, and allocates the network's subnet and VXLAN ID. Source:
 * SwarmKit manager/controlapi/network.go; moby daemon/network.go.
 */
import { isIP } from "node:net";
import {
  type ChosenSubnet6,
  chooseSubnet6,
  validateSubnet6,
} from "../../../core/allocator/address6.ts";
import { chooseSubnet, validateSubnet } from "../../../core/allocator/ipam.ts";
import { whyCannotEncrypt } from "../../../core/encryption/mesh-keys.ts";
import { ClusterError } from "../../../core/errors.ts";
import { ENCRYPTED_OPTION, type NetworkSpec } from "../../../core/objects/network.ts";
import type { Draft } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { checkLocalNetwork, isLocalDriver, localNetworkSpec } from "./local-network.ts";
import { asControlError, controlError, refuse } from "../request/problem.ts";
import { VXLAN_OPTION } from "../render/render.ts";
import { isPrefix } from "../render/stored-types.ts";
import type { NetworkCreate } from "../request/spec-schema.ts";
import { validateName } from "./validate.ts";

const PREDEFINED_NAMES = new Set(["bridge", "host", "none", "default"]);
const PREDEFINED_LABEL = "com.docker.swarm.predefined";
/** The first VXLAN ID that is allocated, as in Swarm. */
const VNI_FIRST = 4096;
const VNI_LAST = 2 ** 24 - 1;

/** Returns true for a swarm-scoped network. The local engine creates all other networks. */
export function isClusterNetwork(request: NetworkCreate): boolean {
  // A config-only network is always local, whatever its driver.
  if (request.ConfigOnly) return false;
  return request.Driver === "overlay" || request.Ingress || request.Scope === "swarm";
}

/**
 * Rejects the names of the engine's predefined networks.
 * @throws {ClusterError} with code `name-conflict` for `bridge` and `host`, or `forbidden` for the other predefined
 * names.
 */
export function rejectPredefinedName(name: string): void {
  if (!PREDEFINED_NAMES.has(name)) return;
  if (name === "bridge" || name === "host") {
    throw new ClusterError("name-conflict", `network with name ${name} already exists`);
  }
  throw new ClusterError("forbidden", `operation is not permitted on predefined ${name} network`);
}

/**
 * Validates a request to create a network, without looking at the cluster's state.
 * @throws {ClusterError} if the request is invalid or unsupported.
 */
export function checkNetworkRequest(request: NetworkCreate): void {
  rejectPredefinedName(request.Name);
  validateName(request.Name);
  if (request.Scope === "local") {
    throw new ClusterError(
      "forbidden",
      `cannot downgrade network scope for ${request.Driver} networks`,
    );
  }
  if (request.Labels[PREDEFINED_LABEL] !== undefined) {
    throw controlError(
      "forbidden",
      `label ${PREDEFINED_LABEL} is for internally created predefined networks and cannot be applied by users`,
    );
  }
  if (request.Ingress && request.Driver !== "overlay") {
    throw new ClusterError("forbidden", "Ingress network can only be global scope network");
  }
  if (isLocalDriver(request)) {
    checkLocalNetwork(request);
    requireAddresses(request);
    return;
  }
  if (request.ConfigFrom?.Network) {
    refuse(
      `an overlay network cannot use the node-local configuration ${request.ConfigFrom.Network}: specify its subnet and options directly`,
    );
  }
  if (request.Ingress && request.Attachable) refuse("ingress network cannot be attachable");
  if (request.Ingress && request.Internal) refuse("ingress network cannot be internal");
  const subnet6 = request.IPAM.Config.find(({ Subnet }) => Subnet?.includes(":"))?.Subnet;
  if (subnet6 !== undefined && !request.EnableIPv6) {
    // Reject the request. Swarm would silently drop the IPv6 subnet instead.
    refuse(`invalid subnet ${subnet6} : IPv6 is not enabled on this network: add --ipv6`);
  }
  const ipamDriver = request.IPAM.Driver;
  if (ipamDriver !== "" && ipamDriver !== "default") {
    throw controlError(
      "not-implemented",
      `IPAM driver "${ipamDriver}" is not supported: use default`,
    );
  }
}

/**
 * Allocates the subnet and VXLAN ID, and returns the network object to store through Raft.
 * @throws {ClusterError} with code `invalid-argument` for an invalid request, `name-conflict` if the name is taken, or
 * `failed-precondition` if no subnet is free.
 */
export function planNetwork(
  view: ClusterView,
  request: NetworkCreate,
  id: string,
): Draft<"network"> {
  if (view.networkByName(request.Name)) {
    throw new ClusterError("name-conflict", `network with name ${request.Name} already exists`);
  }
  const ingress = request.Ingress
    ? view.networks().find((network) => network.spec.Ingress)
    : undefined;
  if (ingress) {
    throw controlError("name-conflict", `ingress network (${ingress.id}) is already present`);
  }
  if (isLocalDriver(request)) return { id, spec: localNetworkSpec(request) };
  if (ENCRYPTED_OPTION in request.Options) requireEncryptionSupport(view, request.Name);
  const requested = requestedSubnet(view, request);
  const { subnet, gateway } = requested ?? chooseSubnet(view);
  const ipv6 = request.EnableIPv6
    ? (requestedSubnet6(view, request, subnet) ?? chooseSubnet6(view))
    : undefined;
  requireAddresses(request);
  const { Options } = request;
  const spec: NetworkSpec = {
    Name: request.Name,
    Labels: request.Labels,
    Driver: request.Driver,
    Options,
    Internal: request.Internal,
    Attachable: request.Attachable,
    Ingress: request.Ingress,
    EnableIPv6: request.EnableIPv6,
    IPAM: {
      Driver: "default",
      Config: [
        {
          Subnet: subnet,
          Gateway: gateway,
          ...(requested?.ipRange === undefined ? {} : { IPRange: requested.ipRange }),
        },
        ...(ipv6 ? [{ Subnet: ipv6.subnet6, Gateway: ipv6.gateway6 }] : []),
      ],
    },
  };
  return { id, spec, subnet, gateway, ...ipv6, vni: chooseVni(view, Options[VXLAN_OPTION]) };
}

/**
 * Rejects an encrypted network if no node supports encryption. A node that has not reported its capabilities yet is
 * assumed to support it.
 */
function requireEncryptionSupport(view: ClusterView, name: string): void {
  const nodes = view.nodes();
  const hasCapableNode = nodes.some(
    (node) => whyCannotEncrypt(node) === undefined || node.description === undefined,
  );
  if (nodes.length === 0 || hasCapableNode) return;
  const reasons = new Set(nodes.map((node) => whyCannotEncrypt(node) ?? ""));
  const subject =
    nodes.length === 1 ? "the cluster's only node cannot" : "no node in the cluster can";
  throw controlError(
    "failed-precondition",
    `cannot create encrypted network ${name}: ${subject} encrypt (${[...reasons].sort().join("; ")}). Load these modules on every node, add them to /etc/modules-load.d and retry after a minute, or omit --opt encrypted`,
  );
}

/** Returns the requested VXLAN ID, or the next ID after the highest in use. */
function chooseVni(view: ClusterView, requestedVni: string | undefined): number {
  const usedVnis = view.networks().map((network) => network.vni ?? 0);
  if (requestedVni === undefined) return Math.max(VNI_FIRST - 1, ...usedVnis) + 1;
  const vni = /^\d{1,8}$/.test(requestedVni) ? Number(requestedVni) : 0;
  if (vni < 1 || vni > VNI_LAST) {
    refuse(`invalid ${VXLAN_OPTION} "${requestedVni}": use a single number from 1 to ${VNI_LAST}`);
  }
  if (usedVnis.includes(vni)) refuse(`VXLAN ID ${vni} is already in use: choose another ID`);
  return vni;
}

type SubnetRequest = { subnet: string; gateway?: string; ipRange?: string };

/** Rejects what Go does not parse as an address. That includes leading zeros, which some tools read as octal. */
function requireAddresses(request: NetworkCreate): void {
  for (const { Subnet, IPRange, Gateway } of request.IPAM.Config) {
    for (const text of [Subnet, IPRange]) {
      if (text === undefined || isPrefix(text)) continue;
      refuse(
        `invalid address "${text}": use a CIDR block such as 10.1.0.0/24, without leading zeros`,
      );
    }
    // An overlay network's gateway may have a prefix length, because it is stored without one.
    const gateway = isLocalDriver(request) ? Gateway : Gateway?.replace(/\/\d+$/, "");
    if (gateway === undefined || isIP(gateway) !== 0) continue;
    refuse(
      `invalid address "${Gateway}": use an IP address without leading zeros or a prefix length`,
    );
  }
}

/** Returns the requested subnet, gateway and IP range for one address family. */
function subnetRequestOf(
  request: NetworkCreate,
  family: "IPv4" | "IPv6",
): SubnetRequest | undefined {
  const configs = request.IPAM.Config;
  for (const { Subnet, Gateway, IPRange } of configs) {
    if (Subnet !== undefined || (Gateway ?? IPRange) === undefined) continue;
    refuse(
      `ipam configuration: ${Gateway === undefined ? "an ip-range" : "a gateway"} needs a subnet`,
    );
  }
  const [config, another] = configs.filter(
    ({ Subnet }) => Subnet !== undefined && Subnet.includes(":") === (family === "IPv6"),
  );
  if (another) {
    throw controlError(
      "not-implemented",
      `more than one ${family} subnet is not supported: specify a single subnet`,
    );
  }
  if (config?.Subnet === undefined) return undefined;
  const { Gateway: gateway, IPRange: ipRange } = config;
  if (family === "IPv6" && ipRange !== undefined) {
    refuse(
      `invalid ip-range ${ipRange} : IPv6 ranges are not supported, because IPv6 addresses are derived from IPv4 addresses`,
    );
  }
  return {
    subnet: config.Subnet,
    ...(gateway === undefined ? {} : { gateway }),
    ...(ipRange === undefined ? {} : { ipRange }),
  };
}

/** Validates the requested IPv4 subnet. Returns undefined if the request has none. */
function requestedSubnet(
  view: ClusterView,
  request: NetworkCreate,
): ReturnType<typeof validateSubnet> | undefined {
  const requested = subnetRequestOf(request, "IPv4");
  return requested && withControlErrors(() => validateSubnet(view, requested));
}

/** Validates the requested IPv6 subnet against the IPv4 `subnet`. Returns undefined if the request has none. */
function requestedSubnet6(
  view: ClusterView,
  request: NetworkCreate,
  subnet: string,
): ChosenSubnet6 | undefined {
  const requested = subnetRequestOf(request, "IPv6");
  if (!requested) return undefined;
  const { gateway } = requested;
  return withControlErrors(() =>
    validateSubnet6(view, {
      subnet,
      subnet6: requested.subnet,
      ...(gateway === undefined ? {} : { gateway6: gateway }),
    }),
  );
}

function withControlErrors<T>(check: () => T): T {
  try {
    return check();
  } catch (error) {
    throw asControlError(error);
  }
}
