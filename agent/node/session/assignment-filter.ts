/**
 * Selects the assignments that each worker thread needs. This way the reconciler does not write to disk for every
 * endpoint change in the cluster, and the mesh thread never sees secrets or registry credentials.
 */
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";

/**
 * Selects the assignments for the task reconciler. Endpoints are left out, except for those of this node's standalone
 * containers.
 */
export function filterForReconciler(
  put: readonly AssignmentItem[],
  nodeId: NodeId | undefined,
): AssignmentItem[] {
  return put.filter(({ kind, body }) => {
    if (kind === "endpoint") return body.serviceId === "" && body.nodeId === nodeId;
    return !["peer", "service", "mesh-keys"].includes(kind);
  });
}

/**
 * Selects the assignments for the mesh (networking) thread. Tasks are included only if they have custom DNS servers,
 * and without the rest of their container spec.
 */
export function filterForMesh(put: readonly AssignmentItem[]): AssignmentItem[] {
  return put.flatMap((item): AssignmentItem[] => {
    if (item.kind === "secret" || item.kind === "config") return [];
    if (item.kind !== "task") return [item];
    const { spec } = item.body;
    const { Image, DNSConfig } = spec.ContainerSpec;
    if (!DNSConfig?.Nameservers?.length) return [];
    const body = { ...item.body, spec: { ...spec, ContainerSpec: { Image, DNSConfig } } };
    return [{ ...item, body }];
  });
}
