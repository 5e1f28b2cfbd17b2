import type { UnixMs } from "../ids.ts";
import type { Route } from "./ingress.ts";
import type { Labels, ObjectMeta } from "./object-meta.ts";
import type { ServiceSpec } from "./service.ts";
import type { RanImage } from "./task.ts";

/** The label that groups a stack's objects, as in `docker stack`. */
export const STACK_LABEL = "com.docker.stack.namespace";
/** The label with the ID of the stack that created an object. A stack removes only objects that carry its ID. */
export const STACK_ID_LABEL = "shoal.stack.id";
/** The label of a volume that replaces a relative bind mount. Its value is the path in the Compose project. */
export const PROJECT_PATH_LABEL = "shoal.project.path";
/** The `MODE:UID:GID` that the volume of an empty directory gets. The owner is left out if it is root. */
export const PROJECT_ACCESS_LABEL = "shoal.project.access";
export const PROJECT_ACCESS = /^([0-7]{3})(?::(\d{1,9}):(\d{1,9}))?$/;

/**
 * A secret or config that a stack revision refers to by name. Its data is not part of the revision, and is stored only
 * in the secret or config object.
 */
export type StackData = { Name: string; Labels: Labels; Templating?: { Name: string } };
/** A network in the shape of POST /networks/create. Only the fields that the store needs are typed. */
export type StackNetwork = { Name: string; Labels: Labels } & Record<string, unknown>;

/**
 * A stack's desired state. It refers to networks, secrets and configs by name instead of by ID, so that it can be
 * applied again later.
 */
export type StackModel = {
  services: ServiceSpec[];
  networks: StackNetwork[];
  secrets: StackData[];
  configs: StackData[];
  /** The names of the networks, secrets and configs that the stack declares as `external`, which must already exist. */
  externals: { networks: string[]; secrets: string[]; configs: string[] };
  /** True if a service without a replica count keeps its current count, instead of getting one replica. */
  keepsReplicas?: true;
  /** By the reference of a bundle, the `NAME:PORT` of the stack's services that its files name. */
  namedPorts?: Record<string, string[]>;
};

/** What the client says about the files that it deploys. Unlike a revision's author, the user is not authenticated. */
export type RevisionSource = { Commit?: string; IsModified?: true; User?: string };

/** Returns a version's name, such as `1a2b3c4 (modified)`, or "" if it has none. */
export const versionText = ({ Commit = "", IsModified }: RevisionSource = {}) =>
  `${Commit.slice(0, 7)}${IsModified ? " (modified)" : ""}`;

export type StackRevision = {
  /** Revisions are numbered from 1, and numbers are never reused. */
  number: number;
  atMs: UnixMs;
  /** The user who deployed the revision. Absent for an automatic rollback, and below feature level 3. */
  author?: string;
  /** A rollback has that of the revision which it restores. */
  source?: RevisionSource;
  /** The original Compose files. */
  files: { name: string; text: string }[];
  /**
   * The variables and referenced files, for edits (agent/specs/stacks/stored-inputs.ts). Absent below feature level 3.
   */
  sealedInputs?: string;
  model: StackModel;
  /** Each service's image, pinned to its digest at deployment, so that a rollback is unaffected by moved tags. */
  images: Record<string, string>;
  /** By service, what an image that could not be pinned was while the revision worked. A rollback copies it. */
  ranImages?: Record<string, RanImage>;
  /** By service, how it differed from `model` when a user's deployment replaced this revision. */
  lastRan?: Record<string, RanService>;
  /** `NAME:DIGEST` for each version of a step that has completed so far (agent/specs/stacks/completed-steps.ts). */
  completedSteps?: string[];
  /** For a rollback: the number of the revision that it restores. */
  repeats?: number;
  /** For an automatic rollback: the number of the revision that failed. */
  rollbackOf?: number;
  /** The result of this revision's latest deployment. Absent if it was deployed below feature level 3. */
  outcome?: Outcome;
  /** True once any deployment of this revision has converged, even if a later one failed. */
  hasConverged?: true;
  /** True if the services run other templates than `model`. Their converging then says nothing about the revision. */
  isAmended?: true;
  /** True if `model` is known to cover the volumes that its images declare (agent/specs/stacks/image-volumes.ts). */
  hasImageVolumes?: true;
  /** The VIPs of the services that this revision has removed. Programs such as nginx resolve a name only once. */
  formerVips?: RemovedVip[];
  /** The routes that answered below status 500 before the deployment. Removed once the revision has converged. */
  workingRoutes?: WorkingRoutes;
  /** Those of `workingRoutes` whose errors are an outage: all after a failure, and then those that still have some. */
  brokenRoutes?: WorkingRoutes;
  failure?: DeploymentFailure;
  /** Present while the leader has work left: watching the deployment, or rolling it back after it has failed. */
  supervision?: Supervision;
};

