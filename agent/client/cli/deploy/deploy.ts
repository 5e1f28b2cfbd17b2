/** Implements `shoal deploy`. See ../../DESIGN.md. */
import { ClusterError, hasReason, invalid } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import type { StackRequestBody } from "../../../api/routes/deploy/stack-request.ts";
import type { PlanResponse } from "../../../api/routes/deploy/stack-responses.ts";
import type { ApiClient } from "../../api-client.ts";
import { buildImages } from "../../build/build-images.ts";
import { findProject, type Project } from "../../project/load.ts";
import { sourceOf } from "../../project/source.ts";
import { pushImage } from "../../push/push-image.ts";
import { confirm, requireTerminal } from "../common/confirm.ts";
import { type ProjectFlags, projectOptionsOf } from "../../project/names.ts";
import { type PlanStyle, renderChanges, renderPlan } from "./plan-text.ts";
import { printError } from "../common/print.ts";
import type { Progress } from "../../progress.ts";
import { registryAuths } from "../../registry-auth.ts";
import { get, pathOf, rejectsField, send } from "./stack-api.ts";
import type { StackChange } from "./stack-change.ts";
import { rollbackSettings } from "./stack-submit.ts";
import {
  followDeployment,
  printWarnings,
  stableSecondsOf,
  type WaitFlags,
  waitSecondsOf,
} from "./stack-wait.ts";
import { reportRoutes } from "./deploy-routes.ts";

export type DeployFlags = WaitFlags &
  PlanStyle &
  ProjectFlags & {
    profile?: string[];
    yes?: boolean;
    dryRun?: boolean;
    canary?: string;
    prune: boolean;
    builder?: string;
    cache: boolean;
    withRegistryAuth?: boolean;
    json?: boolean;
  };

type Deployment = {
  api: ApiClient;
  name: string;
  request: StackRequestBody;
  progress: Progress;
} & PlanStyle;

export async function deployProject(
  { api, progress, result }: StackChange,
  flags: DeployFlags,
): Promise<void> {
  const settings = { ...rollbackSettings(flags), ...canaryOf(flags), Prune: flags.prune };
  const project = await readProject(api, flags);
  const { name, builds, unselectedBuilds } = project;
  result["Name"] = name;
  const auth = flags.withRegistryAuth === true && { RegistryAuth: registryAuths(project.images) };
  const deployment: Deployment = {
    api,
    name,
    progress,
    request: {
      ...project.request,
      ...settings,
      ...auth,
      Source: sourceOf(project.directory, (text) => printError(`warning: ${text}`)),
    },
    showValues: flags.showValues,
  };
  if (flags.dryRun === true) {
    const plan = await submit(deployment, "plan");
    result["Plan"] = plan;
    progress.log(renderDryRun(plan, project, flags));
    return;
  }
  // Both checks come before the build, which can take minutes.
  if (flags.yes !== true) requireTerminal();
  if (builds.length + project.bundles.length > 0) await submit(deployment, "plan");
  for (const { name: image, path, archive } of project.bundles)
    await pushImage(api, {
      name: image,
      title: path,
      stack: name,
      progress,
      archive: () => archive,
    });
  if (project.bundles.length > 0) progress.end();
  if (builds.length > 0) {
    const options = { builder: flags.builder, noCache: !flags.cache, progress };
    const BuiltImages = await buildImages(api, {
      stack: name,
      builds,
      unselectedBuilds,
      ...options,
    });
    deployment.request = { ...deployment.request, BuiltImages };
    result["Images"] = BuiltImages;
    progress.end();
  }
  const plan = flags.yes === true ? await apply(deployment) : await confirmAndApply(deployment);
  result["Plan"] = plan;
  if (flags.detach === true) {
    progress.log(
      `The deployment continues in the cluster. Run "shoal stack show ${name}" for its outcome.`,
    );
    return;
  }
  const revision = plan.Revision;
  const stack = await followDeployment(api, name, {
    revision,
    isUnchanged: !plan.IsChange,
    changes: plan.Changes,
    timeoutSeconds: waitSecondsOf(flags),
    stableSeconds: stableSecondsOf(flags),
    progress,
  });
  result["Stack"] = stack;
  printWarnings(stack);
  const changed = plan.Changes.filter((it) => it.Kind === "service" && it.Action !== "keep");
  const unproven = stack.Services.filter(
    ({ Name, IsUnproven }) => IsUnproven && changed.some((it) => it.Name === Name),
  );
  if (unproven.length > 0)
    progress.log(
      `Not verified: ${unproven.map(({ Name }) => Name).join(", ")} kept running so far, but no healthcheck or open port shows more. A later crash loop raises an alert, and is not rolled back. To watch for longer, set deploy.update_config.monitor.`,
    );
  progress.log(
    stack.State === "canary"
      ? `The canary of revision ${revision} is healthy. Finish with "shoal stack promote ${name}" or "shoal stack rollback ${name}".`
      : `Deployed ${name}: revision ${revision} is healthy.`,
  );
  const routes = await reportRoutes(api, name, progress);
  if (routes.length > 0) result["Routes"] = routes;
}

