/**
 * Assigns published ports, virtual IPs (VIPs) and HTTP routes to services, and addresses to new tasks.
 *
 * 1. A service keeps its VIPs and dynamic ports across updates. It gets a lost VIP back if that is free.
 * 2. A task leaves the state `new` only once it has all of its addresses and its service's endpoint is up to date.
 * 3. A task joins the ingress network only if its service has ingress ports or HTTP routes, and it has no other route
 *    to the outside. Any non-internal overlay network provides such a route.
 * 4. A task's addresses are released only when the task is dead (`holdsAddresses`), because a down node may still run
 *    it.
 *
 * An allocation failure is reported in the task's `status.err` and retried whenever the allocator runs.
 */
import { parseIpv4 } from "../ipv4.ts";
import { isOverlay, type Network } from "../objects/network.ts";
import { activeSpecsOf, type Service, type ServiceEndpoint } from "../objects/service.ts";
import { slotNameOf } from "../objects/stateful.ts";
import type { Task, TaskNetwork } from "../objects/task.ts";
import {
  closeDraft,
  isFull,
  openDraft,
  type PlanDraft,
  planUnlessIdle,
  updateService,
  updateTask,
} from "../placement/plan-draft.ts";
import { waitingTasks } from "../placement/slot.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import { address6Field } from "./address6.ts";
import { type ReservedAddresses, takeFixedAddresses } from "./fixed.ts";
import { formerVipOf, withFormerVips } from "./former-vips.ts";
import {
  type AddressPool,
  explainExhaustion,
  openAddressPools,
  releaseAddress,
  takeAddress,
} from "./ipam.ts";
import { allocatePorts, openPortTable, type PortTable } from "./ports.ts";
import { reserveAddresses, takeSlotAddresses } from "./slot-addresses.ts";
import { allocateRoutes } from "./routes.ts";
import { trackStaleProxies } from "./stale-proxies.ts";
import { revokeConfirmations } from "./confirmed-protection.ts";
import { hasRouteLabels } from "../ingress/labels.ts";

type Pools = Map<string, AddressPool>;

export const planAllocation: Planner = (input) => {
  const draft = openDraft(input);
  const staleProxies = trackStaleProxies(draft);
  allocateRoutes(draft);
  planUnlessIdle(draft, input.view.services(), revokeConfirmations);
  const services = input.view
    .services()
    .filter((service) => service.endpoint?.specVersion !== service.specVersion);
  const tasks = waitingTasks(input, "new");
  if (services.length === 0 && tasks.length === 0) return closeDraft(draft);

  const pools = openAddressPools(input.view, staleProxies);
  const reserved = reserveAddresses(input.view, pools);
  const ports = openPortTable(input.view);
  const results = new Map<string, ServiceEndpoint | string>();
  for (const service of services) {
    results.set(service.id, allocateService(draft, service, pools, ports));
  }
  for (const task of tasks) {
    if (isFull(draft)) break;
    const service = input.view.service(task.serviceId);
    if (service === undefined) continue;
    const endpoint = results.get(service.id) ?? service.endpoint;
    const problem =
      typeof endpoint === "object"
        ? allocateTask(draft, task, endpoint, { pools, reserved })
        : endpoint;
    if (problem !== undefined) failTaskAllocation(draft, task, problem);
  }
  return closeDraft(draft);
};

/** Allocates the service's ports and VIPs. Returns the endpoint, or an error message. */
function allocateService(
  draft: PlanDraft,
  service: Service,
  pools: Pools,
  portTable: PortTable,
): ServiceEndpoint | string {
  const ports = allocatePorts(portTable, service);
  if (typeof ports === "string") return reportServiceError(draft, service, ports);
  const mode = service.spec.EndpointSpec?.Mode ?? "vip";
  const endpoint: ServiceEndpoint = {
    specVersion: service.specVersion,
    mode,
    ports,
    virtualIps: [],
  };
  const isPublished = ports.some((port) => port.PublishMode === "ingress");
  const networks = mode === "vip" ? overlaysOf(draft.view, service) : [];
  if (typeof networks === "string") return reportServiceError(draft, service, networks);
  const ingress = isPublished && mode === "vip" ? ingressOf(draft.view) : undefined;
  if (ingress && !networks.includes(ingress)) networks.push(ingress);

  const taken: { pool: AddressPool; address: string }[] = [];
  for (const network of networks) {
    const existingVip = service.endpoint?.virtualIps.find((vip) => vip.networkId === network.id);
    const pool = pools.get(network.id);
    const address =
      existingVip?.address ??
      (pool && (takeFormerVip(draft.view, service, pool) ?? takeAddress(pool)));
    if (address === undefined) {
      for (const item of taken) releaseAddress(item.pool, item.address);
      return reportServiceError(
        draft,
        service,
        pool ? explainExhaustion(pool) : noSubnetMessage(network),
      );
    }
    if (!existingVip && pool) taken.push({ pool, address });
    endpoint.virtualIps.push({
      networkId: network.id,
      address,
      ...address6Field(network, address),
    });
  }
  updateService(draft, service, { endpoint: withFormerVips(draft, service, endpoint) });
  return endpoint;
}