export const OUTCOMES = ["deploying", "canary", "converged", "failed", "superseded"] as const;
export type Outcome = (typeof OUTCOMES)[number];

export type DeploymentFailure = {
  message: string;
  service: string;
  /** The task whose log most likely explains the failure. */
  taskId?: string;
  /** What the health check printed. It may hold a secret, so alerts and events, which leave the cluster, omit it. */
  checkOutput?: string;
  /** Why the requested rollback did not happen. */
  rollbackError?: string;
};

/** `changes` is present if another command has changed what the revision sets. */
export type RanService = {
  replicas?: number;
  changes?: Pick<ServiceSpec, "TaskTemplate" | "Labels" | "EndpointSpec">;
  /** The protections of its paths that the revision's labels would not bring back. */
  held?: Route[];
};

/** The settings with which the leader supervises a deployment (agent/features/deploy/DESIGN.md). */
export type Supervision = {
  onFailure: "keep" | "rollback";
  stableMs?: number;
  timeoutMs?: number;
  /** What ran before the deployment: the revision, unless it did not work, and the state of each service. */
  ran?: {
    revision?: number;
    services: Record<string, RanService>;
    /** By service, the volumes and host directories that it wrote to when this deployment or its canary began. */
    data?: Record<string, string[]>;
    /** For the services that gain volumes from their image, the paths that their running image declares. */
    imageVolumes?: Record<string, string[]>;
  };
  /** The IDs of services that the revision lacks, but that keep serving their routes or clients until it is stable. */
  retiring?: string[];
  /** The user who deployed, unless that is an unrestricted admin. An automatic rollback has this user's permissions. */
  caller?: { name: string; access: "look" | "run" | "steer" | "all"; stacks?: readonly string[] };
};

/** A stack as a cluster object, with its current and earlier revisions. */
export type Stack = ObjectMeta & {
  spec: { Name: string };
  /** At most REVISIONS_MAX revisions, oldest first. The last one is the desired state. */
  revisions: StackRevision[];
  /** The VIPs of services that were removed without a deployment. In a revision, each would rewrite the history. */
  formerVips?: (RemovedVip & { lostAtMs: UnixMs })[];
};

type RemovedVip = { service: string; networkId: string; address: string };

export const REVISIONS_MAX = 10;
/** The maximum total size of a stack's revisions, in characters of JSON. Old revisions are dropped to stay below it. */
export const STACK_LENGTH_MAX = 2 * 1024 * 1024;

/** The size up to which the last good revision is kept. It leaves space for the services in a proposal of 4 MiB. */
const LENGTH_WITH_GOOD_REVISION_MAX = 1.5 * STACK_LENGTH_MAX;

/** Appends a revision, which ends the supervision of the previous one. */
export function withRevision(
  revisions: readonly StackRevision[],
  next: Omit<StackRevision, "number">,
): StackRevision[] {
  const number = (revisions.at(-1)?.number ?? 0) + 1;
  return withinLimits([...revisions.map(superseded), { ...next, number }]);
}

