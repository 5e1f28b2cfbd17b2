/** Messages of the stack pages. */
export type StackAction =
  | { do: "stack"; stack: string; revision: number }
  | ({ do: "deploy"; stack: string; token: string } & StackForm);

/** A Compose file and the variables to interpolate into it. */
export type StackForm = { text: string; env: Record<string, string> };
/** A stack's Compose file. `text` is empty if the stack was deployed from several files. */
export type StackFile = { text: string };
/**
 * A preview of a stack deployment. Pass `token` to the deploy request to apply exactly these changes. `token` is absent
 * if nothing would change.
 */
export type DeployPlan = StackPlan & { token?: string };

/** A stack's revisions, oldest first. Empty for a stack created by `docker stack deploy`. */
export type StackRevisions = { revisions: { number: number; atMs: number; repeats?: number }[] };
/** The changes that a deployment or rollback would make, one per line. */
export type StackPlan = { lines: string[] };
