/**
 * What each thread of a node gets of what the leader sends: nothing that it would drop. So the reconciler's journal
 * does not follow every endpoint of the cluster, and the mesh sees neither secrets nor the credentials of registries.
 */
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";

/** Of the endpoints, those of users' containers on this node. */
export function reconcilerShare(
  put: readonly AssignmentItem[],
  nodeId: NodeId | undefined,
): AssignmentItem[] {
  return put.filter(({ kind, body }) => {
    if (kind === "endpoint") return body.serviceId === "" && body.nodeId === nodeId;
    return !["peer", "service", "mesh-keys"].includes(kind);
  });
}

/** Of a task, the name servers that its user chose. */
export function meshShare(put: readonly AssignmentItem[]): AssignmentItem[] {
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
