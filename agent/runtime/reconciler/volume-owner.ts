/**
 * Prevents two stacks from sharing a volume through a name collision: volume `eu_data` of stack `shop` and volume
 * `data` of stack `shop_eu` are both named `shop_eu_data`. The managers cannot detect this, because a volume stays on
 * its node after its stack is removed.
 */
import { invalid } from "../../../core/errors.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { VolumeBody } from "./container-spec.ts";

/**
 * Checks that an existing volume does not belong to another stack. As in Swarm, deliberate sharing through `external`
 * or an explicit `name:` is allowed.
 * @throws {ClusterError} with code `invalid-argument` if another stack created the volume.
 */
export function checkVolumeOwner(
  { Name, Labels }: VolumeBody,
  existing: Readonly<Record<string, string>> | null | undefined,
): void {
  const stacks = [Labels?.[STACK_LABEL], existing?.[STACK_LABEL]];
  const isCollision = stacks.every((stack) => stack !== undefined && Name.startsWith(`${stack}_`));
  if (!isCollision || stacks[0] === stacks[1]) return;
  throw invalid(
    `volume ${Name} on this node belongs to another stack: rename the volume in stack ${stacks[0]}, or have an administrator declare it as external`,
  );
}
