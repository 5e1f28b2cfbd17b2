/** Follows the data of the services that a dump reads over the network, as that of a backup sidecar does. */
import { specInUse } from "../../../../core/orchestrator/spec-change.ts";
import { refusal } from "../../../../core/errors.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { mentionsOf } from "../../../../core/objects/named-hosts.ts";
import { writtenDataOf } from "../../../../core/objects/local-data.ts";
import { replicasOf, type Service } from "../../../../core/objects/service.ts";
import { neighborsOf } from "../../../../core/placement/backends.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { dumpSourceOf, dumpVariablesOf } from "./snapshot-tags.ts";

/**
 * Identifies the data of the stack's services that the command or its variables name as hosts, if they have any.
 * @throws {ClusterError} if one of them lacks its data, because the dump would become the latest snapshot.
 */
export function identifyServers(
  view: ClusterView,
  service: Service,
  command: string,
): string | undefined {
  const { Image, Env = [] } = service.spec.TaskTemplate.ContainerSpec;
  const ContainerSpec = { Image, Env: dumpVariablesOf(Env, command), Args: [command] };
  const client = { ...service.spec, TaskTemplate: { ContainerSpec } };
  const names = (hasDataIdentity(view) ? neighborsOf(view, service) : [])
    .filter(({ spec }) => mentionsOf(client, spec).length > 0)
    .map(({ spec }) => spec.Name);
  if (names.length === 0) return undefined;
  const open = findUndecided(view, view.volumes()).find(
    ({ isRolledBack, service: { spec } }) =>
      // With other replicas or volumes, the database itself may be intact.
      !isRolledBack &&
      names.includes(spec.Name) &&
      (replicasOf(spec) ?? 2) <= 1 &&
      writtenDataOf(spec).length === 1,
  );
  if (open)
    throw refusal(
      `the dump reads service ${open.service.spec.Name}, but ${open.text}: ${open.fix}`,
    );
  const ids = view
    .volumes()
    .filter(
      (copy) =>
        !copy.stale &&
        currentUsers(view, copy).some(
          (it) => !it.hasLeft && !it.isReader && names.includes(it.serviceName),
        ),
    )
    .map(({ name, data }) => `${name}~${data?.id}`);
  // A server can also start empty in a volume that is intact.
  const settings = names.flatMap((name) => {
    const server = view.serviceByName(name);
    return server ? dumpSourceOf(specInUse(view, server).TaskTemplate, "") : [];
  });
  return ids.length > 0
    ? Bun.SHA256.hash([...ids, ...settings].sort().join(), "hex").slice(0, 16)
    : undefined;
}