function takeFormerVip(view: ClusterView, service: Service, pool: AddressPool) {
  const { address = "" } = formerVipOf(view, service, pool.network.id) ?? {};
  const value = parseIpv4(address);
  if (value === undefined || pool.used.has(value)) return undefined;
  pool.used.add(value);
  return address;
}

/**
 * Allocates the task's addresses and moves the task to `pending`. Returns an error message, or undefined on success.
 */
function allocateTask(
  draft: PlanDraft,
  task: Task,
  endpoint: ServiceEndpoint,
  { pools, reserved }: { pools: Pools; reserved: ReservedAddresses },
): string | undefined {
  const attachments = attachmentsOf(draft.view, task, endpoint);
  if (typeof attachments === "string") return attachments;
  const staticAddresses = takeFixedAddresses(draft.view, task.spec, reserved);
  if (typeof staticAddresses === "string") return staticAddresses;
  const slotAddresses = takeSlotAddresses(draft, task, { pools, reserved });
  if (typeof slotAddresses === "string") return slotAddresses;
  const networks: TaskNetwork[] = [];
  const taken: { pool: AddressPool; address: string }[] = [];
  for (const { network, aliases } of attachments) {
    if (!isOverlay(network)) {
      networks.push({ networkId: network.id, aliases });
      continue;
    }
    const reservedAddress = staticAddresses.get(network.id) ?? slotAddresses.get(network.id);
    if (reservedAddress !== undefined) {
      networks.push(taskNetworkOf(network, reservedAddress, aliases));
      continue;
    }
    const pool = pools.get(network.id);
    const address = pool && takeAddress(pool);
    if (pool === undefined || address === undefined) {
      for (const item of taken) releaseAddress(item.pool, item.address);
      return pool ? explainExhaustion(pool) : noSubnetMessage(network);
    }
    taken.push({ pool, address });
    networks.push(taskNetworkOf(network, address, aliases));
  }
  updateTask(draft, task, {
    networks,
    ports: endpoint.ports.map((port) => ({ ...port })),
    status: { state: "pending", atMs: draft.nowMs, message: "pending task scheduling" },
  });
  return undefined;
}

function taskNetworkOf(network: Network, address: string, aliases: string[]): TaskNetwork {
  return { networkId: network.id, address, ...address6Field(network, address), aliases };
}

type Attachment = { network: Network; aliases: string[] };

/** Returns the networks that the task joins, or an error message if one does not exist. */
function attachmentsOf(
  view: ClusterView,
  task: Task,
  endpoint: ServiceEndpoint,
): Attachment[] | string {
  const attachments: Attachment[] = [];
  const slotName = slotNameOf(task);
  for (const { Target, Aliases } of task.spec.Networks ?? []) {
    const network = view.network(Target) ?? view.networkByName(Target);
    if (network === undefined) return notFoundMessage(Target);
    if (attachments.some((other) => other.network === network)) continue;
    // A stateful task also gets `<alias>-<slot>` for each alias. On overlay networks shoal's DNS server derives these
    // names itself; on other networks they must be passed to the Docker Engine.
    const slotAliases = isOverlay(network)
      ? []
      : (Aliases ?? []).map((alias) => `${alias}-${task.slot}`);
    const extraAliases =
      slotName === undefined || network.predefined ? [] : [slotName, ...slotAliases];
    attachments.push({ network, aliases: [...(Aliases ?? []), ...extraAliases] });
  }
  const isPublished =
    endpoint.ports.some((port) => port.PublishMode === "ingress") ||
    hasRouteLabels(view.service(task.serviceId)?.spec.Labels);
  const hasExternalRoute = attachments.some(
    ({ network }) =>
      (isOverlay(network) && !network.spec.Internal) ||
      // A container on the `host` or `none` network cannot join other networks.
      (network.predefined && network.spec.Driver !== "bridge"),
  );
  const ingress = isPublished && !hasExternalRoute ? ingressOf(view) : undefined;
  if (ingress && !attachments.some((other) => other.network === ingress)) {
    attachments.push({ network: ingress, aliases: [] });
  }
  return attachments;
}

/** Returns the service's overlay networks without duplicates, or an error message if a network does not exist. */
function overlaysOf(view: ClusterView, service: Service): Network[] | string {
  const networks = new Set<Network>();
  const attachments = activeSpecsOf(service).flatMap((spec) => spec.TaskTemplate.Networks ?? []);
  for (const { Target } of attachments) {
    const network = view.network(Target) ?? view.networkByName(Target);
    if (network === undefined) return notFoundMessage(Target);
    if (isOverlay(network)) networks.add(network);
  }
  return [...networks];
}

function ingressOf(view: ClusterView): Network | undefined {
  return view.networks().find((network) => network.spec.Ingress);
}

function notFoundMessage(target: string): string {
  return `network ${target} not found: create it, or remove it from the service`;
}

function noSubnetMessage(network: Network): string {
  return `network "${network.spec.Name}" has no subnet: remove it and create it again`;
}

function reportServiceError(draft: PlanDraft, service: Service, message: string): string {
  draft.reasons.push({ objectId: service.id, message });
  return message;
}

function failTaskAllocation(draft: PlanDraft, task: Task, err: string): void {
  draft.reasons.push({ objectId: task.id, message: err });
  if (task.status.err === err) return;
  updateTask(draft, task, { status: { ...task.status, atMs: draft.nowMs, err } });
}
