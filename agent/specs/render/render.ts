/**
 * Renders cluster objects as the Docker API does, with the same keys, key order and omitted fields. Registry
 * credentials, the CA key and secret data are never included.
 *
 * Source: Docker Engine API v1.41 definitions, and observed responses of dockerd 20.10.24.
 */
import type { Cluster } from "../../../core/objects/cluster.ts";
import { isNodeLocal, isOverlay, type Network } from "../../../core/objects/network.ts";
import type { NodeDescription, NodeObject } from "../../../core/objects/node.ts";
import type { ObjectMeta } from "../../../core/objects/object-meta.ts";
import type { Secret, SecretSpec } from "../../../core/objects/secret.ts";
import {
  type EndpointSpec,
  isJob,
  type PortConfig,
  type Service,
  type ServiceEndpoint,
  type ServiceSpec,
  type UpdateConfig,
} from "../../../core/objects/service.ts";
import {
  isTaskDead,
  shownSlot,
  type Task,
  type TaskSpec,
  taskStateAtLeast,
} from "../../../core/objects/task.ts";
import { isDisconnected } from "../../../core/placement/disconnected-tasks.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { withoutLeadingZeros } from "../../../core/ipv4.ts";
import { goTime, omitEmpty } from "../request/go-values.ts";
import { isStoppedForShutdown } from "../../../core/placement/host-shutdown.ts";
import { shownCaConfig, withDockerTypes } from "./stored-types.ts";

export type Json = Record<string, unknown>;
export type TlsInfo = NonNullable<NodeDescription["TLSInfo"]>;

export const VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list";

function renderMeta(object: ObjectMeta): Json {
  return {
    ID: object.id,
    Version: { Index: object.version },
    CreatedAt: goTime(object.createdAtMs),
    UpdatedAt: goTime(object.updatedAtMs),
  };
}

/** Raft settings that Docker includes even when they are zero. */
const RAFT_POINTERS = ["KeepOldSnapshots", "ElectionTick", "HeartbeatTick"];

/** Renders ClusterInfo, as in GET /info. Only GET /swarm adds the join tokens. */
export function renderCluster(cluster: Cluster, tlsInfo: TlsInfo): Json {
  return {
    ...renderMeta(cluster),
    Spec: {
      ...cluster.spec,
      Raft: omitEmpty(cluster.spec.Raft, RAFT_POINTERS),
      CAConfig: shownCaConfig(cluster.spec),
    },
    TLSInfo: tlsInfo,
    RootRotationInProgress: cluster.caRotation !== undefined,
    DefaultAddrPool: cluster.addressPools.map(withoutLeadingZeros),
    SubnetSize: cluster.subnetSize,
    DataPathPort: cluster.dataPathPort,
  };
}

/** Renders a node. `raft` is the leader's view of the managers, or undefined if the leader could not be queried. */
export function renderNode(node: NodeObject, raft: RaftStatus | undefined): Json {
  const {
    addresses4: _addresses4,
    addresses6: _addresses6,
    knows: _kinds,
    behind,
    isLetThrough: _isLetThrough,
    hasNoiseTunnel: _hasNoiseTunnel,
    publicAddr: _publicAddr,
    isMapped: _isMapped,
    firewall: _firewall,
    meshProblem: _meshProblem,
    brokenTunnels: _brokenTunnels,
    fenceProblem: _fenceProblem,
    engineOutage: _engineOutage,
    shutdown: _shutdown,
    cut,
    ...description
  } = node.description ?? {
    Platform: {},
    Resources: {},
    Engine: {},
    TLSInfo: {},
  };
  const natMessage = behind && `behind NAT; local address ${node.dataPathAddr}`;
  return {
    ...renderMeta(node),
    Spec: {
      ...(node.spec.Name ? { Name: node.spec.Name } : {}),
      Labels: node.spec.Labels,
      Role: node.spec.Role,
      Availability: node.spec.Availability,
    },
    Description: description,
    Status: omitEmpty({
      State: node.status.state,
      Message: node.status.message || cut || natMessage,
      Addr: node.status.addr,
    }),
    ...(node.managerAddr === undefined
      ? {}
      : { ManagerStatus: managerStatus(node.id, node.managerAddr, raft) }),
  };
}

