import { invalid } from "../../../../core/errors.ts";
import { type StackModel, versionText } from "../../../../core/objects/stack.ts";
import type {
  RollbackRequestBody,
  StackRequestBody,
} from "../../../api/routes/deploy/stack-request.ts";
import type {
  PlanResponse,
  StackDetails,
  StackSummary,
} from "../../../api/routes/deploy/stack-responses.ts";
import type { ApiClient } from "../../api-client.ts";
import { print, printJson } from "../common/print.ts";
import type { ProjectFlags } from "../../project/names.ts";
import { registryAuths } from "../../registry-auth.ts";
import { ago, table } from "../common/table.ts";
import { removeWithRoutes } from "./deploy-routes.ts";
import type { StackChange } from "./stack-change.ts";
import { type FileFlags, buildRequest } from "./stack-files.ts";
import { type SubmitFlags, submitAndFollow } from "./stack-submit.ts";
import { pathOf, get, send } from "./stack-api.ts";
import { type PlanStyle, renderPlan } from "./plan-text.ts";

export type RollbackFlags = {
  revision?: string;
  plan?: boolean;
  force?: boolean;
  withRegistryAuth?: boolean;
};
/**
 * Prints the changes that deploying the stack would make.
 * @throws {ClusterError} if a file cannot be read or the agent rejects the request.
 */
export async function planDeployment(
  api: ApiClient,
  name: string,
  flags: FileFlags & PlanStyle & { json?: boolean },
): Promise<void> {
  const plan = await send<PlanResponse>(api, `${pathOf(name)}/plan`, "POST", buildRequest(flags));
  if (flags.json === true) printJson(plan);
  else print(renderPlan(plan, false, flags));
}

export async function deployStack(
  change: StackChange,
  name: string,
  flags: FileFlags & SubmitFlags & { token?: string },
): Promise<void> {
  // Built at most once, because standard input can be read only once.
  let request: StackRequestBody | undefined;
  await submitAndFollow(change, name, flags, (settings) => {
    request ??= { ...buildRequest(flags), Token: flags.token ?? "" };
    return send<PlanResponse>(change.api, pathOf(name), "PUT", { ...request, ...settings });
  });
}

export async function rollBackStack(
  change: StackChange,
  name: string,
  flags: SubmitFlags & RollbackFlags,
): Promise<void> {
  const { api } = change;
  const query = new URLSearchParams({
    ...(flags.revision === undefined ? {} : { revision: flags.revision }),
    ...(flags.plan === true ? { plan: "1" } : {}),
  });
  const path = `${pathOf(name)}/rollback?${query.toString()}`;
  await submitAndFollow(change, name, flags, async (settings) => {
    const body: RollbackRequestBody =
      flags.withRegistryAuth === true
        ? { RegistryAuth: registryAuths(await rollbackImages(api, name, flags.revision)) }
        : {};
    return send<PlanResponse>(api, path, "POST", {
      ...body,
      ...settings,
      ...(flags.force === true && { Force: true }),
    });
  });
}

export async function listStacks(api: ApiClient, flags: { json?: boolean } = {}): Promise<void> {
  const stacks = await get<StackSummary[]>(api, "/shoal/v1/stacks");
  if (flags.json === true) return printJson(stacks);
  const rows = stacks.map((stack) => [
    stack.Name,
    String(stack.Revision),
    `${stack.SettledCount}/${stack.ServiceCount}`,
    stack.State,
    ago(stack.UpdatedAt, Date.now()),
    outcomeText(stack),
  ]);
  print(table(["NAME", "REVISION", "SERVICES", "STATE", "UPDATED", "OUTCOME"], rows));
}

function outcomeText({ Outcome, RollbackOf }: StackSummary): string {
  if (Outcome === undefined) return "";
  return RollbackOf === undefined ? Outcome : `${Outcome} (rollback of revision ${RollbackOf})`;
}

