/**
 * Lists each object's claims and references. A claim is a value that must be unique, such as a name, a port or an
 * address. A reference points to another object that this object uses. The store keeps an index of each, so it can
 * check for conflicts and for objects in use without scanning tables.
 *
 * 1. A value that one object claims exclusively cannot be claimed by another object, not even as a shared claim.
 * 2. A network, secret or config must exist when a reference to it is created, and cannot be removed while referenced.
 */
import { isVolumeLock } from "../objects/operation.ts";
import { unreachable } from "../assert.ts";
import type { NetworkId } from "../ids.ts";
import { activeSpecsOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { isTaskDead, TASK_STATE_ORDER, type Task, type TaskSpec } from "../objects/task.ts";
import type { TableName, Tables } from "./action.ts";
import type { ObjectKey } from "./rows.ts";

/**
 * The names, ports and addresses that an object uses, each as a string `<kind>/…` (see `claimsOf`). A value in
 * `exclusive` may not be used by any other object. A value in `shared` may be used by several objects.
 */
export type Claims = { exclusive: string[]; shared: string[] };

/**
 * Reports whether the task still holds its IP addresses. A task releases them when it is dead, or when it was shut down
 * before being assigned to a node. The allocator and the store's conflict check must both use this rule, or the store
 * would reject the allocator's choices.
 */
export function holdsAddresses(task: Pick<Task, "desiredState" | "status">): boolean {
  if (isTaskDead(task.status.state)) return false;
  const isShuttingDown = TASK_STATE_ORDER[task.desiredState] >= TASK_STATE_ORDER.shutdown;
  return !(isShuttingDown && TASK_STATE_ORDER[task.status.state] < TASK_STATE_ORDER.assigned);
}

/** Returns the claim for a name. Names are case-insensitive, as in SwarmKit's stores and in DNS. */
export function nameClaim(table: TableName, name: string): string {
  return `name/${table}/${name.toLowerCase()}`;
}

/** Returns the claim that all copies of a volume share, by which the store finds them. */
export function volumeNameClaim(name: string): string {
  return `volume-name/${name}`;
}

/**
 * Returns the values that the object uses and that must be unique (its "claims"). Each is a string that starts with its
 * kind:
 * - `name/<table>/<name>`
 * - `port/<protocol>/<published port>`, which several services may share in host mode
 * - `address/<network>/<address>`
 * - `attached/<network>/<node>`
 * - `lock/…`, for a running operation, and `volume-name/<name>`, which is shared
 * - `image-tag/<stack>/<tag>`
 * - `certificate/<source>/<name>`
 * - `vni/…`, `node-index/…` and `mesh-address/…`
 * - `ingress` and `cluster`, because there may be only one ingress network and one cluster object
 */
export function claimsOf<T extends TableName>(table: T, object: Tables[T]): Claims {
  // `table` determines the object's type, but TypeScript cannot narrow through a generic parameter.
  const row = { table, object } as { [N in TableName]: { table: N; object: Tables[N] } }[TableName];
  switch (row.table) {
    case "cluster":
      return { exclusive: ["cluster"], shared: [] };
    case "node":
      return {
        exclusive: [`node-index/${row.object.index}`, `mesh-address/${row.object.meshAddress}`],
        shared: [],
      };
    case "network": {
      const exclusive = [nameClaim("network", row.object.spec.Name)];
      if (row.object.vni !== undefined) exclusive.push(`vni/${row.object.vni}`);
      if (row.object.spec.Ingress) exclusive.push("ingress");
      return { exclusive, shared: [] };
    }
    case "service":
      return serviceClaims(row.object);
    case "attachment": {
      const { networkId, nodeId, address } = row.object;
      // On a local-scope network the engine assigns the addresses, so the attachment has none. Each node may have only
      // one attachment to such a network.
      const claim =
        address === "" ? `attached/${networkId}/${nodeId}` : `address/${networkId}/${address}`;
      return { exclusive: [claim], shared: [] };
    }
    case "task":
      return { exclusive: taskAddresses(row.object), shared: [] };
    case "secret":
    case "config":
    case "stack":
      return { exclusive: [nameClaim(row.table, row.object.spec.Name)], shared: [] };
    case "volume":
      return { exclusive: [], shared: [volumeNameClaim(row.object.name)] };
    case "certificate":
      return { exclusive: [`certificate/${row.object.source}/${row.object.name}`], shared: [] };
    case "destination":
      return { exclusive: [nameClaim(row.table, row.object.name)], shared: [] };
    case "silence":
      return { exclusive: [], shared: [] };
    case "image": {
      const { stack = "", tags } = row.object;
      return { exclusive: tags.map((tag) => `image-tag/${stack}/${tag}`), shared: [] };
    }
    case "operation": {
      const { state, details } = row.object;
      const locks = state === "running" ? row.object.locks : [];
      const isSharing = details.kind === "backup" && details.sharesVolumes === true;
      const { exclusive = [], shared = [] } = Object.groupBy(locks, (lock) =>
        isSharing && isVolumeLock(lock) ? "shared" : "exclusive",
      );
      const claimOf = (lock: string) => `lock/${lock}`;
      return { exclusive: exclusive.map(claimOf), shared: shared.map(claimOf) };
    }
    default:
      return unreachable(row);
  }
}

function serviceClaims(service: Service): Claims {
  const exclusive = new Set([nameClaim("service", service.spec.Name)]);
  const shared = new Set<string>();
  // Claim both the spec's ports and the allocated ones, because both are in use between a spec change and the
  // allocator's next run. Source: SwarmKit controlapi checkPortConflicts.
  const ports = [...(service.spec.EndpointSpec?.Ports ?? []), ...(service.endpoint?.ports ?? [])];
  for (const port of ports) {
    if (!port.PublishedPort) continue;
    const claim = `port/${port.Protocol ?? "tcp"}/${port.PublishedPort}`;
    if (port.PublishMode === "host") shared.add(claim);
    else exclusive.add(claim);
  }
  for (const vip of service.endpoint?.virtualIps ?? []) {
    exclusive.add(`address/${vip.networkId}/${vip.address}`);
  }
  return { exclusive: [...exclusive], shared: [...shared] };
}

function taskAddresses(task: Task): string[] {
  if (!holdsAddresses(task)) return [];
  const claims: string[] = [];
  for (const network of task.networks ?? []) {
    if (network.address) claims.push(`address/${network.networkId}/${network.address}`);
  }
  return claims;
}

/**
 * Reports whether `next` is known to have the claims and references of `before`. That is true for most writes in a
 * rollout, which only advance a task's status, so these writes need not check or index them again.
 */
export function hasSameClaims<T extends TableName>(
  table: T,
  next: Tables[T],
  before: Tables[T] | undefined,
): boolean {
  if (table !== "task" || !before) return false;
  // `table` determines the object's type, but TypeScript cannot narrow through a generic parameter.
  const a = next as Task;
  const b = before as Task;
  return (
    a.networks === b.networks &&
    holdsAddresses(a) === holdsAddresses(b) &&
    shouldRun(a) === shouldRun(b)
  );
}

/** Returns the objects that this object references, without duplicates. */
export function referencesOf<T extends TableName>(table: T, object: Tables[T]): ObjectKey[] {
  // `table` determines the object's type, but TypeScript cannot narrow through a generic parameter.
  const row = { table, object } as { [N in TableName]: { table: N; object: Tables[N] } }[TableName];
  if (row.table === "service") {
    const service = row.object;
    const specs = activeSpecsOf(service);
    const networks = new Set(specs.flatMap(networkIdsOf));
    for (const vip of service.endpoint?.virtualIps ?? []) networks.add(vip.networkId);
    const data = specs.flatMap(({ TaskTemplate }) => [
      ...secretIdsOf(TaskTemplate).map((id) => `secret/${id}`),
      ...configIdsOf(TaskTemplate).map((id) => `config/${id}`),
    ]);
    return [...[...networks].map((id) => `network/${id}`), ...new Set(data)];
  }
  if (row.table === "attachment") return [`network/${row.object.networkId}`];
  // A task that is shutting down does not block the removal of its network, because `stack rm` removes both at once (as
  // in SwarmKit controlapi/network.go). The task's addresses stay reserved, so no new subnet will contain them
  // (allocator/ipam.ts).
  if (row.table === "task" && holdsAddresses(row.object) && shouldRun(row.object)) {
    const networks = (row.object.networks ?? []).map((network) => `network/${network.networkId}`);
    return [...new Set(networks)];
  }
  return [];
}

function shouldRun(task: Task): boolean {
  return TASK_STATE_ORDER[task.desiredState] < TASK_STATE_ORDER.shutdown;
}

/** Returns the networks in a service's spec, including those in the deprecated top-level `Networks` field. */
export function networkIdsOf(spec: ServiceSpec): NetworkId[] {
  const attachments = [...(spec.TaskTemplate.Networks ?? []), ...(spec.Networks ?? [])];
  return [...new Set(attachments.map((attachment) => attachment.Target))];
}

/** Returns the IDs of the secrets that the spec mounts. */
export function secretIdsOf(spec: TaskSpec): string[] {
  return idsIn(spec.ContainerSpec.Secrets, "SecretID");
}

/** Returns the IDs of the configs that the spec mounts or uses as its credential spec. */
export function configIdsOf(spec: TaskSpec): string[] {
  const ids = new Set(idsIn(spec.ContainerSpec.Configs, "ConfigID"));
  const credential = spec.ContainerSpec.Privileges?.["CredentialSpec"];
  if (typeof credential === "object" && credential !== null && "Config" in credential) {
    if (typeof credential.Config === "string" && credential.Config) ids.add(credential.Config);
  }
  return [...ids];
}

function idsIn(references: Record<string, unknown>[] | undefined, field: string): string[] {
  const ids = new Set<string>();
  for (const reference of references ?? []) {
    const id = reference[field];
    if (typeof id === "string" && id) ids.add(id);
  }
  return [...ids];
}