function managerStatus(nodeId: string, addr: string, raft: RaftStatus | undefined): Json {
  const isLeader = raft?.leaderId === nodeId;
  const member = raft?.members.find((member) => member.nodeId === nodeId);
  const isReachable = isLeader ? true : member?.isReachable;
  const reachability = { true: "reachable", false: "unreachable" }[String(isReachable)];
  return {
    ...(isLeader ? { Leader: true } : {}),
    Reachability: reachability ?? "unknown",
    Addr: addr,
  };
}

export function renderService(
  service: Service,
  view: ClusterView,
  options: { insertDefaults: boolean },
): Json {
  const { spec, previousSpec, updateStatus: status, jobStatus } = service;
  // Assigning the fields is faster than spreading them, which matters in a list of thousands.
  const json = renderMeta(service);
  json["Spec"] = withEnumDefaults(
    redactServiceSpec(options.insertDefaults ? withDefaults(spec) : spec),
  );
  if (previousSpec) json["PreviousSpec"] = withEnumDefaults(redactServiceSpec(previousSpec));
  json["Endpoint"] = renderEndpoint(service, view);
  if (status) {
    json["UpdateStatus"] = {
      State: status.state,
      StartedAt: goTime(status.startedAtMs),
      ...(status.completedAtMs === undefined ? {} : { CompletedAt: goTime(status.completedAtMs) }),
      Message: status.message,
    };
  }
  if (jobStatus) {
    json["JobStatus"] = {
      JobIteration: omitEmpty({ Index: jobStatus.iteration }),
      LastExecution: goTime(jobStatus.lastExecutionAtMs),
    };
  }
  return json;
}

function renderEndpoint(service: Service, view: ClusterView): Json {
  const endpoint = service.endpoint;
  if (!endpoint) return { Spec: {} };
  const virtualIps: Json[] = endpoint.virtualIps.flatMap((vip) =>
    // Docker clients expect a separate entry for each address.
    withPrefixes(vip, view.network(vip.networkId)).map((Addr) => ({
      NetworkID: vip.networkId,
      Addr,
    })),
  );
  if (endpoint.mode === "vip") {
    // Docker also lists local-driver networks here, without an address.
    for (const { Target } of service.spec.TaskTemplate.Networks ?? []) {
      const network = view.network(Target);
      if (network && isNodeLocal(network)) virtualIps.push({ NetworkID: network.id });
    }
  }
  if (endpoint.ports.length === 0 && virtualIps.length === 0) return { Spec: {} };
  const spec = service.spec.EndpointSpec;
  return {
    Spec: spec ? endpointWithEnumDefaults(spec) : {},
    ...(endpoint.ports.length > 0
      ? {
          Ports: endpoint.ports.map((port) => ({
            ...omitEmpty({ Name: nameOfPort(port, spec?.Ports ?? []) }),
            Protocol: port.Protocol,
            TargetPort: port.TargetPort,
            ...(port.PublishedPort ? { PublishedPort: port.PublishedPort } : {}),
            PublishMode: port.PublishMode,
          })),
        }
      : {}),
    ...(virtualIps.length > 0 ? { VirtualIPs: virtualIps } : {}),
  };
}

/**
 * Looks up a published port's name in the service spec, because the endpoint's allocated ports are stored without
 * names.
 */
function nameOfPort(
  port: ServiceEndpoint["ports"][number],
  specPorts: readonly PortConfig[],
): string | undefined {
  return specPorts.find(
    (specPort) =>
      specPort.TargetPort === port.TargetPort &&
      (specPort.Protocol ?? "tcp") === port.Protocol &&
      (specPort.PublishMode ?? "ingress") === port.PublishMode &&
      (!specPort.PublishedPort || specPort.PublishedPort === port.PublishedPort),
  )?.Name;
}

/**
 * Fills in the default values of enum fields, such as the update order, in each section that the spec has. Docker
 * always returns these fields. The result is only displayed, never stored.
 */
