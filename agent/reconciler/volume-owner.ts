/**
 * Keeps two stacks from sharing a volume by accident of their names: volume `eu_data` of stack `shop` and volume `data`
 * of stack `shop_eu` are both called `shop_eu_data`. Only the node can tell, because a volume outlives its stack. Pure.
 */
import { ClusterError } from "../../core/errors.ts";
import { STACK_LABEL } from "../../core/objects/stack.ts";
import type { VolumeBody } from "./container-spec.ts";

/**
 * Volumes that stacks share on purpose, as `external` or under a `name:` of their choice, are accepted as in Swarm.
 * @throws {ClusterError} invalid-argument when the existing volume was created by the other stack.
 */
export function checkVolumeOwner(
  { Name, Labels }: VolumeBody,
  existing: Readonly<Record<string, string>> | null | undefined,
): void {
  const stacks = [Labels?.[STACK_LABEL], existing?.[STACK_LABEL]];
  const isCollision = stacks.every((stack) => stack !== undefined && Name.startsWith(`${stack}_`));
  if (!isCollision || stacks[0] === stacks[1]) return;
  throw new ClusterError(
    "invalid-argument",
    `volume ${Name} on this node belongs to another stack: rename the volume in stack ${stacks[0]}, or have an administrator declare it as external`,
  );
}
