/**
 * Refuses a deployment that still mounts a path of the project, but no longer with its content. Each mounted path has
 * its own volume, so a mount above or below it can change where a file is, which never happens on one host.
 */
import { posix } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { localVolumeMounts } from "../../../core/objects/local-data.ts";
import { bundlesOf, LEAVE_LABEL } from "../../../core/objects/project-files.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { Stack } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { nextTaskOf, volumesOf } from "../../../core/volumes/task-volumes.ts";
import { isInStackScope } from "../access.ts";
import type { PathUse } from "./compose/model.ts";
import { bundleName } from "./compose/names.ts";
import { below } from "./compose/project-binds.ts";
import { mayBeWritten, writtenPathsOf } from "./former-volumes.ts";
import { targetsOf } from "./mounts.ts";
import type { Draft } from "./plan-draft.ts";
import { projectVolumesOf } from "./shared-files.ts";

/** `id` is the value of LEAVE_LABEL that accepts the loss. It differs from that of the reverse change. */
type Loss = { id: string; text: string };
type PathVolume = {
  name: string;
  path: string;
  mayHaveData: boolean;
  /** Set if no service mounts it any more: the last version that did, and the services that have used it. */
  former?: { version: number; users: string[] };
};
type Layout = {
  paths: readonly PathUse[];
  specs: ServiceSpec[];
  /** The volumes before the deployment, the deepest first. */
  volumes: PathVolume[];
  /** Returns the last version of the stack that mounted the path. It is -1 if none is retained, and -2 for a new one. */
  versionOf(use: PathUse): number;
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
  if (!stack && layout.specs.length === 0) draft.warnings.push(...namesakesOf(draft, layout));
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
    ...servicesOfStack(view, stackName).map(({ spec }) => spec),
    ...(history.at(-1) ?? []).filter(({ Name }) => !view.serviceByName(Name)),
  ];
  const versions = [...history, specs].map((list) => ({
    mounts: list.flatMap(projectVolumesOf),
    bundles: list.flatMap((it) => bundlesOf(it.TaskTemplate.ContainerSpec)),
  }));
  const lastWith = (name: string) =>
    versions.findLastIndex(({ mounts }) => mounts.some((it) => it.name === name));
  const mounts = versions.flatMap((it) => it.mounts);
  const written = new Set(mounts.flatMap(({ name, isWritable }) => (isWritable ? name : [])));
  const mounted = new Map(specs.flatMap(projectVolumesOf).map((it) => [it.name, it.path]));
  const volumes = [...mounted].map(
    ([name, path]): PathVolume => ({ name, path, mayHaveData: written.has(name) }),
  );
  const known = new Map(mounts.map((it) => [it.name, it.path]));
  const near = paths.map(({ Path }) => Path);
  for (const [name, path] of near.length > 0 ? writtenPathsOf(view, stackName, known, near) : []) {
    if (mounted.has(name)) continue;
    const users = view.volumesByName(name).flatMap((it) => it.users.map((by) => by.serviceName));
    volumes.push({ name, path, mayHaveData: true, former: { version: lastWith(name), users } });
  }
  const versionOf = ({ Path, Volume, Bundle }: PathUse) => {
    if (Volume !== undefined)
      return lastWith(Volume) < 0 && view.volumesByName(Volume).length === 0
        ? -2
        : lastWith(Volume);
    const name = `/${bundleName(posix.normalize(Path))}:`;
    // Nothing tells when any other path was mounted first, so it must not be refused time and again.
    if (!Bundle?.includes(name)) return versions.length;
    return versions.findLastIndex(({ bundles }) => bundles.some((it) => it.includes(name)));
  };
  return {
    paths,
    specs,
    volumes: volumes.sort((a, b) => b.path.length - a.path.length),
    versionOf,
  };
}

const mountersOf = (services: readonly ServiceSpec[], volume: string | undefined) =>
  services.flatMap((spec) =>
    projectVolumesOf(spec).some(({ name }) => name === volume) ? spec.Name : [],
  );

/**
 * Names a new stack's empty volumes that the same service of another stack has for the same path. A project's name is
 * a part of its volumes' names, but not of its paths. This is no refusal: it may be another instance or project.
 */