export function withEnumDefaults(spec: ServiceSpec): ServiceSpec {
  const defaults = { FailureAction: "pause", Order: "stop-first" } as const;
  const shown = { ...spec };
  shown.TaskTemplate = taskSpecWithEnumDefaults(spec.TaskTemplate);
  if (spec.UpdateConfig) shown.UpdateConfig = { ...defaults, ...spec.UpdateConfig };
  if (spec.RollbackConfig) shown.RollbackConfig = { ...defaults, ...spec.RollbackConfig };
  if (spec.EndpointSpec) shown.EndpointSpec = endpointWithEnumDefaults(spec.EndpointSpec);
  return shown;
}

function taskSpecWithEnumDefaults(stored: TaskSpec): TaskSpec {
  const spec = withDockerTypes(stored);
  const { ContainerSpec, PluginSpec, RestartPolicy } = spec;
  const { Privileges } = ContainerSpec;
  if (Privileges) {
    ContainerSpec.Privileges = {
      ...Privileges,
      CredentialSpec: withFields(NO_CREDENTIALS, Privileges["CredentialSpec"]),
      SELinuxContext: withFields(NO_CONTEXT, Privileges["SELinuxContext"]),
    };
  }
  // Plugin tasks also need a ContainerSpec: the Docker CLI reads it without a nil check (service ps, logs).
  if (PluginSpec) spec.ContainerSpec = { Image: PluginSpec.remote };
  if (RestartPolicy) spec.RestartPolicy = { Condition: "any", MaxAttempts: 0, ...RestartPolicy };
  return spec;
}

const NO_CREDENTIALS = { Config: "", File: "", Registry: "" };
const NO_CONTEXT = { Disable: false, User: "", Role: "", Type: "", Level: "" };

/**
 * Returns `value` with its missing fields filled in from `empty`, because Go always serializes those fields. Returns
 * null if `value` is absent.
 */
function withFields(empty: object, value: unknown): object | null {
  return typeof value === "object" && value !== null ? { ...empty, ...value } : null;
}

function endpointWithEnumDefaults(spec: EndpointSpec): EndpointSpec {
  return {
    Mode: "vip",
    ...spec,
    ...(spec.Ports
      ? {
          Ports: spec.Ports.map((port) => ({ Protocol: "tcp", PublishMode: "ingress", ...port })),
        }
      : {}),
  };
}

/** Returns an attachment's addresses in CIDR notation, IPv4 first. */
function withPrefixes(
  attachment: { address: string; address6?: string | undefined },
  network: Network | undefined,
): string[] {
  const length = network?.subnet?.split("/")[1] ?? "32";
  const length6 = network?.subnet6?.split("/")[1] ?? "128";
  const { address, address6 } = attachment;
  return [`${address}/${length}`, ...(address6 ? [`${address6}/${length6}`] : [])];
}

function redactTaskSpec(spec: TaskSpec): TaskSpec {
  if (!spec.ContainerSpec.PullOptions && !spec.ContainerSpec.EngineOptions) return spec;
  const { PullOptions: _, EngineOptions: __, ...container } = spec.ContainerSpec;
  return { ...spec, ContainerSpec: container };
}

/** Removes the fields that only nodes may see: registry credentials and resolved engine options. */
export function redactServiceSpec(spec: ServiceSpec): ServiceSpec {
  const TaskTemplate = redactTaskSpec(spec.TaskTemplate);
  return TaskTemplate === spec.TaskTemplate ? spec : { ...spec, TaskTemplate };
}

const SECOND_NS = 1_000_000_000;
/** Swarm's default update settings. Source: SwarmKit api/defaults/service.go. */
const UPDATE_DEFAULTS = {
  Parallelism: 1,
  FailureAction: "pause",
  Monitor: 5 * SECOND_NS,
  MaxFailureRatio: 0,
  Order: "stop-first",
} as const satisfies UpdateConfig;