export async function showStack(
  api: ApiClient,
  given: string | undefined,
  flags: ProjectFlags & { json?: boolean; files?: boolean; revision?: string },
): Promise<void> {
  if (given !== undefined && flags.projectName !== undefined && flags.projectName !== given)
    throw invalid(`Cannot show both ${given} and ${flags.projectName}: name one stack`);
  const name = given ?? (await import("../../project/names.ts")).stackOf(flags);
  if (flags.files === true) {
    const path =
      flags.revision === undefined ? "" : `/revisions/${encodeURIComponent(flags.revision)}`;
    const { Files } = await get<Pick<StackDetails, "Files">>(api, `${pathOf(name)}${path}`);
    process.stdout.write(Files.map(({ Text }) => Text).join("\n---\n"));
    return;
  }
  const stack = await get<StackDetails>(api, `${pathOf(name)}?alerts=1`);
  if (flags.json === true) printJson(stack);
  else print(renderStack(stack, Date.now()));
}

export async function removeStack(api: ApiClient, name: string): Promise<void> {
  await removeWithRoutes((path) => get(api, path), name, {
    remove: async () => {
      await api.request(pathOf(name), { method: "DELETE" });
      process.stdout.write(`Removed stack ${name}\n`);
    },
    warn: (text) => process.stderr.write(`${text}\n`),
  });
}

/**
 * Returns the images that a rollback may deploy, so that their registry credentials can be looked up.
 *
 * If `revision` is not given, the manager chooses the revision, and this client cannot predict which one. The manager
 * also compares image digests, which the revisions' specs do not show. This function therefore collects the images of
 * each revision, from the newest back to the first converged one whose specs differ from the newest.
 */
async function rollbackImages(api: ApiClient, name: string, revision?: string): Promise<string[]> {
  const entries: { Number: number | string; Outcome?: string }[] = revision
    ? [{ Number: revision }]
    : (await get<StackDetails>(api, pathOf(name))).Revisions.toReversed();
  const models: StackModel[] = [];
  for (const { Number: number, Outcome = "converged" } of entries) {
    const path = `${pathOf(name)}/revisions/${encodeURIComponent(number)}`;
    const { Model } = await get<{ Model: StackModel }>(api, path);
    models.push(Model);
    if (Outcome === "converged" && !Bun.deepEquals(Model, models[0])) break;
  }
  return models.flatMap(({ services }) =>
    services.map((spec) => spec.TaskTemplate.ContainerSpec.Image),
  );
}

export function renderStack(stack: StackDetails, nowMs: number): string {
  const services = stack.Services.map((service) => [
    service.Name,
    service.State,
    `${service.Running}/${service.Desired}${service.Completed > 0 ? ` (${service.Completed} completed)` : ""}`,
    service.Image.replace(/@sha256:.*/, ""),
    service.Reason ?? "",
  ]);
  const revisions = stack.Revisions.toReversed().map((revision, index) => [
    String(revision.Number),
    ago(revision.At, nowMs),
    String(revision.Services),
    versionText(revision.Source),
    // A rollback has the source of the revision that it restores.
    (revision.Repeats === undefined && revision.Source?.User) || "",
    [
      index === 0 ? "current" : "",
      revision.Repeats === undefined ? "" : `same as revision ${revision.Repeats}`,
      revision.RollbackOf === undefined ? "" : `rollback of revision ${revision.RollbackOf}`,
      revision.Failure ? `failed: ${revision.Failure.Message}` : revision.Outcome,
      revision.Failure?.RollbackError && `not rolled back: ${revision.Failure.RollbackError}`,
    ]
      .filter(Boolean)
      .join(", "),
  ]);
  const others = [
    ["networks", stack.Networks],
    ["secrets", stack.Secrets],
    ["configs", stack.Configs],
  ] as const;
  return [
    `${stack.Name}, revision ${stack.Revision}: ${stack.State}`,
    table(["SERVICE", "STATE", "TASKS", "IMAGE", "REASON"], services),
    ...others.flatMap(([kind, names]) =>
      names.length === 0 ? [] : [`${kind}: ${names.join(", ")}`],
    ),
    table(["REVISION", "CREATED", "SERVICES", "COMMIT", "USER", ""], revisions),
  ].join("\n\n");
}