function namesakesOf({ scratch: { view }, deployment, stack }: Draft, { paths }: Layout) {
  const { services: specs } = deployment.model;
  const ofPaths = paths.flatMap(({ Path, Volume }) =>
    Volume === undefined
      ? []
      : { subject: Path, Volume, services: mountersOf(specs, Volume), isNamed: false },
  );
  const named = specs.filter(isStateful).flatMap((spec) =>
    volumesOf(nextTaskOf({ id: "", spec }, 1))
      .filter(({ name, isWritable }) => isWritable && name.startsWith(`${stack}_`))
      .filter(({ name }) => !ofPaths.some(({ Volume }) => Volume === name))
      .map(({ name: Volume }) => ({
        subject: `service ${spec.Name}`,
        Volume,
        services: [spec.Name],
        isNamed: true,
      })),
  );
  return [...ofPaths, ...named].flatMap(
    ({ subject, Volume, services, isNamed }): string | string[] => {
      if (view.volumesByName(Volume).length > 0) return [];
      const latest = view.volumes().toSorted((a, b) => b.version - a.version);
      const owners = latest.flatMap((copy) => {
        const { stack: owner, name, users } = copy;
        if (owner === undefined || !isInStackScope(owner, deployment.callerStacks)) return [];
        const renamed = (own: string) => owner + own.slice(stack.length);
        if (name !== renamed(Volume) || !mayBeWritten(copy)) return [];
        const isSame = users.some((it) => services.map(renamed).includes(it.serviceName));
        return isSame ? owner : [];
      });
      // A removed stack is the likelier former name, and deploying under it replaces nothing.
      const isRemoved = (owner: string) =>
        !view.stackByName(owner) && servicesOfStack(view, owner).length === 0;
      // Many projects have a volume and a service of the same names.
      const owner = owners.find(isRemoved) ?? (isNamed ? undefined : owners[0]);
      return owner === undefined
        ? []
        : `${subject} gets a new volume, without the data that stack ${owner} has in volume ${owner + Volume.slice(stack.length)}: if you have renamed the project, keep its name with "name: ${owner}" in the Compose file`;
    },
  );
}

/** Finds the new volumes for a part of an existing one. */
function splits({ paths, specs, volumes, versionOf }: Layout): Loss[] {
  return paths.flatMap((use) => {
    const { Path, Volume } = use;
    // A former volume counts only if it was in use after the path's own, whose deployment has decided otherwise.
    const parent = volumes.find(
      ({ path, former }) =>
        restOf(path, Path) !== undefined && (!former || former.version > versionOf(use)),
    );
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
function joins({ paths, volumes, versionOf }: Layout, services: readonly ServiceSpec[]): Loss[] {
  const kept = new Set(
    services.flatMap((it) => localVolumeMounts(it.TaskTemplate)).map(({ name }) => name),
  );
  return volumes.flatMap(({ name, path, mayHaveData, former }) => {
    if (!mayHaveData || kept.has(name)) return [];
    const cover = paths.findLast((it) => restOf(it.Path, path) !== undefined);
    if (!cover) {
      const isSuccessor = (it: PathUse) =>
        former
          ? former.version > versionOf(it) &&
            mountersOf(services, it.Volume).some((service) => former.users.includes(service))
          : !volumes.some((old) => !old.former && old.name === it.Volume);
      const added = paths.filter((it) => it.Volume && isSuccessor(it));
      const twin = added.find((it) => mayBeSame(it.Path, path));
      if (!twin) return [];
      return {
        id: name,
        text: `The stack would lose sight of any data in ${path}, because ${twin.Path} would get a new volume: keep writing ${path}, and use --project-directory if the Compose file has moved`,
      };
    }
    if (former && former.version < versionOf(cover)) return [];
    const { Path } = cover;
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
    if (hasFiles || volumes.some(({ path, former }) => !former && path === Path)) return [];
    const name = `/${bundleName(posix.normalize(Path))}:`;
    if (!bundles.some((it) => it.includes(name))) return [];
    return {
      id: Path,
      text: `The stack would lose all files of ${Path}, because the project has none there: build or restore them`,
    };
  });
}
