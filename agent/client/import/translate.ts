/** Converts a group's definitions into the requests that create it in shoal or in Swarm. No I/O. */
import { DEFAULT_MESH_POOL } from "../../../core/allocator/ipam.ts";
import { blocksOverlap, parseIpv4Block } from "../../../core/ipv4.ts";
import { hasLocalData } from "../../../core/objects/local-data.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { registryOfImage } from "../../specs/images/image-name.ts";
import { VXLAN_OPTION } from "../../specs/render/render.ts";
import type { GroupRequest } from "../../features/import/request.ts";
import type { DockerNetwork } from "./docker-objects.ts";
import { satisfies, targetSpec } from "./nodes.ts";
import type { Group, SavedService } from "./records.ts";
import type { Host, Survey } from "./survey.ts";

const NODE_ID_CONSTRAINT = /^(\s*node\.id\s*[=!]=\s*)(\S+)(\s*)$/i;

/** X-Registry-Auth values by registry. */
export type Auths = Record<string, string>;

export function imageOf({ TaskTemplate }: ServiceSpec): string {
  return TaskTemplate.ContainerSpec?.Image ?? "";
}

export function authOf(auths: Auths, spec: ServiceSpec): string | undefined {
  return auths[registryOfImage(imageOf(spec))];
}

export function constraintsOf({ TaskTemplate }: ServiceSpec): string[] {
  return TaskTemplate.Placement?.Constraints ?? [];
}

export function hostOf({ hosts }: Survey, swarmNodeId: string): Host | undefined {
  return hosts.find(({ swarmNode }) => swarmNode?.ID === swarmNodeId.toLowerCase());
}

/** Replaces a Swarm node's ID with the ID that the same host has in shoal. */
export function shoalConstraint(survey: Survey, constraint: string): string {
  return constraint.replace(
    NODE_ID_CONSTRAINT,
    (_all, before: string, id: string, after: string) =>
      `${before}${hostOf(survey, id)?.id ?? id}${after}`,
  );
}

export function shoalSpec(survey: Survey, spec: ServiceSpec): ServiceSpec {
  const Constraints = constraintsOf(spec).map((text) => shoalConstraint(survey, text));
  if (Constraints.length === 0) return spec;
  const Placement = { ...spec.TaskTemplate.Placement, Constraints };
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, Placement } };
}

/** Reports whether shoal's scheduler accepts the host for a new task of the service. */
export function acceptsTask(survey: Survey, host: Host, spec: ServiceSpec): boolean {
  const node = targetSpec(host, survey);
  const constraints = constraintsOf(shoalSpec(survey, spec));
  return node.Availability === "active" && satisfies(constraints, host.node, node);
}

export function networkRequest(network: DockerNetwork, keepsSubnet: boolean) {
  const { Name, Driver, Internal, Attachable, EnableIPv4, EnableIPv6, ConfigFrom, IPAM } = network;
  const common = { Name, Driver, Scope: "swarm", Attachable, Labels: network.Labels ?? {} };
  if (ConfigFrom?.Network) return { ...common, ConfigFrom };
  const { [VXLAN_OPTION]: _allocated, ...Options } = network.Options ?? {};
  return {
    ...common,
    Internal,
    EnableIPv4,
    EnableIPv6,
    Options,
    IPAM: { ...IPAM, Config: keepsSubnet ? (IPAM?.Config ?? []) : [] },
  };
}

export function subnetsOf({ IPAM }: DockerNetwork): string[] {
  return (IPAM?.Config ?? []).flatMap(({ Subnet }) => Subnet ?? []);
}

export function overlaps(network: DockerNetwork, subnet: string): boolean {
  const other = parseIpv4Block(subnet);
  return subnetsOf(network).some((own) => {
    const block = parseIpv4Block(own);
    return block !== undefined && other !== undefined && blocksOverlap(block, other);
  });
}

/**
 * Returns why an overlay network cannot keep its subnet. Unlike Swarm, shoal gives the hosts a route to it, which must
 * not cover their own networks. Their prefix length is unknown, so the /16 around each address is avoided.
 */
export function subnetConflict({ hosts, shoal }: Survey, network: DockerNetwork) {
  if (network.Driver !== "overlay") return undefined;
  const named = (networks: readonly DockerNetwork[], where: string) =>
    networks
      .filter(({ Name }) => Name !== network.Name)
      .flatMap((other) => subnetsOf(other).map((one) => [one, `network ${other.Name} ${where}`]));
  const taken = [
    [DEFAULT_MESH_POOL, "the addresses of shoal's nodes"],
    ...named(shoal.networks, "in shoal"),
    ...hosts.flatMap(({ name, node, swarmNode, networks }) => [
      ...[node, swarmNode].map((one) => [`${one?.Status.Addr}/16`, `the LAN of ${name}`]),
      ...named(
        networks.filter(({ Scope }) => Scope === "local"),
        `on ${name}`,
      ),
    ]),
  ];
  return taken.find(([subnet = ""]) => overlaps(network, subnet))?.[1];
}

/** Returns the ingress ports that the spec leaves to the cluster, with the numbers that Swarm has chosen. */
export function dynamicPorts({ Spec, Ports }: SavedService): GroupRequest["Services"][0]["Ports"] {
  const fixed = new Set((Spec.EndpointSpec?.Ports ?? []).map((port) => port.PublishedPort));
  return Ports.flatMap(({ Protocol = "tcp", TargetPort, PublishedPort, PublishMode }) =>
    PublishMode === "host" || !PublishedPort || fixed.has(PublishedPort)
      ? []
      : [{ Protocol, TargetPort, PublishedPort, PublishMode: "ingress" as const }],
  );
}

export function groupRequest(survey: Survey, group: Group, auths: Auths = {}): GroupRequest {
  const keeps = (network: DockerNetwork) => subnetConflict(survey, network) === undefined;
  // Networks that keep their subnet go first, so that no new subnet takes its place.
  const networks = group.Networks.toSorted((a, b) => Number(keeps(b)) - Number(keeps(a)));
  return {
    Networks: networks.map((network) => networkRequest(network, keeps(network))),
    Secrets: [],
    Configs: [],
    Services: group.Services.map((service) => {
      const { Spec } = service;
      const RegistryAuth = authOf(auths, Spec);
      const Nodes = service.Nodes.map((id) => {
        const host = hostOf(survey, id);
        const isPinned =
          host && (hasLocalData(Spec.TaskTemplate) || acceptsTask(survey, host, Spec));
        return isPinned ? host.id : "";
      });
      return {
        Spec: shoalSpec(survey, Spec),
        Nodes,
        Ports: dynamicPorts(service),
        ...(RegistryAuth === undefined ? {} : { RegistryAuth }),
      };
    }),
  };
}