async function readProject(api: ApiClient, flags: DeployFlags): Promise<Project> {
  const { name, load } = findProject(projectOptionsOf(flags));
  let project = load(true);
  const paths = Object.values(project.request.Project?.Paths ?? {});
  if (
    paths.some((it) => it.Bundle ?? it.Files[0] ?? it.Access) &&
    !(await featuresOf(api, name)).Bundles
  ) {
    printError(
      "warning: the cluster is not fully upgraded, so mounted files are sent one by one: they are read-only, and lack their owners, links and empty directories",
    );
    project = load(false);
  }
  // An older manager would pass the template itself to the application.
  if (project.hasSecretVariables && !(await featuresOf(api, name)).SecretVariables)
    throw new ClusterError(
      "failed-precondition",
      "Cannot use a variable that comes from a secret: upgrade all managers first (shoal help upgrade)",
    );
  for (const warning of project.warnings) printError(`warning: ${warning}`);
  return project;
}

type Features = { Bundles?: boolean; SecretVariables?: boolean };

async function featuresOf(api: ApiClient, name: string): Promise<Features> {
  try {
    return await get<Features>(api, `${pathOf(name)}/features`);
  } catch (error) {
    // An older agent has no such route, and refuses it to a user who is limited to some stacks.
    if (error instanceof ClusterError && [403, 404].includes(Number(error.details["status"])))
      return {};
    throw error;
  }
}

function canaryOf({ canary }: DeployFlags): { Canary?: number } {
  if (canary === undefined) return {};
  if (/^[1-9]\d{0,8}$/.test(canary)) return { Canary: Number(canary) };
  throw invalid(`Invalid --canary ${JSON.stringify(canary)}: expected a positive number of tasks`);
}

const notesOf = ({ Revision, IsChange, Unchecked }: PlanResponse) => [
  ...(Revision === 1 && IsChange
    ? ["Unlike with Compose, every restart makes a new container: files outside volumes are lost."]
    : []),
  ...(Unchecked && IsChange
    ? [
        `No healthcheck or route tests ${Unchecked.join(", ")}: shoal sees exits and closed ports, but not failing requests, or clients that call another port.`,
      ]
    : []),
];

function renderDryRun(plan: PlanResponse, { builds }: Project, style: PlanStyle): string {
  const built = builds.map(({ service }) => service).join(", ");
  return [
    ...notesOf(plan),
    ...renderChanges(plan, style),
    ...(built === ""
      ? []
      : [`Not built in a dry run: ${built}. A changed image also replaces its service's tasks.`]),
    "Dry run: nothing was changed.",
  ].join("\n");
}

async function apply(deployment: Deployment): Promise<PlanResponse> {
  const plan = await submit(deployment, "apply");
  deployment.progress.log([...notesOf(plan), renderPlan(plan, true, deployment)].join("\n"));
  return plan;
}

async function confirmAndApply(deployment: Deployment): Promise<PlanResponse> {
  const { api, name, request, progress } = deployment;
  const shown = await submit(deployment, "plan");
  progress.log(
    shown.IsChange
      ? [...notesOf(shown), ...renderChanges(shown, deployment)].join("\n")
      : renderPlan(shown),
  );
  if (!shown.IsChange) return shown;
  await confirm(`Deploy revision ${shown.Revision} of ${name} to ${api.name}?`);
  try {
    return await submit({ ...deployment, request: { ...request, Token: shown.Token } }, "apply");
  } catch (error) {
    // The manager's message refers to "shoal stack plan".
    const isOutdated =
      error instanceof ClusterError &&
      (hasReason(error, "plan-outdated") ||
        error.message.includes(PEER_ERROR_TEXTS.planOutdated(shown.Token)));
    if (!isOutdated) throw error;
    throw new ClusterError(
      "failed-precondition",
      `Nothing was changed, because stack ${name} or one of its images changed after the plan was shown. Run "shoal deploy" again for a new plan`,
      { cause: error },
    );
  }
}

async function submit(deployment: Deployment, step: "plan" | "apply"): Promise<PlanResponse> {
  const { api, name, request } = deployment;
  try {
    return await (step === "plan"
      ? send<PlanResponse>(api, `${pathOf(name)}/plan`, "POST", request)
      : send<PlanResponse>(api, pathOf(name), "PUT", request));
  } catch (error) {
    // An older agent records no version.
    if (request.Source && rejectsField(error, ["Source"]))
      return submit({ ...deployment, request: { ...request, Source: undefined } }, step);
    if (!rejectsField(error, ["OnFailure"])) throw error;
    throw new ClusterError(
      "failed-precondition",
      `Cannot deploy: the agent at ${api.name} is too old for "shoal deploy". Upgrade the cluster (shoal help upgrade), or use "shoal stack deploy"`,
      { cause: error },
    );
  }
}
