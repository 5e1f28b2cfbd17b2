/** Keeps a deployment from starting a service beside its former self, on the same volume. */
import { refusal } from "../../../core/errors.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf, volumesOf } from "../../../core/volumes/task-volumes.ts";
import type { Draft } from "./plan-draft.ts";

/** Names with templates are compared as those of the first slot. */
const writtenBy = (spec: ServiceSpec) =>
  volumesOf(nextTaskOf({ id: spec.Name, spec }, 1)).flatMap(({ name, isWritable }) =>
    isWritable ? name : [],
  );

/** An upgrade may come with the rename, so the image's tag does not count. */
function programOf({ TaskTemplate: { ContainerSpec } }: ServiceSpec): string {
  const { Image, Command = [], Args = [] } = ContainerSpec;
  return JSON.stringify([Image.replace(/(:[^/@]*)?(@.*)?$/, ""), Command, Args]);
}

/**
 * Checks the services that the deployment creates against those that it keeps although its files do not have them.
 * @throws {ClusterError} if two of them would run the same program on one volume.
 */
export function refuseKeptTwins(draft: Draft, before: ClusterView): void {
  const { services } = draft.deployment.model;
  const kept = draft.scratch.view
    .services()
    .map(({ spec }) => spec)
    .filter((spec) => spec.Labels?.[STACK_LABEL] === draft.stack)
    .filter((spec) => !services.some(({ Name }) => Name === spec.Name));
  for (const added of services.filter(({ Name }) => !before.serviceByName(Name))) {
    for (const old of kept) {
      const name = writtenBy(added).find((it) => writtenBy(old).includes(it));
      // Nobody reviews the plan of an automatic rollback.
      const isTwin =
        draft.deployment.rollbackOf !== undefined || programOf(added) === programOf(old);
      if (name === undefined || !isTwin) continue;
      throw refusal(
        `service ${added.Name} would write to volume ${name} at the same time as ${old.Name}, which the Compose files do not have: remove ${old.Name} first, or list both services in the files`,
      );
    }
  }
}
