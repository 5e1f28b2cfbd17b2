/** Lets the record of a stack's completed steps outlast the stack, for as long as the data that they ran on does. */
import type { RemovedStep } from "../../../core/objects/cluster.ts";
import { databaseSourcesOf } from "../../../core/objects/data-paths.ts";
import { isStandInName, plainPath, writableMountsOf } from "../../../core/objects/local-data.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import type { StackRevision } from "../../../core/objects/stack.ts";
import {
  mountedBy,
  pastWritersOf,
  reaches,
  revisedSpecsOf,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { isEngine } from "../../../core/placement/cut-overs.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { checksumOf } from "../../../core/volumes/task-volumes.ts";
import { freePaths } from "./image-volumes.ts";
import { mountsOf, withMounts } from "./mounts.ts";
import type { StackDeployment } from "./plan-draft.ts";
import { createDataReach } from "./reruns.ts";

const VERSIONS_MAX = 2_000;
const STORAGE_MAX = 10;
/** These show a database server that `isEngine` misses, because its data directory is unknown or does not last. */
const SERVER_IMAGE = /(^|\/)(postgres(ql)?|postgis|mysql|mariadb|mongo(db)?|mssql)($|[:@/])/;
const SERVER_PATHS = [
  "/var/lib/postgresql",
  "/var/lib/postgresql/data",
  "/var/lib/mysql",
  "/data/db",
];

const hasServerPath = (spec: ServiceSpec) =>
  freePaths(spec, SERVER_PATHS).length < SERVER_PATHS.length;
const isServer = (spec: ServiceSpec) =>
  isEngine(spec) || hasServerPath(spec) || SERVER_IMAGE.test(spec.TaskTemplate.ContainerSpec.Image);

/** A server starts empty without its data directory, whatever else it mounts. */
function dataOf(spec: ServiceSpec): string[] {
  if (!isEngine(spec) && !hasServerPath(spec)) return writtenBy(spec);
  const sources = databaseSourcesOf(spec.TaskTemplate);
  const mounts = mountsOf(spec).filter(({ Source = "" }) => sources.includes(plainPath(Source)));
  return writtenBy(withMounts(spec, mounts));
}

/** A volume on other storage may have no record, and only its options then tell it from another of that name. */
function remoteKeyOf(spec: ServiceSpec, storage: string): string | undefined {
  const { source } =
    writableMountsOf(spec.TaskTemplate).find(
      (it) => it.kind === "remote" && reaches([it.source], storage),
    ) ?? {};
  const mount = mountsOf(spec).find(({ Source }) => source !== undefined && Source === source);
  return (
    mount && `${storage} ${checksumOf(JSON.stringify(mount.VolumeOptions?.DriverConfig ?? {}))}`
  );
}

/** Returns the action that keeps the completed steps of a stack that is being removed. */
export function recordRemoval(
  view: ClusterView,
  stack: string,
  { model, completedSteps = [] }: StackRevision,
): StoreAction[] {
  const cluster = view.cluster();
  const { removedSteps: known = [] } = cluster ?? {};
  const byName = Map.groupBy(completedSteps, (it) => it.slice(0, it.lastIndexOf(":")));
  const { reachedBy } = createDataReach({ model, name: stack }, view);
  /** The model lacks the volumes that stand in for those of an image. */
  const lasting = (specs: Iterable<ServiceSpec>) =>
    [...specs].flatMap((it) =>
      isJob(it) || byName.has(it.Name) ? [] : (view.serviceByName(it.Name)?.spec ?? it),
    );
  const specs = new Map(revisedSpecsOf(view, stack).map((it) => [it.Name, it]));
  const all = lasting(model.services);
  const own = [...byName].flatMap(([name, versions]): RemovedStep[] => {
    const step = specs.get(name);
    const called = step ? lasting(reachedBy(step)) : all;
    // Caches and uploads count only where there is no database server.
    const servers = called.filter(isServer);
    const isShared = (storage: string) => step && !servers[0] && reaches(writtenBy(step), storage);
    const data = [
      ...(servers[0] ? servers : called).flatMap((spec) =>
        dataOf(spec).map((storage) => ({ spec, storage })),
      ),
      ...all.flatMap((spec) =>
        writtenBy(spec)
          .filter(isShared)
          .map((storage) => ({ spec, storage })),
      ),
    ];
    const storage = new Set(data.map((it) => remoteKeyOf(it.spec, it.storage) ?? it.storage));
    return storage.size > 0
      ? [{ stack, versions, storage: [...storage].slice(0, STORAGE_MAX) }]
      : [];
  });
  if (!cluster || (own.length === 0 && !known.some((it) => it.stack === stack))) return [];
  let count = 0;
  const removedSteps = [...known.filter((it) => !view.stackByName(it.stack)), ...own]
    .toReversed()
    .filter(({ versions }) => (count += versions.length) <= VERSIONS_MAX)
    .toReversed();
  const { id, version: ifVersion } = cluster;
  return [{ type: "update", table: "cluster", id, ifVersion, set: { removedSteps } }];
}

/**
 * For a stack that is being created again, returns each completed version whose data the deployment uses, with the
 * service that has that data.
 */
export function returningStepsOf(
  view: ClusterView,
  { name, model }: StackDeployment,
): Map<string, string> {
  const steps = view.stackByName(name) ? [] : (view.cluster()?.removedSteps ?? []);
  const uses = (spec: ServiceSpec, storage: string) =>
    writtenBy(spec).some((it) => remoteKeyOf(spec, it) === storage) ||
    (pastWritersOf(view, storage).length > 0 &&
      (reaches(mountedBy(spec), storage) || isStandInName(storage, spec.Name, 1)));
  return new Map(
    steps.flatMap(({ stack, versions, storage }) => {
      const isOther = ({ Name }: ServiceSpec) => !versions[0]?.startsWith(`${Name}:`);
      const users =
        stack === name ? model.services.filter((spec) => storage.some((it) => uses(spec, it))) : [];
      // A job may copy the data for its service.
      const owner = users.find((it) => isOther(it) && !isJob(it)) ?? users.find(isOther);
      return owner ? versions.map((it) => [it, owner.Name] as const) : [];
    }),
  );
}
