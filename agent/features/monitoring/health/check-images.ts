/** Checks that the images that the cluster stores still have a copy. */
import { BUNDLE_ARCHITECTURE, referencesOf } from "../../../../core/objects/project-files.ts";
import { parseClusterReference } from "../../../../core/objects/image.ts";
import { hasLeft } from "../../../../core/objects/node.ts";
import { listText } from "../../../../core/text.ts";
import { labelOf } from "../../../specs/images/image-name.ts";
import { addFinding, addMissing, type CheckContext } from "./check.ts";
import type { CachedView } from "./cluster-cache.ts";
import type { LostImage } from "./observations.ts";

const USERS_SHOWN_MAX = 5;

/** A node that is down or unknown still has its copies, and has an alert of its own. */
export function observeLostImages(view: CachedView): LostImage[] {
  const lost = view.images().filter(({ copies }) =>
    copies.every((id) => {
      const node = view.node(id);
      return !node || hasLeft(node);
    }),
  );
  if (lost.length === 0) return [];
  const users = Map.groupBy(
    view.services().flatMap(({ spec }) =>
      [...new Set(referencesOf(spec.TaskTemplate.ContainerSpec))].map((reference) => ({
        spec,
        reference,
      })),
    ),
    ({ reference }) => parseClusterReference(reference)?.id,
  );
  const hasBackups = view.cluster()?.backup !== undefined;
  return lost.flatMap((image) => {
    const services = users.get(image.id)?.map(({ spec }) => spec.Name) ?? [];
    const isKept = image.isKept && image.tags.length > 0;
    return isKept || services.length > 0 ? { image, services, hasBackups } : [];
  });
}

export function checkImages(context: CheckContext): void {
  const { lostImages } = context.observations;
  if (!lostImages) {
    addMissing(context, "lostImages", ["image-lost"]);
    return;
  }
  for (const { image, services, hasBackups } of lostImages) {
    const { id, stack, tags, repository, isKept } = image;
    const push = `"shoal image push ${stack === undefined ? "" : `--stack ${stack} `}${tags[0] ?? repository}"`;
    const isUsed = services.length > 0;
    const isBundle = image.architecture === BUNDLE_ARCHITECTURE;
    const ifUsed = isBundle
      ? 'Run "shoal deploy" again, which sends these project files'
      : isKept
        ? `Run ${push} on a machine that has the image. If it has been rebuilt, also update the services to it`
        : `Run "shoal deploy" again, or ${push} on a machine that has the same image`;
    const remedy = isUsed
      ? ifUsed
      : `Run ${push} on a machine that has the image, or "shoal image rm ${id.slice(0, 12)}"`;
    addFinding(context, {
      id: `image/${id}`,
      kind: "image-lost",
      severity: "warning",
      subject: {
        type: "image",
        id,
        name: tags[0] ?? repository,
        ...(stack === undefined ? {} : { stack }),
      },
      title: `No node stores the image ${labelOf(image)}`,
      reason: isUsed
        ? `The tasks of ${listText(services, USERS_SHOWN_MAX)} start only on nodes that have run the image before`
        : "No service uses it now, but a new one could not start",
      remedy: hasBackups
        ? `Run "shoal image restore". If the cluster's backups lack it: ${remedy}`
        : remedy,
    });
  }
}
