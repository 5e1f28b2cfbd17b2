import type { UnixMs } from "../ids.ts";
import type { Labels, ObjectMeta } from "./object-meta.ts";
import type { ServiceSpec } from "./service.ts";

/** The label that groups a stack's objects, as in `docker stack`. */
export const STACK_LABEL = "com.docker.stack.namespace";
/** The label with the ID of the stack that created an object. A stack removes only objects that carry its ID. */
export const STACK_ID_LABEL = "shoal.stack.id";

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
};

export type StackRevision = {
  /** Revisions are numbered from 1, and numbers are never reused. */
  number: number;
  atMs: UnixMs;
  /** The original Compose files, for display. */
  files: { name: string; text: string }[];
  model: StackModel;
  /** Each service's image, pinned to its digest at deployment, so that a rollback is unaffected by moved tags. */
  images: Record<string, string>;
  /** For a rollback: the number of the revision that it restores. */
  repeats?: number;
};

/** A stack as a cluster object, with its current and earlier revisions. */
export type Stack = ObjectMeta & {
  spec: { Name: string };
  /** At most REVISIONS_MAX revisions, oldest first. The last one is the desired state. */
  revisions: StackRevision[];
};

export const REVISIONS_MAX = 10;
/** The maximum total size of a stack's revisions, in characters of JSON. Old revisions are dropped to stay below it. */
export const STACK_LENGTH_MAX = 2 * 1024 * 1024;

/** Appends a revision, dropping the oldest ones if the count or size limit is exceeded. */
export function withRevision(
  revisions: readonly StackRevision[],
  next: Omit<StackRevision, "number">,
): StackRevision[] {
  const kept = [...revisions, { ...next, number: (revisions.at(-1)?.number ?? 0) + 1 }];
  let length = JSON.stringify(kept).length;
  while (kept.length > REVISIONS_MAX || (kept.length > 1 && length > STACK_LENGTH_MAX)) {
    length -= JSON.stringify(kept.shift()).length + 1;
  }
  return kept;
}
