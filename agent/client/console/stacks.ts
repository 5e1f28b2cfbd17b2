/** Converts responses of /shoal/v1/stacks for the console's pages. */
import type { PlanResponse, StackDetails } from "../../api/routes/stack-responses.ts";
import { requestOf, rollbackPath } from "./actions.ts";
import { type ClusterApi, messageOf, textOf } from "../api-client.ts";
import type { DeployPlan, StackFile, StackPlan, StackRevisions, StackForm } from "./messages.ts";
import { ClusterError } from "../../../core/errors.ts";

const FIELDS_MAX = 20;

/**
 * Lists a stack's revisions. A stack created by `docker stack deploy` has none, because it exists only as a label on
 * its services.
 * @throws {ClusterError} if the request fails.
 */
export async function revisionsOf(api: ClusterApi, name: string): Promise<StackRevisions> {
  const response = await api.call(`/shoal/v1/stacks/${encodeURIComponent(name)}`);
  const text = await textOf(response);
  if (response.status === 404) return { revisions: [] };
  if (!response.ok) throw new ClusterError("docker", messageOf(text));
  const { Revisions } = JSON.parse(text) as StackDetails;
  return {
    revisions: Revisions.map(({ Number: number, At, Repeats }) => ({
      number,
      atMs: Date.parse(At),
      ...(Repeats === undefined ? {} : { repeats: Repeats }),
    })),
  };
}

/** Returns the changes that a rollback to `revision` would make. @throws {ClusterError} if the request fails. */
export async function planOf(api: ClusterApi, name: string, revision: number): Promise<StackPlan> {
  const path = `${rollbackPath(name, revision)}&plan=1`;
  return { lines: linesOf((await api.json(path, { method: "POST" })) as PlanResponse) };
}

/**
 * Returns the changes that deploying a Compose file would make.
 * @throws {ClusterError} if the request fails or the file is invalid.
 */
export async function deployPlanOf(
  api: ClusterApi,
  name: string,
  form: StackForm,
): Promise<DeployPlan> {
  const path = `/shoal/v1/stacks/${encodeURIComponent(name)}/plan`;
  const response = (await api.json(path, {
    method: "POST",
    body: requestOf(form),
  })) as PlanResponse;
  return { lines: linesOf(response), ...(response.IsChange ? { token: response.Token } : {}) };
}

/** Returns the Compose file from which a stack was deployed. @throws {ClusterError} if the request fails. */
export async function fileOf(api: ClusterApi, name: string): Promise<StackFile> {
  const { Files } = (await api.json(
    `/shoal/v1/stacks/${encodeURIComponent(name)}`,
  )) as StackDetails;
  const [only, ...more] = Files;
  return { text: more.length === 0 ? (only?.Text ?? "") : "" };
}

function linesOf({ Changes, Warnings }: PlanResponse): string[] {
  const lines = Changes.filter(({ Action }) => Action !== "keep").map(
    ({ Action, Kind, Name, Effect, Fields = [] }) => {
      const fields = Fields.slice(0, FIELDS_MAX).map(
        ({ Path, From, To }) => `${Path} ${arrow(From, To)}`,
      );
      const details = [...(Effect === undefined ? [] : [Effect]), ...fields].join(", ");
      return `${Action} ${Kind} ${Name}${details === "" ? "" : `: ${details}`}`;
    },
  );
  return [...lines, ...Warnings];
}

function arrow(from: unknown, to: unknown): string {
  const [before, after] = [from, to].map((value) =>
    value === undefined ? "none" : JSON.stringify(value),
  );
  return `${before} → ${after}`;
}