/** If the count or size limit is exceeded, drops the oldest revisions except the targets of rollbacks. */
export function withinLimits(revisions: readonly StackRevision[]): StackRevision[] {
  const kept = [...revisions];
  const good = kept.slice(0, -1).findLast(isGood);
  const worked = kept.slice(0, -1).findLast(hasWorked);
  let length = JSON.stringify(kept).length;
  for (const revision of kept.slice(0, -1)) {
    if (kept.length <= REVISIONS_MAX && length <= STACK_LENGTH_MAX) break;
    if (revision === good || revision === worked) continue;
    kept.splice(kept.indexOf(revision), 1);
    length -= JSON.stringify(revision).length + 1;
  }
  if (length <= LENGTH_WITH_GOOD_REVISION_MAX) return kept;
  // If both targets do not fit, that of an automatic rollback comes first.
  const fewer = kept.filter((it) => it !== worked || it === good);
  return JSON.stringify(fewer).length > LENGTH_WITH_GOOD_REVISION_MAX ? kept.slice(-1) : fewer;
}

function superseded({ supervision, ...revision }: StackRevision): StackRevision {
  return supervision && revision.outcome !== "failed"
    ? { ...revision, outcome: "superseded" }
    : revision;
}

/** Reports whether the labels are those of a service of a Compose project, as opposed to a Swarm stack or none. */
export function isInProject(
  view: { stackByName(name: string): Stack | undefined },
  labels: Labels | undefined,
): boolean {
  const name = labels?.[STACK_LABEL];
  return (
    name !== undefined && view.stackByName(name)?.revisions.at(-1)?.model.keepsReplicas === true
  );
}

/** Reports whether a rollback may choose the revision. Older versions recorded no outcome, so theirs all qualify. */
export function isGood({ hasConverged, outcome }: StackRevision): boolean {
  return hasConverged === true || outcome === undefined;
}

/** An amended revision has proved itself only together with its manual changes. */
function hasWorked(revision: StackRevision): boolean {
  return isGood(revision) || (revision.outcome === "converged" && revision.lastRan !== undefined);
}

/** Reports whether two revisions run the same services. Their files may differ, for example in comments. */
export function isSameVersion(
  a: Pick<StackRevision, "model" | "images">,
  b: Pick<StackRevision, "model" | "images">,
): boolean {
  // An image that was not resolved is recorded only if the service already had it.
  const textOf = ({ model, images }: typeof a) =>
    JSON.stringify([
      model,
      model.services.map(
        ({ Name, TaskTemplate }) => images[Name] ?? TaskTemplate.ContainerSpec.Image,
      ),
    ]);
  return textOf(a) === textOf(b);
}

/** Returns the revisions whose specs a service can have. It may have rolled back from those that have failed. */
export function sinceConverged(revisions: readonly StackRevision[]): StackRevision[] {
  return revisions.slice(
    Math.max(
      0,
      revisions.findLastIndex((it) => it.hasConverged),
    ),
  );
}

/** Returns the newest revision that has converged, which may be the current one. */
export function lastGoodRevision({ revisions }: Stack): StackRevision | undefined {
  return revisions.findLast(isGood);
}

/** Returns the revision that a user's rollback restores by default, or undefined if there is none. */
export function defaultRollbackTarget(stack: Stack): StackRevision | undefined {
  const { revisions } = stack;
  const current = revisions.at(-1);
  if (!current) return undefined;
  // Repeating an interrupted rollback must complete it, not undo it.
  if (current.repeats !== undefined && current.outcome === "deploying") return current;
  const good = revisions.findLast(hasWorked);
  if (good && good !== current) return good;
  // If every revision was replaced before it could converge, those that did not fail are the best guess.
  const qualifies = good ? hasWorked : ({ outcome }: StackRevision) => outcome !== "failed";
  return revisions.findLast((revision) => qualifies(revision) && !isSameVersion(revision, current));
}

/** By hostname and path. `no-page` stands for status 403 or 404. */
export type WorkingRoutes = Record<string, "page" | "no-page">;

/** `docker stack deploy` sends its services one by one, in any order. */
export const ARRIVAL_MS = 5_000;
