/** Decides which images the cluster may still need. No I/O. */
import { DEFAULT_LEGO_IMAGE } from "../../../core/certificates/zones.ts";
import { referencesOf } from "../../../core/objects/project-files.ts";
import { DEFAULT_RESTIC_IMAGE } from "../../../core/objects/backup-labels.ts";
import { engineNameOf, parseClusterReference } from "../../../core/objects/image.ts";
import {
  activeSpecsOf,
  isUpdateUnfinished,
  retainedSpecsOf,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { LocalImage } from "../../../net/rpc/image-schemas.ts";
import { backupImageOf } from "./backup-image.ts";
import { parseImageName } from "./image-name.ts";

/**
 * Lists the image references of all services and tasks, and of every spec that a rollback can restore. Each
 * comes with a name for what needs it. Without `hasRollbacks`, only the rollback of an unfinished update counts.
 */
function* imageUses(
  view: ClusterView,
  imagesOf: (spec: ServiceSpec) => string[],
  hasRollbacks: boolean,
): Generator<[reference: string, user: string]> {
  for (const service of view.services()) {
    const user = `service ${service.spec.Name}`;
    const specsOf = hasRollbacks || isUpdateUnfinished(service) ? retainedSpecsOf : activeSpecsOf;
    for (const image of specsOf(service).flatMap(imagesOf)) yield [image, user];
    // An interrupted update can leave tasks whose spec the service no longer has.
    for (const { spec, status } of view.tasksByService(service.id)) {
      if (isTaskDead(status.state)) continue;
      for (const reference of referencesOf(spec.ContainerSpec)) yield [reference, user];
    }
  }
  for (const { spec, revisions } of view.stacks()) {
    for (const { number, images, model } of hasRollbacks ? revisions : revisions.slice(-1)) {
      for (const image of [...Object.values(images), ...model.services.flatMap(imagesOf)]) {
        yield [image, `revision ${number} of stack ${spec.Name}`];
      }
    }
  }
}

/** Like `imageUses`, with the images that run backups and DNS-01 orders. */
function* allUses(
  view: ClusterView,
  hasRollbacks = true,
): Generator<[reference: string, user: string]> {
  const imagesOf = (spec: ServiceSpec) => {
    const backup = backupImageOf(view, spec);
    return [
      ...referencesOf(spec.TaskTemplate.ContainerSpec),
      ...(backup ? [backup.reference] : []),
    ];
  };
  yield* imageUses(view, imagesOf, hasRollbacks);
  const image = view.cluster()?.backup?.image;
  if (image !== undefined) yield [image, "the backup of the cluster state"];
  for (const zone of view.cluster()?.dnsZones ?? [])
    yield [zone.image ?? DEFAULT_LEGO_IMAGE, `DNS zone ${zone.name}`];
}

/** Returns the images that an engine should keep. */
export function neededReferences(view: ClusterView): Set<string> {
  return new Set([DEFAULT_RESTIC_IMAGE, ...allUses(view).map(([reference]) => reference)]);
}

/** Returns the names by which backup labels refer to a stored image. Without its tag, a name would be pulled. */
export function backupNamesOf(view: ClusterView, id: string): string[] {
  const specs = [
    ...view.services().flatMap(retainedSpecsOf),
    ...view.stacks().flatMap(({ revisions }) => revisions.flatMap(({ model }) => model.services)),
  ];
  return specs
    .flatMap((spec) => backupImageOf(view, spec) ?? [])
    .flatMap(({ name, reference }) => (parseClusterReference(reference)?.id === id ? name : []));
}

/** Returns what needs each of the images that the cluster stores, by image ID. */
export function usersOf(view: ClusterView, { hasRollbacks = true } = {}): Map<string, Set<string>> {
  const users = new Map<string, Set<string>>();
  for (const [reference, user] of allUses(view, hasRollbacks)) {
    const id = parseClusterReference(reference)?.id;
    if (id !== undefined) users.set(id, (users.get(id) ?? new Set<string>()).add(user));
  }
  return users;
}

/** Returns a function that reports whether one of the references may denote the image. */
export function imageMatcher(references: Iterable<string>): (image: LocalImage) => boolean {
  const keys = new Set<string>();
  const idPrefixes: string[] = [];
  for (const reference of references) {
    const engineName = engineNameOf(reference);
    if (engineName !== undefined) keys.add(tagKey(engineName));
    // A reference with a tag and a digest keeps both images, because a service can be redeployed with the tag alone.
    const [tagged = "", digest] = reference.split("@");
    if (digest !== undefined) keys.add(digest);
    if (digest === undefined || /:[^/]+$/.test(tagged)) keys.add(tagKey(tagged));
    // The engine also accepts any prefix of an image's ID.
    const hex = /^(?:sha256:)?([0-9a-f]{4,64})$/.exec(reference)?.[1];
    if (hex !== undefined) idPrefixes.push(`sha256:${hex}`);
  }
  return ({ id, names }) =>
    // In the containerd image store, an image's ID is its digest.
    keys.has(id) ||
    idPrefixes.some((prefix) => id.startsWith(prefix)) ||
    names.some((name) => keys.has(name.split("@")[1] ?? tagKey(name)));
}

function tagKey(reference: string): string {
  const name = parseImageName(reference);
  return name ? `${name.registry}/${name.repository}:${name.version}` : reference;
}