/** Fills in the effective defaults for the `insertDefaults` query. The result is only displayed, never stored. */
export function withDefaults(spec: ServiceSpec): ServiceSpec {
  const template = spec.TaskTemplate;
  const withUpdateDefaults = (config: UpdateConfig | undefined): UpdateConfig =>
    config
      ? {
          ...config,
          FailureAction: config.FailureAction ?? UPDATE_DEFAULTS.FailureAction,
          Monitor: config.Monitor || UPDATE_DEFAULTS.Monitor,
          Order: config.Order ?? UPDATE_DEFAULTS.Order,
        }
      : UPDATE_DEFAULTS;
  return {
    ...spec,
    TaskTemplate: {
      ...template,
      ContainerSpec: {
        ...template.ContainerSpec,
        StopGracePeriod: template.ContainerSpec.StopGracePeriod ?? 10 * SECOND_NS,
        DNSConfig: template.ContainerSpec.DNSConfig ?? {},
      },
      Resources: template.Resources ?? {},
      RestartPolicy: {
        ...template.RestartPolicy,
        Condition: template.RestartPolicy?.Condition ?? "any",
        Delay: template.RestartPolicy?.Delay ?? 5 * SECOND_NS,
        MaxAttempts: template.RestartPolicy?.MaxAttempts ?? 0,
      },
      Placement: template.Placement ?? {},
    },
    // Omit the update and rollback defaults for jobs, because jobs cannot have these settings. Otherwise a client that
    // sends the spec back would get an error.
    ...(isJob(spec)
      ? {}
      : {
          UpdateConfig: withUpdateDefaults(spec.UpdateConfig),
          RollbackConfig: withUpdateDefaults(spec.RollbackConfig),
        }),
  };
}

export function renderTask(task: Task, view: ClusterView): Json {
  const { Runtime, ...spec } = taskSpecWithEnumDefaults(redactTaskSpec(task.spec));
  const attachments = (task.networks ?? []).flatMap((attachment) => {
    const network = view.network(attachment.networkId);
    if (!network) return [];
    const { address, address6 } = attachment;
    const addresses = address === undefined ? [] : withPrefixes({ address, address6 }, network);
    return [
      {
        Network: renderSwarmNetwork(network),
        ...(addresses.length > 0 ? { Addresses: addresses } : {}),
      },
    ];
  });
  const container = task.status.container;
  const ports = task.status.ports ?? [];
  const state = shownState(task);
  return {
    ...renderMeta(task),
    Labels: {},
    Spec: { ...spec, ...(Runtime && Runtime !== "container" ? { Runtime } : {}) },
    ServiceID: task.serviceId,
    ...omitEmpty({ Slot: shownSlot(task) }),
    ...(task.nodeId === undefined ? {} : { NodeID: task.nodeId }),
    Status: {
      Timestamp: goTime(task.status.atMs),
      State: state,
      ...(task.status.message ? { Message: task.status.message } : {}),
      ...(task.status.err ? { Err: task.status.err } : {}),
      ...(container || isTaskDead(state)
        ? {
            ContainerStatus: {
              ContainerID: container?.id ?? "",
              PID: container?.pid ?? 0,
              ExitCode: container?.exitCode ?? 0,
            },
          }
        : {}),
      PortStatus: ports.length > 0 ? { Ports: ports } : {},
    },
    DesiredState: shownDesiredState(view, task),
    ...(attachments.length > 0 ? { NetworksAttachments: attachments } : {}),
    ...(task.genericResources ? { GenericResources: task.genericResources } : {}),
    ...(task.jobIteration === undefined
      ? {}
      : { JobIteration: omitEmpty({ Index: task.jobIteration }) }),
  };
}

/**
 * Returns the task state to display. A task that was stopped before it was assigned to a node is shown as shut down,
 * because no node will ever report that state.
 */
function shownState({ desiredState, status: { state } }: Task): Task["status"]["state"] {
  const isStopped = desiredState === "shutdown" || desiredState === "remove";
  return isStopped && !taskStateAtLeast(state, "assigned") ? "shutdown" : state;
}

/**
 * Returns the desired state to display. For a task on a down node this is `shutdown`, as in Swarm, because clients
 * treat every task with desired state `running` as live. The task is shown as running again when its node returns
 * (core/placement/disconnected-tasks.ts).
 */
