/**
 * Refuses a deployment that still mounts a path of the project, but no longer with its content. Each mounted path has
 * its own volume, so a mount above or below it can change where a file is, which never happens on one host.
 */
import { posix } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { localVolumeMounts } from "../../../core/objects/local-data.ts";
import { bundlesOf, LEAVE_LABEL } from "../../../core/objects/project-files.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import type { PathUse } from "./compose/model.ts";
import { bundleName } from "./compose/names.ts";
import { below } from "./compose/project-binds.ts";
import { targetsOf } from "./hidden-data.ts";
import type { Draft } from "./plan-draft.ts";
import { projectVolumesOf } from "./shared-files.ts";

/** `id` is the value of LEAVE_LABEL that accepts the loss. It differs from that of the reverse change. */
type Loss = { id: string; text: string };
type Layout = {
  paths: readonly PathUse[];
  specs: ServiceSpec[];
  /** The volumes before the deployment, the deepest first. */
  volumes: { name: string; path: string; mayHaveData: boolean }[];
};

const restOf = (directory: string, path: string) =>
  directory === path ? "" : below(posix.normalize(directory), posix.normalize(path));

/**
 * Call before the services are planned.
 * @throws {ClusterError} unless a service's label accepts each loss.
 */
export function refuseMovedPaths(draft: Draft, stack: Stack | undefined): void {
  const { services } = draft.deployment.model;
  const layout = layoutOf(draft, stack);
  const losses = [...splits(layout), ...joins(layout, services), ...emptied(layout)];
  const accepted = services.flatMap(({ Labels }) => `,${Labels?.[LEAVE_LABEL] ?? ""},`).join();
  const open = losses.filter(({ id }) => !accepted.includes(`,${id},`));
  if (open.length === 0) return;
  throw refusal(
    `${open.map(({ text }) => text).join(". ")}. If nothing there is needed, or you have copied it ("shoal help compose"), set ${LEAVE_LABEL}=${losses.map(({ id }) => id).join()} under a service's deploy.labels for this deployment`,
  );
}

function layoutOf({ scratch: { view }, deployment }: Draft, stack: Stack | undefined): Layout {
  const { name: stackName, paths = [] } = deployment;
  const history = stack?.revisions.map(({ model }) => model.services) ?? [];
  const specs = [
    ...view
      .services()
      .flatMap(({ spec }) => (spec.Labels?.[STACK_LABEL] === stackName ? spec : [])),
    ...(history.at(-1) ?? []).filter(({ Name }) => !view.serviceByName(Name)),
  ];
  const mounts = [...specs, ...history.flat()].flatMap(projectVolumesOf);
  const written = new Set(mounts.flatMap(({ name, isWritable }) => (isWritable ? name : [])));
  const mounted = new Map(specs.flatMap(projectVolumesOf).map((it) => [it.name, it.path]));
  // The volumes of a removed stack are still on their nodes.
  for (const { Volume, Path } of specs.length === 0 ? paths : []) {
    if (Volume === undefined || view.volumesByName(Volume).length === 0) continue;
    mounted.set(Volume, Path);
    written.add(Volume);
  }
  const volumes = [...mounted]
    .map(([name, path]) => ({ name, path, mayHaveData: written.has(name) }))
    .sort((a, b) => b.path.length - a.path.length);
  return { paths, specs, volumes };
}

/** Finds the new volumes for a part of an existing one. */
function splits({ paths, specs, volumes }: Layout): Loss[] {
  return paths.flatMap(({ Path, Volume }) => {
    const parent = volumes.find(({ path }) => restOf(path, Path) !== undefined);
    const rest = parent?.mayHaveData && restOf(parent.path, Path);
    if (Volume === undefined || !parent || !rest) return [];
    // Nothing is written below another mount, such as the config that version 0.3.0 made of each file.
    const covered = specs.flatMap((spec) =>
      projectVolumesOf(spec)
        .filter(({ name, isWritable }) => name === parent.name && isWritable)
        .map(({ target }) => targetsOf(spec).includes(posix.join(target, rest))),
    );
    if (covered.length > 0 && covered.every(Boolean)) return [];
    return {
      id: `${parent.name}/${rest}`,
      text: `The stack would lose sight of any data in ${Path}, because that path would get a new volume, and is now a part of the volume of ${parent.path}: mount ${parent.path} instead`,
    };
  });
}

/** A moved Compose file spells the same directory with more or fewer leading components. */
function mayBeSame(...paths: [string, string]): boolean {
  const [a = "", b = ""] = paths.map((it) => posix.resolve("/", it));
  return a.endsWith(b) || b.endsWith(a);
}

/** Finds the volumes whose path becomes a read-only copy or a part of a parent directory, or has moved. */
function joins({ paths, volumes }: Layout, services: readonly ServiceSpec[]): Loss[] {
  const kept = new Set(
    services.flatMap((it) => localVolumeMounts(it.TaskTemplate)).map(({ name }) => name),
  );
  return volumes.flatMap(({ name, path, mayHaveData }) => {
    if (!mayHaveData || kept.has(name)) return [];
    const { Path } = paths.findLast((it) => restOf(it.Path, path) !== undefined) ?? {};
    if (Path === undefined) {
      const added = paths.filter(
        (it) => it.Volume && !volumes.some((old) => old.name === it.Volume),
      );
      const twin = added.find((it) => mayBeSame(it.Path, path));
      if (!twin) return [];
      return {
        id: name,
        text: `The stack would lose sight of any data in ${path}, because ${twin.Path} would get a new volume: keep writing ${path}, and use --project-directory if the Compose file has moved`,
      };
    }
    const change = Path === path ? "have only the project's files" : `become a part of ${Path}`;
    return {
      id: name,
      text: `The stack would lose sight of any data in ${path}, because that path would ${change}: to keep its volume, mount ${path} itself with :rw in a service`,
    };
  });
}

/** Finds the read-only directories that have lost all files, as in a checkout without the build's output. */
function emptied({ paths, specs, volumes }: Layout): Loss[] {
  const bundles = specs.flatMap((it) => bundlesOf(it.TaskTemplate.ContainerSpec));
  return paths.flatMap(({ Path, Bundle, Configs, Secrets }) => {
    const hasFiles = Bundle !== undefined || Configs.length + Secrets.length > 0;
    if (hasFiles || volumes.some(({ path }) => path === Path)) return [];
    const name = `/${bundleName(posix.normalize(Path))}:`;
    if (!bundles.some((it) => it.includes(name))) return [];
    return {
      id: Path,
      text: `The stack would lose all files of ${Path}, because the project has none there: build or restore them`,
    };
  });
}
