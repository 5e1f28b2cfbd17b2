/** Lets the record of a stack's completed steps outlast the stack, for as long as the data that they ran on does. */
import type { RemovedStack } from "../../../core/objects/cluster.ts";
import { databaseSourcesOf } from "../../../core/objects/data-paths.ts";
import { isStandInName, plainPath, writableMountsOf } from "../../../core/objects/local-data.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import { networkCopyOf } from "../../../core/placement/conversions.ts";
import {
  copiesOf,
  findJobCopies,
  pastWritersOf,
  reaches,
  runsOnce,
  servicesOfStack,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { isEngine } from "../../../core/placement/cut-overs.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { freePaths } from "./image-volumes.ts";
import { mountsOf, withMounts } from "./mounts.ts";
import type { StackDeployment } from "./plan-draft.ts";

const STEPS_MAX = 2_000;
/** These show a database server even if it has no lasting mount. */
const SERVER_IMAGE = /(^|\/)(postgres(ql)?|postgis|mysql|mariadb|mongo(db)?)($|[:@])/;
const SERVER_PATHS = [
  "/var/lib/postgresql",
  "/var/lib/postgresql/data",
  "/var/lib/mysql",
  "/data/db",
];

/** Returns the action that keeps the steps of a stack that is being removed. */
export function recordRemoval(
  view: ClusterView,
  name: string,
  completedSteps: string[],
): StoreAction[] {
  const cluster = view.cluster();
  const { removedStacks: known = [] } = cluster ?? {};
  if (!cluster || (completedSteps.length === 0 && !known.some((it) => it.name === name))) return [];
  const remoteVolumes = servicesOfStack(view, name)
    .flatMap(({ spec }) => writableMountsOf(spec.TaskTemplate))
    .flatMap(({ kind, source }) => (kind === "remote" ? source : []));
  let count = 0;
  const removedStacks = known
    .filter((it) => !view.stackByName(it.name))
    .concat(completedSteps.length > 0 ? { name, completedSteps, remoteVolumes } : [])
    .toReversed()
    .filter((it) => (count += it.completedSteps.length) <= STEPS_MAX)
    .toReversed();
  const { id, version: ifVersion } = cluster;
  return [{ type: "update", table: "cluster", id, ifVersion, set: { removedStacks } }];
}

/** Returns what is known of a stack that is being created again. */
export const removedStackOf = (view: ClusterView, name: string) =>
  view.stackByName(name)
    ? undefined
    : view.cluster()?.removedStacks?.find((it) => it.name === name);

const isServer = (spec: ServiceSpec) =>
  isEngine(spec) ||
  SERVER_IMAGE.test(spec.TaskTemplate.ContainerSpec.Image) ||
  freePaths(spec, SERVER_PATHS).length < SERVER_PATHS.length;

/** Judges which services of a stack that is created again return to their data. `isStep` selects the completed ones. */
export function createReturningData(
  view: ClusterView,
  { model: { services }, name }: StackDeployment,
  { remoteVolumes }: RemovedStack,
  isStep: (spec: ServiceSpec) => boolean,
) {
  const isRecorded = (storage: string) =>
    pastWritersOf(view, storage).length > 0 || reaches(remoteVolumes, storage);
  const copies = [
    ...findJobCopies(view, name, services).flatMap((it) =>
      isRecorded(it.source) ? it.target : [],
    ),
    ...services.filter(runsOnce).flatMap((job) => {
      const copy = isStep(job) ? undefined : networkCopyOf(view, job, services);
      return copy && !copy.isGuess ? copy.storage : [];
    }),
  ];
  const lasts = (storage: string) => isRecorded(storage) || copies.includes(storage);
  /** A database starts empty without its data directory, whatever else it mounts. */
  const returns = (spec: ServiceSpec) => {
    const sources = databaseSourcesOf(spec.TaskTemplate);
    const mounts = mountsOf(spec).filter(({ Source = "" }) => sources.includes(plainPath(Source)));
    if (sources.length > 0) return writtenBy(withMounts(spec, mounts)).some(lasts);
    const isOfImage = (volume: string) =>
      isStandInName(volume, spec.Name, 1) && copiesOf(view, volume).length > 0;
    return writtenBy(spec).some(lasts) || view.volumes().some((it) => isOfImage(it.name));
  };
  const lasting = (specs: readonly ServiceSpec[]) =>
    specs.filter((it) => !isJob(it) && !isStep(it));
  /** Caches and uploads count only where there is no database server. */
  const decisive = (specs: readonly ServiceSpec[]) => {
    const servers = lasting(specs).filter(isServer);
    return servers.length > 0 ? servers : lasting(specs);
  };

  return {
    /** Returns a service whose kept data the step can change. `called` are those that it reaches over the network. */
    ownerOf(step: ServiceSpec, called: readonly ServiceSpec[]): string | undefined {
      const isShared = (storage: string) => reaches(writtenBy(step), storage) && lasts(storage);
      const sharers = lasting(called).some(isServer) ? [] : lasting(services);
      return (decisive(called).find(returns) ?? sharers.find((it) => writtenBy(it).some(isShared)))
        ?.Name;
    },

    /** Reports whether the stack starts on no data, so that none of its steps has completed there. */
    isEmpty(): boolean {
      const holders = decisive(services).filter((it) => isServer(it) || writtenBy(it).length > 0);
      return holders.length > 0 && !decisive(services).some(returns);
    },
  };
}
