import type { StackModel } from "../../../core/objects/stack.ts";
import type { RollbackRequestBody } from "../../api/routes/stack-request.ts";
import type { PlanResponse, StackDetails, StackSummary } from "../../api/routes/stack-responses.ts";
import type { ApiClient } from "../api-client.ts";
import { print } from "./print.ts";
import { registryAuths } from "./registry-auth.ts";
import { ago, table } from "./table.ts";
import { type FileFlags, buildRequest } from "./stack-files.ts";
import { type WaitFlags, waitSecondsOf, waitForConvergence } from "./stack-wait.ts";
import { pathOf, get, send } from "./stack-api.ts";
import { renderPlan } from "./plan-text.ts";

export type RollbackFlags = { revision?: string; plan?: boolean; withRegistryAuth?: boolean };
/**
 * Prints the changes that deploying the stack would make.
 * @throws {ClusterError} if a file cannot be read or the agent rejects the request.
 */
export async function planDeployment(
  api: ApiClient,
  name: string,
  flags: FileFlags & { json?: boolean },
): Promise<void> {
  const plan = await send<PlanResponse>(api, `${pathOf(name)}/plan`, "POST", buildRequest(flags));
  if (flags.json === true) process.stdout.write(`${JSON.stringify(plan, null, 2)}\n`);
  else print(renderPlan(plan));
}

export async function deployStack(
  api: ApiClient,
  name: string,
  flags: FileFlags & WaitFlags & { token?: string },
): Promise<void> {
  waitSecondsOf(flags);
  const request = { ...buildRequest(flags), Token: flags.token ?? "" };
  const plan = await send<PlanResponse>(api, pathOf(name), "PUT", request);
  print(renderPlan(plan, true));
  await waitForConvergence(api, name, plan.Revision, flags);
}

export async function rollBackStack(
  api: ApiClient,
  name: string,
  flags: WaitFlags & RollbackFlags,
): Promise<void> {
  waitSecondsOf(flags);
  const query = new URLSearchParams({
    ...(flags.revision === undefined ? {} : { revision: flags.revision }),
    ...(flags.plan === true ? { plan: "1" } : {}),
  });
  const path = `${pathOf(name)}/rollback?${query.toString()}`;
  const body: RollbackRequestBody =
    flags.withRegistryAuth === true
      ? { RegistryAuth: registryAuths(await rollbackImages(api, name, flags.revision)) }
      : {};
  const plan = await send<PlanResponse>(api, path, "POST", body);
  print(renderPlan(plan, flags.plan !== true));
  if (flags.plan !== true) await waitForConvergence(api, name, plan.Revision, flags);
}

export async function listStacks(api: ApiClient): Promise<void> {
  const stacks = await get<StackSummary[]>(api, "/shoal/v1/stacks");
  const rows = stacks.map((stack) => [
    stack.Name,
    String(stack.Revision),
    `${stack.SettledCount}/${stack.ServiceCount}`,
    stack.State,
    ago(stack.UpdatedAt, Date.now()),
  ]);
  print(table(["NAME", "REVISION", "SERVICES", "STATE", "UPDATED"], rows));
}

export async function showStack(
  api: ApiClient,
  name: string,
  flags: { json?: boolean; files?: boolean; revision?: string },
): Promise<void> {
  if (flags.files === true) {
    const path =
      flags.revision === undefined ? "" : `/revisions/${encodeURIComponent(flags.revision)}`;
    const { Files } = await get<Pick<StackDetails, "Files">>(api, `${pathOf(name)}${path}`);
    process.stdout.write(Files.map(({ Text }) => Text).join("\n---\n"));
    return;
  }
  const stack = await get<StackDetails>(api, pathOf(name));
  if (flags.json === true) process.stdout.write(`${JSON.stringify(stack, null, 2)}\n`);
  else print(renderStack(stack, Date.now()));
}

export async function removeStack(api: ApiClient, name: string): Promise<void> {
  await api.request(pathOf(name), { method: "DELETE" });
  process.stdout.write(`Removed stack ${name}\n`);
}

/**
 * Returns the images that a rollback may deploy, so that their registry credentials can be looked up.
 *
 * If `revision` is not given, the manager chooses the revision, and this client cannot predict which one. The manager
 * also compares image digests, which the revisions' specs do not show. This function therefore collects the images of
 * each revision, from the newest back to the first one whose specs differ from the newest.
 */
async function rollbackImages(api: ApiClient, name: string, revision?: string): Promise<string[]> {
  const numbers = revision
    ? [revision]
    : (await get<StackDetails>(api, pathOf(name))).Revisions.map(
        (entry) => entry.Number,
      ).toReversed();
  const models: StackModel[] = [];
  for (const number of numbers) {
    const path = `${pathOf(name)}/revisions/${encodeURIComponent(number)}`;
    const { Model } = await get<{ Model: StackModel }>(api, path);
    models.push(Model);
    if (!Bun.deepEquals(Model, models[0])) break;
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
    [
      index === 0 ? "current" : "",
      revision.Repeats === undefined ? "" : `same as revision ${revision.Repeats}`,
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
    table(["REVISION", "CREATED", "SERVICES", ""], revisions),
  ].join("\n\n");
}