export function shownDesiredState(view: ClusterView, task: Task): Task["desiredState"] {
  const isOut = isDisconnected(view, task) || isStoppedForShutdown(view, task);
  return isOut ? "shutdown" : task.desiredState;
}

/** Renders a network in SwarmKit's format, as embedded in a task's network attachments. */
function renderSwarmNetwork(network: Network): Json {
  const { spec } = network;
  const flags = omitEmpty({
    IPv6Enabled: spec.EnableIPv6,
    Internal: spec.Internal,
    Attachable: spec.Attachable,
    Ingress: spec.Ingress,
  });
  return {
    ...renderMeta(network),
    Spec: {
      Name: spec.Name,
      Labels: labelsOf(network) ?? {},
      DriverConfiguration: omitEmpty({ Name: spec.Driver }),
      ...flags,
      IPAMOptions: { Driver: omitEmpty({ Name: spec.IPAM.Driver }) },
      ...(spec.ConfigFrom === undefined ? {} : { ConfigFrom: { Network: spec.ConfigFrom } }),
      Scope: network.predefined ? "local" : "swarm",
    },
    DriverState: {
      Name: spec.Driver,
      ...(isOverlay(network) ? { Options: driverOptions(network) } : {}),
    },
    IPAMOptions: {
      Driver: isNodeLocal(network) ? {} : { Name: "default" },
      ...omitEmpty({ Configs: ipamConfigs(network) }),
    },
  };
}

function driverOptions(network: Network): Record<string, string> {
  return {
    ...network.spec.Options,
    ...(network.vni === undefined ? {} : { [VXLAN_OPTION]: String(network.vni) }),
  };
}

function ipamConfigs(network: Network): Json[] {
  if (network.subnet === undefined) return [];
  const range = network.spec.IPAM.Config[0]?.IPRange;
  const { subnet, gateway, subnet6, gateway6 } = network;
  return [
    {
      Subnet: subnet,
      ...(range ? { IPRange: range } : {}),
      ...(gateway === undefined ? {} : { Gateway: gateway }),
    },
    ...(subnet6 === undefined
      ? []
      : [{ Subnet: subnet6, ...(gateway6 === undefined ? {} : { Gateway: gateway6 }) }]),
  ];
}

function labelsOf(network: Network): Record<string, string> | null {
  const { Labels } = network.spec;
  if (network.predefined) return { ...Labels, "com.docker.swarm.predefined": "true" };
  return Object.keys(Labels).length > 0 ? Labels : null;
}

/** Renders a cluster network in the format of GET /networks. */
export function renderNetwork(network: Network): Json {
  const { spec } = network;
  return {
    Name: spec.Name,
    Id: network.id,
    Created: goTime(network.createdAtMs),
    Scope: "swarm",
    Driver: spec.Driver,
    EnableIPv6: spec.EnableIPv6,
    IPAM: {
      Driver: network.predefined ? "" : spec.IPAM.Driver || "default",
      Options: null,
      Config: ipamConfigs(network),
    },
    Internal: spec.Internal,
    Attachable: spec.Attachable,
    Ingress: spec.Ingress,
    ConfigFrom: { Network: "" },
    ConfigOnly: false,
    Containers: null,
    Options: network.predefined ? null : driverOptions(network),
    Labels: labelsOf(network),
  };
}

function renderDataSpec(spec: SecretSpec, data: string | undefined): Json {
  return {
    Name: spec.Name,
    Labels: spec.Labels ?? {},
    ...(data === undefined ? {} : { Data: data }),
    ...(spec.Templating ? { Templating: spec.Templating } : {}),
  };
}

/** Renders a secret without its data, which is only ever sent to the nodes that need it. */
export function renderSecret(secret: Secret): Json {
  return { ...renderMeta(secret), Spec: renderDataSpec(secret.spec, undefined) };
}

export function renderConfig(config: Secret): Json {
  return { ...renderMeta(config), Spec: renderDataSpec(config.spec, config.spec.Data ?? "") };
}
