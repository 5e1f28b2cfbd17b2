/**
 * Validates and renders swarm-scoped networks that use a local driver (macvlan, ipvlan, bridge or a plugin).
 *
 * The cluster stores the network's name and which services use it. Subnets and options come from a config-only network
 * on each node (`--config-from`). Once a node has created the network in its engine, inspecting it there returns the
 * engine's data with the cluster's network ID and scope.
 *
 * Source: libnetwork network.go validateConfiguration; moby daemon/cluster/convert/network.go.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { Network, NetworkSpec } from "../../../core/objects/network.ts";
import { CLUSTER_ID_LABEL, LOCAL_CONFIG_LABEL } from "../../platform/host/engine-labels.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { controlError } from "../request/problem.ts";
import { type Json, renderNetwork } from "../render/render.ts";
import { shownIpamConfigs } from "../render/stored-types.ts";
import type { NetworkCreate } from "../request/spec-schema.ts";

/**
 * With these drivers, all nodes share one network segment. If two nodes used the same subnet, their engines would
 * assign duplicate IPs.
 */
const SHARED_SEGMENT_DRIVERS = new Set(["macvlan", "ipvlan"]);

/** Returns true if a cluster network uses an engine driver instead of shoal's overlay. */
export function isLocalDriver(request: NetworkCreate): boolean {
  return request.Driver !== "overlay";
}

/**
 * Validates a request to create a network with a local driver, without looking at the cluster's state.
 * @throws {ClusterError} with code `forbidden` or `invalid-argument` if the request is rejected.
 */
export function checkLocalNetwork(request: NetworkCreate): void {
  const { IPAM, Options } = request;
  if (request.Driver === "") {
    throw controlError("invalid-argument", "driver name: if driver is specified name is required");
  }
  const isIpamGiven =
    (IPAM.Driver !== "" && IPAM.Driver !== "default") ||
    IPAM.Config.length > 0 ||
    Object.keys(IPAM.Options).length > 0;
  if (request.ConfigFrom?.Network) {
    if (isIpamGiven || request.EnableIPv6 || Object.keys(request.Labels).length > 0) {
      throw new ClusterError(
        "forbidden",
        "user specified configurations are not supported if the network depends on a configuration network",
      );
    }
    if (Object.keys(Options).length > 0) {
      throw new ClusterError(
        "forbidden",
        "network driver options are not supported if the network depends on a configuration network",
      );
    }
  }
  if (IPAM.Driver !== "" && IPAM.Driver !== "default") {
    throw controlError(
      "invalid-argument",
      `error during lookup of plugin ${IPAM.Driver}: set the IPAM driver in each node's config-only network`,
    );
  }
  const [subnet] = IPAM.Config;
  if (subnet && SHARED_SEGMENT_DRIVERS.has(request.Driver)) {
    throw controlError(
      "invalid-argument",
      `nodes would assign duplicate addresses from ${subnet.Subnet ?? "this subnet"}: on every node run "docker network create --config-only --subnet … --ip-range <unique range> -o parent=… <config>", then create ${request.Name} with --config-from <config>`,
    );
  }
}

/** Builds the spec to store from a validated request. */
export function localNetworkSpec(request: NetworkCreate): NetworkSpec {
  const Config = request.IPAM.Config.map(({ Subnet, Gateway, IPRange }) => ({
    ...(Subnet === undefined ? {} : { Subnet }),
    ...(Gateway === undefined ? {} : { Gateway }),
    ...(IPRange === undefined ? {} : { IPRange }),
  }));
  return {
    Name: request.Name,
    Labels: request.Labels,
    Driver: request.Driver,
    Options: request.Options,
    Internal: request.Internal,
    Attachable: request.Attachable,
    Ingress: false,
    EnableIPv6: request.EnableIPv6,
    IPAM: { Driver: "default", Config },
    ...(request.ConfigFrom?.Network ? { ConfigFrom: request.ConfigFrom.Network } : {}),
  };
}

/** Renders the network from the cluster's state. Used on a node that has not created the network in its engine. */
export function renderLocalNetwork(network: Network): Json {
  const { spec } = network;
  const { Options, IPAM } = spec;
  return {
    ...renderNetwork(network),
    IPAM: {
      Driver: IPAM.Config.length > 0 ? "default" : "",
      Options: null,
      Config: shownIpamConfigs(IPAM.Config),
    },
    ConfigFrom: { Network: spec.ConfigFrom ?? "" },
    Options: Object.keys(Options).length > 0 ? Options : null,
  };
}

type EngineNetwork = { Labels?: Record<string, string> | null | undefined; IPAM?: unknown };

/** Returns true if an engine network is this node's instance of a swarm-scoped local-driver network. */
export function isLocalNetworkHere(engineNetwork: EngineNetwork): boolean {
  return engineNetwork.Labels?.[LOCAL_CONFIG_LABEL] !== undefined;
}

/** Renders this node's instance of the network with the cluster's ID and scope, and without shoal's internal labels. */
export function renderLocalNetworkHere(engineNetwork: EngineNetwork & Json): Json {
  const { Labels, IPAM, ...rest } = engineNetwork;
  const {
    [NETWORK_ID_LABEL]: id,
    [LOCAL_CONFIG_LABEL]: config,
    [CLUSTER_ID_LABEL]: _,
    ...labels
  } = Labels ?? {};
  return {
    ...rest,
    Id: id,
    Scope: "swarm",
    IPAM: withoutEmptyOptions(IPAM),
    ConfigFrom: { Network: config ?? "" },
    Labels: labels,
  };
}

/** Replaces the engine's empty IPAM options with null, as Swarm returns them. */
function withoutEmptyOptions(ipam: unknown): unknown {
  if (typeof ipam !== "object" || ipam === null || !("Options" in ipam)) return ipam;
  const isEmpty = Object.keys(ipam.Options ?? {}).length === 0;
  return isEmpty ? { ...ipam, Options: null } : ipam;
}
