/** Warnings for network settings that are accepted but have no effect. */
import {
  ENCRYPTED_OPTION,
  isNodeLocal,
  type Network,
  type NetworkSpec,
} from "../../../core/objects/network.ts";
import type { PortConfig, ServiceSpec } from "../../../core/objects/service.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  IPV6_MTU_MIN,
  MTU_OPTION,
  MTU_OPTION_RANGE,
  mtuOption,
  networkMtu,
} from "../../../net/mesh/plan/docker-network.ts";
import { VXLAN_OPTION } from "../render/render.ts";
import type { NetworkCreate } from "../request/spec-schema.ts";

const OVERLAY_OPTIONS = [MTU_OPTION, ENCRYPTED_OPTION, VXLAN_OPTION];
/** The supported options of an overlay attachment, each with the first Docker Engine version that applies it. */
const ATTACHMENT_OPTIONS = new Map([
  ["com.docker.network.endpoint.sysctls", 27],
  ["com.docker.network.endpoint.ifname", 28],
]);

/** Returns the warnings for a request to create a cluster network. */
export function networkRequestWarnings(request: NetworkCreate): string[] {
  const { Config, Options } = request.IPAM;
  const auxiliary = Config.flatMap((pool) => Object.values(pool.AuxiliaryAddresses ?? {}));
  const warnings = Object.keys(Options).map(
    (name) => `IPAM option ${name} has no effect: remove it`,
  );
  if (auxiliary.length > 0) {
    warnings.push(
      `aux-address ${auxiliary.join(", ")} has no effect, and a container may get that address: exclude it with ip-range`,
    );
  }
  if (request.EnableIPv4 === false) {
    warnings.push("EnableIPv4=false has no effect: cluster networks always have IPv4");
  }
  return [...warnings, ...driverOptionWarnings(request)];
}

/** Checks overlay driver options only. The engine validates the options of other drivers. */
function driverOptionWarnings(spec: Pick<NetworkSpec, "Driver" | "Options" | "EnableIPv6">) {
  if (spec.Driver !== "overlay") return [];
  const warnings = Object.keys(spec.Options)
    .filter((name) => !OVERLAY_OPTIONS.includes(name))
    .map(
      (name) =>
        `driver option ${name} has no effect: overlay networks support ${OVERLAY_OPTIONS.join(", ")}`,
    );
  const rawMtu = spec.Options[MTU_OPTION];
  const mtu = mtuOption(spec.Options);
  if (mtu === undefined && rawMtu !== undefined && rawMtu !== "0") {
    const { min, max } = MTU_OPTION_RANGE;
    warnings.push(
      `driver option ${MTU_OPTION}="${rawMtu}" has no effect: use a number from ${min} to ${max}`,
    );
  }
  const withoutIpv6 = { spec: { ...spec, EnableIPv6: false } };
  if (mtu !== undefined && spec.EnableIPv6 && networkMtu(withoutIpv6, mtu) < IPV6_MTU_MIN) {
    warnings.push(
      `driver option ${MTU_OPTION}=${mtu} is too small for IPv6, so containers get an MTU of ${IPV6_MTU_MIN}: raise it, or turn IPv6 off`,
    );
  }
  return warnings;
}

/**
 * Returns the warnings for a service's network attachments. They include the warnings about each network's driver
 * options. Users have not seen those yet, because `docker network create` does not print API warnings.
 */
export function attachmentWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  const attachments = spec.TaskTemplate.Networks ?? [];
  return attachments.flatMap(({ Target, Aliases = [], DriverOpts = {} }) => {
    const network = view.network(Target);
    if (!network || isNodeLocal(network)) return [];
    const options = Object.keys(DriverOpts);
    const warnings = network.predefined
      ? predefinedWarnings(
          [
            ...Aliases.map((name) => `alias ${name}`),
            ...options.map((name) => `driver-opt ${name}`),
            ...unusedPorts(network, spec.EndpointSpec?.Ports ?? []),
          ],
          attachments.length,
        )
      : [
          ...driverOptionWarnings(network.spec),
          ...options.flatMap((name) => attachmentOptionWarning(view, name) ?? []),
        ];
    return warnings.map((warning) => prefixWithNetwork(network, warning));
  });
}

function prefixWithNetwork({ spec }: Network, warning: string): string {
  return `network ${spec.Name}: ${warning}`;
}

/**
 * Lists the published ports that have no effect. With host networking, only a host-mode mapping to the same port works.
 */
function unusedPorts({ spec }: Network, ports: readonly PortConfig[]): string[] {
  if (spec.Driver === "bridge") return [];
  const isEffective = (port: PortConfig) =>
    spec.Driver === "host" && port.PublishMode === "host" && port.PublishedPort === port.TargetPort;
  return ports
    .filter((port) => !isEffective(port))
    .map((port) => `publishing port ${port.TargetPort}`);
}

function predefinedWarnings(settings: string[], attachmentCount: number): string[] {
  if (attachmentCount > 1) {
    return ["the attachment has no effect when the service has other networks: remove it"];
  }
  return settings.map(
    (setting) => `${setting} has no effect on this network: use an overlay network`,
  );
}

function attachmentOptionWarning(view: ClusterView, name: string): string | undefined {
  const since = ATTACHMENT_OPTIONS.get(name);
  if (since === undefined) {
    return `driver-opt ${name} has no effect: overlay networks support ${[...ATTACHMENT_OPTIONS.keys()].join(", ")}`;
  }
  const older = view.nodes().filter(({ description }) => {
    return Number.parseInt(description?.Engine.EngineVersion ?? "", 10) < since;
  });
  if (older.length === 0) return undefined;
  return `driver-opt ${name} has no effect on ${older.length} of ${view.nodes().length} nodes: upgrade them to Docker Engine ${since}`;
}
