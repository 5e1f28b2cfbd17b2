/** Chooses the image of each service of a stack. */
import { bundlesOf } from "../../../../core/objects/project-files.ts";
import { PROJECT_FILES_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { type ClusterImage, parseClusterReference } from "../../../../core/objects/image.ts";
import { imageVolumePaths } from "../../../../core/objects/local-data.ts";
import { isJob, type ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { availableCopies } from "../../../specs/images/retention.ts";
import { statefulVolumesOf } from "../../../specs/stacks/image-volumes.ts";
import { noSuchImage } from "../../../specs/validate/cluster-image.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { resolveServiceImage } from "../common/image-names.ts";
import type { ApiContext } from "../common/context.ts";
import { pinImage } from "../common/pin-image.ts";
import { registryOfImage } from "../../../specs/images/image-name.ts";
import type { DesiredStack, Options } from "./stack-request.ts";
import type { StackPlan } from "../../../specs/stacks/plan.ts";

/** Maximum concurrent registry lookups. */
const CONCURRENT_LOOKUPS_MAX = 8;

export type Images = {
  images: Map<string, string>;
  warnings: string[];
  /** By service name, a remark for the plan if the image's name denotes an image that the cluster stores. */
  notes: Map<string, string>;
  /** The services whose image has yet to be built. Such a stack can be planned, but not deployed. */
  unbuilt: string[];
  /** For a project or a stateful service, the paths of the volumes that the image declares, if it could be read. */
  volumes?: Map<string, string[]>;
  /** The same for the running images of the services that may have an anonymous one. */
  runningVolumes?: Map<string, string[]>;
};

/** Returns the image for each service, pinned to a digest if the cluster or a registry provides one. */
export async function imagesOf(
  context: ApiContext,
  stack: string,
  desired: DesiredStack,
  options: Options,
): Promise<Images> {
  const result: Images = {
    images: new Map(desired.images),
    warnings: [],
    notes: new Map(),
    unbuilt: [],
  };
  if (desired.images) {
    if (desired.model.keepsReplicas && desired.imageVolumes)
      await readVolumes(context, desired, options, result);
    return result;
  }
  const toResolve = await context.deps.read((view) => {
    const built = builtReferences(view, stack, desired, options);
    const stored = scopedView(view).images();
    return desired.model.services.filter((spec) => {
      const before = view.serviceByName(spec.Name)?.spec;
      const current = before?.TaskTemplate.ContainerSpec.Image;
      if (desired.keptImages?.has(spec.Name) && built.get(spec.Name) === undefined) {
        const image = desired.keptImages.get(spec.Name);
        if (image !== undefined) result.images.set(spec.Name, image);
        return false;
      }
      if (built.has(spec.Name)) {
        if (built.get(spec.Name) === undefined) result.unbuilt.push(spec.Name);
        const image = built.get(spec.Name) ?? current;
        if (image !== undefined) result.images.set(spec.Name, image);
        return false;
      }
      const isSame = before !== undefined && imageLabel(before) === imageLabel(spec);
      if (isSame && current !== undefined && options.ResolveImage !== "always") {
        // Keep the current digest: the tag may point to a different image by now.
        result.images.set(spec.Name, current);
        return false;
      }
      return !useStoredImage(view, stored, spec, result) && options.ResolveImage !== "never";
    });
  });
  const pin = async (spec: ServiceSpec) => {
    const pinned = await pinImage(context.engine, spec, authsOf(options)(spec));
    result.images.set(spec.Name, pinned.spec.TaskTemplate.ContainerSpec.Image);
    // Compose would notice that the tag has another image on the host.
    const hint = desired.model.keepsReplicas
      ? ' A new image that the nodes get under the same tag replaces no task: use "build" or "shoal image push" for that.'
      : "";
    result.warnings.push(...pinned.warnings.map((it) => it.replaceAll("\n", " ").trim() + hint));
  };
  await lookUpAll(toResolve, pin);
  if (desired.model.keepsReplicas) await readVolumes(context, desired, options, result);
  else await readStatefulVolumes(context, desired, options, result);
  return { ...result, warnings: [...new Set(result.warnings)] };
}

async function lookUpAll(specs: ServiceSpec[], lookUp: (spec: ServiceSpec) => Promise<void>) {
  for (let i = 0; i < specs.length; i += CONCURRENT_LOOKUPS_MAX)
    await Promise.all(specs.slice(i, i + CONCURRENT_LOOKUPS_MAX).map(lookUp));
}

async function readStatefulVolumes(
  { deps }: ApiContext,
  { model }: DesiredStack,
  options: Options,
  result: Images,
): Promise<void> {
  const specs = model.services.filter(isStateful);
  const read = async (spec: ServiceSpec) => {
    const image = result.images.get(spec.Name) ?? spec.TaskTemplate.ContainerSpec.Image;
    const pinned = { ...spec, TaskTemplate: { ContainerSpec: { Image: image } } };
    const running = await deps.read((view) => view.serviceByName(spec.Name)?.spec);
    const paths = await statefulVolumesOf(
      deps.declaredVolumes,
      pinned,
      running,
      authsOf(options)(spec),
    );
    result.volumes ??= new Map();
    if (paths) result.volumes.set(spec.Name, paths);
  };
  await lookUpAll(specs, read);
}

async function readVolumes(
  { deps }: ApiContext,
  { model }: DesiredStack,
  options: Options,
  result: Images,
): Promise<void> {
  const volumes = new Map<string, string[]>();
  const runningVolumes = new Map<string, string[]>();
  Object.assign(result, { volumes, runningVolumes });
  const readRunning = async (spec: ServiceSpec, image: string, paths: string[]) => {
    const running = await deps.read((view) => view.serviceByName(spec.Name)?.spec.TaskTemplate);
    // A service with such a volume has one for each path that its image declares.
    if (
      !running ||
      (paths.length > 0 && paths.every((it) => imageVolumePaths(running).includes(it)))
    )
      return;
    const { Image } = running.ContainerSpec;
    const auth = options.RegistryAuth[registryOfImage(Image)];
    const found = Image === image ? paths : await deps.declaredVolumes(Image, auth);
    if (found) runningVolumes.set(spec.Name, found);
    else if (!(await deps.read((view) => hasImageVolumes(view, spec))))
      result.warnings.push(
        `service ${spec.Name}: cannot read its running image on this manager or in its registry: if that declares a volume which the new image does not, its data is deleted`,
      );
  };
  const read = async (spec: ServiceSpec) => {
    const image = result.images.get(spec.Name) ?? spec.TaskTemplate.ContainerSpec.Image;
    const paths = await deps.declaredVolumes(image, authsOf(options)(spec));
    if (!paths) {
      result.warnings.push(
        `service ${spec.Name}: cannot read the image ${imageLabel(spec)} on this manager or in its registry: if it declares a volume, mount a named one there to keep its data`,
      );
      return;
    }
    volumes.set(spec.Name, paths);
    await readRunning(spec, image, paths);
  };
  const specs = model.services.filter((it) => !isJob(it) && !result.unbuilt.includes(it.Name));
  await lookUpAll(specs, read);
}

/** Reports whether the stack's current revision has a named volume for each one that its images declare. */
function hasImageVolumes(view: ClusterView, { Labels }: ServiceSpec): boolean {
  return view.stackByName(Labels?.[STACK_LABEL] ?? "")?.revisions.at(-1)?.hasImageVolumes === true;
}

/** Adds the remarks about cluster images to the effects of the services that change. */
export function withImageNotes(
  changes: StackPlan["changes"],
  { notes }: Images,
): StackPlan["changes"] {
  return changes.map((change) => {
    const note = change.kind === "service" && change.action !== "keep" && notes.get(change.name);
    return note ? { ...change, effect: [change.effect, note].filter(Boolean).join("; ") } : change;
  });
}

/** @throws {ClusterError} with code `invalid-argument` if a service's image has not been built. */
export function requireBuilt({ unbuilt }: Images): void {
  if (unbuilt.length === 0) return;
  throw invalid(
    `Cannot deploy ${unbuilt.join(", ")}: the Compose file has "build", but the request names no built image in BuiltImages. Deploy with "shoal deploy", which builds it`,
  );
}

/** @throws {ClusterError} if the model mounts project files that the cluster does not store. */
export function requireBundles(view: ClusterView, { model }: DesiredStack): void {
  for (const { Name, TaskTemplate } of model.services) {
    for (const reference of bundlesOf(TaskTemplate.ContainerSpec)) {
      requireLevel(view, PROJECT_FILES_LEVEL, "bundles of project files");
      if (scopedView(view).image(parseClusterReference(reference)?.id ?? "")) continue;
      throw invalid(
        `Cannot deploy ${Name}: the cluster does not store its files ${reference}. Deploy with "shoal deploy", which sends them`,
      );
    }
  }
}

export function authsOf({ RegistryAuth }: Options) {
  return (spec: ServiceSpec) =>
    RegistryAuth[registryOfImage(spec.TaskTemplate.ContainerSpec.Image)];
}

/** Returns the reference of each built service by its name, or undefined if the request has none for it. */
function builtReferences(
  view: ClusterView,
  stack: string,
  { model, builtBy = {} }: DesiredStack,
  { BuiltImages }: Options,
): Map<string, string | undefined> {
  const given = new Map(Object.entries(BuiltImages ?? {}));
  const built = new Map(Object.entries(builtBy).map(([name, key]) => [name, given.get(key)]));
  const names = new Set(model.services.map(({ Name }) => Name));
  const builders = new Set(Object.values(builtBy));
  for (const [key, reference] of given) {
    if (names.has(`${stack}_${key}`)) built.set(`${stack}_${key}`, reference);
    else if (!builders.has(key)) {
      const message = `BuiltImages names the service ${JSON.stringify(key)}, which is not in the Compose file`;
      throw new ClusterError("invalid-argument", message);
    }
    const id = parseClusterReference(reference)?.id;
    if (id === undefined || !scopedView(view).image(id)) throw noSuchImage(reference);
  }
  return built;
}

/** Pins the service's image if the cluster stores it, and returns whether it does. */
function useStoredImage(
  view: ClusterView,
  stored: readonly ClusterImage[],
  spec: ServiceSpec,
  result: Images,
): boolean {
  const reference = resolveServiceImage(stored, spec).spec.TaskTemplate.ContainerSpec.Image;
  const id = parseClusterReference(reference)?.id;
  const image = stored.find((candidate) => candidate.id === id);
  if (!image) return false;
  result.images.set(spec.Name, reference);
  const owner = image.stack === undefined ? "all stacks" : `stack ${image.stack}`;
  result.notes.set(spec.Name, `uses the image ${imageLabel(spec)} that was pushed for ${owner}`);
  if (availableCopies(view, image).length === 0) {
    result.warnings.push(
      `service ${spec.Name}: the image ${imageLabel(spec)} is stored on no available node, so it starts only where it ran before. Push it again`,
    );
  }
  return true;
}

/** Returns the image as written in the Compose file. Source: docker CLI, cli/compose/convert. */
function imageLabel(spec: ServiceSpec): string {
  return spec.Labels?.["com.docker.stack.image"] ?? spec.TaskTemplate.ContainerSpec.Image;
}
