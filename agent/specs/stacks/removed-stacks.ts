/** Lets the record of a stack's completed steps outlast the stack, for as long as the data that they ran on does. */
import { refusal } from "../../../core/errors.ts";
import type { RemovedStep } from "../../../core/objects/cluster.ts";
import { databaseSourcesOf } from "../../../core/objects/data-paths.ts";
import { plainPath } from "../../../core/objects/local-data.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import type { StackRevision } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { bornAtMsOf } from "../../../core/objects/volume.ts";
import { networkCopyOf } from "../../../core/placement/conversions.ts";
import {
  findJobCopies,
  reaches,
  revisedSpecsOf,
  runsOnce,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { isEngine } from "../../../core/placement/cut-overs.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { checksumOf } from "../../../core/text.ts";
import { freePaths, mountingPaths } from "./image-volumes.ts";
import { mountsOf, withMounts } from "./mounts.ts";
import type { StackDeployment } from "./plan-draft.ts";
import { createDataReach } from "./reruns.ts";

const VERSIONS_MAX = 2_000;
const KEYS_MAX = 10;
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

/** Tells the data from that of a volume which has been created again under its name, or of another share. */
function keysOf(view: ClusterView, spec: ServiceSpec, storage: string): string[] {
  const [volume = ""] = storage.split("/");
  const { device, o = "" } =
    mountsOf(spec).find(({ Source }) => Source === volume)?.VolumeOptions?.DriverConfig?.Options ??
    {};
  // A copy that is lost may yet come back.
  const copies = view.volumesByName(volume).filter(({ stale }) => !stale);
  const places =
    device === undefined
      ? (copies[0] ? copies.map(bornAtMsOf) : [0]).map((atMs) => [storage, atMs])
      : [[storage.slice(volume.length), device, /addr=([^,]*)/.exec(o)?.[1]]];
  return places.map((it) => checksumOf(JSON.stringify(it)));
}

const nameOf = (version = "") => version.slice(0, version.lastIndexOf(":"));

/** Returns a function that lists the services whose data a step is taken to work on, each with that storage. */
function createHolders(
  view: ClusterView,
  stack: Pick<StackDeployment, "name" | "model">,
  steps: readonly string[],
) {
  const { reachedBy } = createDataReach(stack, view);
  const lasts = (it: ServiceSpec) => !isJob(it) && !steps.includes(it.Name);
  const all = stack.model.services.filter(lasts);
  /** Without a step, as after its removal from the file, any service may be meant. */
  return (step: ServiceSpec | undefined) => {
    const called = step ? [...reachedBy(step)].filter(lasts) : all;
    // Caches and uploads count only where there is no database server.
    const servers = called.filter(isServer);
    const sharers = (step && !servers[0] ? all : []).map((spec) => ({
      spec,
      data: writtenBy(spec).filter((it) => step && reaches(writtenBy(step), it)),
    }));
    const holders = (servers[0] ? servers : called).map((spec) => ({ spec, data: dataOf(spec) }));
    return [...holders, ...sharers.filter(({ data }) => data[0])];
  };
}

/** Returns the action that keeps the completed steps of a stack that is being removed. */
export function recordRemoval(
  view: ClusterView,
  stack: string,
  { model, completedSteps = [] }: StackRevision,
): StoreAction[] {
  const cluster = view.cluster();
  if (!cluster || completedSteps.length === 0) return [];
  const byName = Map.groupBy(completedSteps, (it) => nameOf(it));
  // The model may lack the volumes that stand in for those of an image.
  const services = model.services.map((it) => view.serviceByName(it.Name)?.spec ?? it);
  const holdersOf = createHolders(view, { name: stack, model: { ...model, services } }, [
    ...byName.keys(),
  ]);
  const specs = new Map(revisedSpecsOf(view, stack).map((it) => [it.Name, it]));
  const own = [...byName].map(([name, versions]): RemovedStep => {
    const keys = holdersOf(specs.get(name)).flatMap(({ spec, data }) =>
      data.flatMap((it) => keysOf(view, spec, it)),
    );
    return { versions, keys: [...new Set(keys)].slice(0, KEYS_MAX) };
  });
  const all = [...(cluster.removedSteps ?? []), ...own].toReversed();
  const seen = new Set<string>();
  let count = 0;
  const removedSteps = all
    .filter(({ versions, keys }) => {
      const id = [nameOf(versions[0]), ...keys].join();
      return !seen.has(id) && seen.add(id) && (count += versions.length) <= VERSIONS_MAX;
    })
    .toReversed();
  const { id, version: ifVersion } = cluster;
  return [{ type: "update", table: "cluster", id, ifVersion, set: { removedSteps } }];
}

export const removedStepsNamed = (view: ClusterView, name: string) =>
  (view.cluster()?.removedSteps ?? []).filter(({ versions }) => nameOf(versions[0]) === name);

/** `owner` is a service that returns to its data. `other` is another of the step's servers, which starts empty. */
export type Returning = { owner: string; other?: string };

/** A renamed project keeps the volumes that have a name of their own. Returns its steps under their new names. */
function renamedSteps(
  view: ClusterView,
  { name, model }: StackDeployment,
  versionOf: (spec: ServiceSpec) => string,
) {
  const created = model.services.filter((it) => !view.serviceByName(it.Name));
  const bySuffix = new Map(created.map((it) => [it.Name.slice(name.length), it]));
  return (created[0] ? (view.cluster()?.removedSteps ?? []) : []).flatMap(({ versions, keys }) => {
    const step = nameOf(versions[0]);
    return [...step.matchAll(/_/g)].flatMap(({ index }) => {
      const spec = bySuffix.get(step.slice(index));
      if (!spec || spec.Name === step) return [];
      const renamed = versions.map((it) => name + it.slice(index));
      return renamed.includes(versionOf(spec)) ? { versions: renamed, keys, isRenamed: true } : [];
    });
  });
}

/** Returns the versions that have completed on the deployment's data, of the steps that the stack has no record of. */
export function returningVersionsOf(
  view: ClusterView,
  deployment: StackDeployment,
  completedSteps: readonly string[],
  versionOf: (spec: ServiceSpec) => string,
): Map<string, Returning> {
  const { name, model, imageVolumes } = deployment;
  const recorded = new Set(completedSteps.map((it) => nameOf(it)));
  const known = [
    ...renamedSteps(view, deployment, versionOf),
    ...(view.cluster()?.removedSteps ?? []),
  ]
    .map((it) => ({ isRenamed: false, ...it, step: nameOf(it.versions[0]) }))
    .filter(
      ({ step }) => step.startsWith(`${name}_`) && !recorded.has(step) && !view.serviceByName(step),
    );
  if (known.length === 0) return new Map();
  const services = model.services.map((it) =>
    (model.keepsReplicas ?? isStateful(it))
      ? mountingPaths(it, imageVolumes?.get(it.Name) ?? [], model.services)
      : it,
  );
  const holdersOf = createHolders(
    view,
    { name, model: { ...model, services } },
    known.map(({ step }) => step),
  );
  // The data may come through a copy, as in an upgrade.
  const copies = [
    ...findJobCopies(view, name, services).map((it) => ({
      to: it.target,
      keys: keysOf(view, it.service, it.source),
    })),
    ...services.filter(runsOnce).flatMap((job) => {
      const { source, storage: to = "", isGuess } = networkCopyOf(view, job, services) ?? {};
      return source && !isGuess
        ? dataOf(source).map((it) => ({ to, keys: keysOf(view, source, it) }))
        : [];
    }),
  ];
  const foundBy = (step: ServiceSpec | undefined) =>
    holdersOf(step).map(({ spec, data }) => ({
      spec,
      data,
      found: data.flatMap((it) => [
        ...keysOf(view, spec, it),
        ...copies.flatMap(({ to, keys }) => (to === it ? keys : [])),
      ]),
    }));
  return new Map(
    known.flatMap(({ step, versions, keys, isRenamed }) => {
      const own = foundBy(services.find(({ Name }) => Name === step));
      // Its script may have the address that its dependencies showed before.
      const holders = own[0] ? own : foundBy(undefined);
      const isKnown = (key: string) => keys.includes(key);
      // Another project may merely share a cache.
      const returns = ({ spec, data, found }: (typeof own)[number]) =>
        found.some(isKnown) &&
        (!isRenamed || data.every((it) => keysOf(view, spec, it).some(isKnown)));
      const owner = holders.find(returns)?.spec.Name;
      const hasLost = keys.some((key) => !holders.some(({ found }) => found.includes(key)));
      const other = hasLost
        ? own.find((it) => isServer(it.spec) && !returns(it))?.spec.Name
        : undefined;
      return owner ? versions.map((it) => [it, { owner, ...(other && { other }) }] as const) : [];
    }),
  );
}

/** @throws {ClusterError} if the step would harm one of its databases by running, and another by being spared. */
export function refuseHalfReturn({ Name }: ServiceSpec, { owner, other }: Returning): void {
  if (other !== undefined)
    throw refusal(
      `${Name} has completed on the data of ${owner}, but ${other} starts on other data than it had then: remove ${Name} from the file. To run it on both, give it another name`,
    );
}
