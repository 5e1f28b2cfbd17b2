/** `shoal stack`: deploys and manages stacks through the agent's /shoal/v1/stacks routes. */
import { existsSync, readFileSync } from "node:fs";
import { homedir } from "node:os";
import { basename, dirname, join, resolve } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import type { StackModel } from "../../../core/objects/stack.ts";
import type {
  PlanResponse,
  RollbackRequestBody,
  StackDetails,
  StackRequestBody,
  StackSummary,
} from "../../api/routes/stacks.ts";
import { plainText } from "../../host/plain-text.ts";
import { neededContents, neededImages } from "../../stacks/compose/compose.ts";
import { decodeText, INVALID_ENCODING } from "../../stacks/text-file.ts";
import type { ApiClient } from "../api-client.ts";
import { parseEnvFile } from "./env-file.ts";
import { print } from "./print.ts";
import { registryAuths } from "./registry-auth.ts";
import { ago, table } from "./table.ts";

const POLL_MS = 500;
const WAIT_S_DEFAULT = 600;

export type FileFlags = {
  composeFile: string[];
  envFile?: string;
  prune: boolean;
  resolveImage: "always" | "changed" | "never";
  withRegistryAuth?: boolean;
};
export type RollbackFlags = { revision?: string; plan?: boolean; withRegistryAuth?: boolean };
export type WaitFlags = { detach?: boolean; timeout?: string };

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
  await waitForConvergence(api, name, flags);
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
  if (flags.plan !== true) await waitForConvergence(api, name, flags);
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

// ---- API requests ----

function pathOf(name: string): string {
  return `/shoal/v1/stacks/${encodeURIComponent(name)}`;
}

async function get<T>(api: ApiClient, path: string): Promise<T> {
  const response = await api.request(path);
  return (await response.json()) as T;
}

async function send<T>(
  api: ApiClient,
  path: string,
  method: "POST" | "PUT",
  body: unknown,
): Promise<T> {
  const response = await api.request(path, { method, body });
  return (await response.json()) as T;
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

/**
 * Builds the request: the Compose files, the variables (from the environment and from `.env` or --env-file), and the
 * files that they reference. Relative paths are resolved against the first Compose file's directory.
 */
function buildRequest(flags: FileFlags): StackRequestBody {
  const [first = ""] = flags.composeFile;
  const dir = first === "-" ? process.cwd() : dirname(resolve(first));
  const files = flags.composeFile.map((path) => ({
    name: path === "-" ? "standard input" : basename(path),
    text: readText(path === "-" ? "/dev/stdin" : path),
  }));
  const envFile = flags.envFile ?? join(dir, ".env");
  const isEnvFile = flags.envFile !== undefined || existsSync(envFile);
  const parsedEnv = isEnvFile
    ? parseEnvFile(readText(envFile), { path: envFile, env: process.env })
    : { variables: {}, warnings: [] };
  for (const warning of parsedEnv.warnings) process.stderr.write(`${plainText(warning)}\n`);
  const env: Record<string, string> = {};
  // Override PWD, so that relative bind mount sources are resolved against the first Compose file's directory.
  for (const [key, value] of Object.entries({ ...parsedEnv.variables, ...process.env, PWD: dir })) {
    if (value !== undefined) env[key] = value;
  }
  const Contents: Record<string, string> = {};
  for (const path of neededContents({ files, env })) {
    const found = resolve(dir, path.replace(/^~(?=\/)/, homedir()));
    // Skip a missing file, which may be optional. If it is required, the manager reports the Compose file line that
    // names it.
    if (existsSync(found)) Contents[path] = readBytes(found).toString("base64");
  }
  return {
    Files: files.map(({ name: Name, text: Text }) => ({ Name, Text })),
    Env: env,
    Contents,
    Prune: flags.prune,
    ResolveImage: flags.resolveImage,
    ...(flags.withRegistryAuth === true
      ? { RegistryAuth: registryAuths(neededImages({ files, env })) }
      : {}),
  };
}

function readBytes(path: string): Buffer {
  try {
    return readFileSync(path);
  } catch (error) {
    throw new ClusterError("invalid-argument", `Cannot read ${path}: ${String(error)}`);
  }
}

function readText(path: string): string {
  const text = decodeText(readBytes(path));
  if (text !== undefined) return text;
  throw new ClusterError("invalid-argument", `Cannot read ${path}: ${INVALID_ENCODING}`);
}

/**
 * Returns --timeout in seconds.
 * @throws {ClusterError} with code `invalid-argument` if the value is not a positive number.
 */
function waitSecondsOf({ timeout }: WaitFlags): number {
  const seconds = Number(timeout ?? WAIT_S_DEFAULT);
  if (seconds > 0) return seconds;
  throw new ClusterError(
    "invalid-argument",
    `Invalid --timeout ${JSON.stringify(timeout)}: expected a positive number of seconds`,
  );
}

const SETTLED = ["scheduled", "completed", "running"];

/**
 * Waits for the stack's services to converge.
 * @throws {ClusterError} with code `failed-precondition` if an update failed, or `deadline` if --timeout expires.
 */
async function waitForConvergence(api: ApiClient, name: string, flags: WaitFlags): Promise<void> {
  if (flags.detach === true) return;
  const waitS = waitSecondsOf(flags);
  const deadlineMs = performance.now() + waitS * 1_000;
  const printedLines = new Map<string, string>();
  for (;;) {
    const stack = await get<StackDetails>(api, pathOf(name));
    for (const service of stack.Services) {
      const line = progressLine(service);
      if (printedLines.get(service.Name) !== line) print(line);
      printedLines.set(service.Name, line);
    }
    const { State: state } = stack;
    if (SETTLED.includes(state)) return;
    const unsettled = stack.Services.filter((service) => !SETTLED.includes(service.State));
    const progress = unsettled.map((service) => `  ${progressLine(service)}`).join("\n");
    if (["failed", "paused", "rolled-back", "missing"].includes(state)) {
      throw new ClusterError(
        "failed-precondition",
        `Stack ${name} did not converge:\n${progress}\nRun "shoal why <service>" for details, or "shoal stack rollback ${name}" to roll back`,
      );
    }
    if (performance.now() > deadlineMs) {
      throw new ClusterError(
        "deadline",
        `Timed out after ${waitS} s; the deployment of stack ${name} continues:\n${progress}\nRun "shoal why <service>" for details`,
      );
    }
    await Bun.sleep(POLL_MS);
  }
}

// ---- output formatting ----

function progressLine(service: StackDetails["Services"][number]): string {
  const done = service.Completed > 0 ? `, ${service.Completed} completed` : "";
  const reason = service.Reason === undefined ? "" : `: ${service.Reason}`;
  return `${service.Name}  ${service.State}  ${service.Running}/${service.Desired}${done}${reason}`;
}

const SIGNS = { create: "+", update: "~", remove: "-", keep: "=" } as const;
/** When a plan is printed, values longer than this are shortened to the part where the old and new value differ. */
const VALUE_LENGTH_MAX = 80;
/**
 * When a long value is shortened for printing, this many characters are kept at its start. The same number of
 * characters is kept as context before the first difference between the old and the new value.
 */
const VALUE_HEAD_LENGTH = 20;

/** Renders the changes that a deployment would make or, if `isApplied` is true, the changes that it has made. */
export function renderPlan(plan: PlanResponse, isApplied = false): string {
  const lines = plan.Warnings.map((text) => `warning: ${text}`);
  for (const change of plan.Changes) {
    if (change.Action === "keep") continue;
    const effect = change.Effect === undefined ? "" : `  (${change.Effect})`;
    lines.push(`${SIGNS[change.Action]} ${change.Kind} ${change.Name}${effect}`);
    const fields = change.Fields ?? [];
    for (const { Path, From, To } of fields) {
      // If a list item has changed, the plan has two entries with the same path: one removes the old item and one adds
      // the new item. Collect the values of both, so that a long value is shortened to the part where they differ.
      const samePath = fields.filter((other) => other.Path === Path);
      const texts = samePath.flatMap((other) => [other.From, other.To]).map(textOf);
      const shown = arrow(shortened(textOf(From), texts), shortened(textOf(To), texts));
      lines.push(`    ${Path}${shown === undefined ? "" : `: ${shown}`}`);
    }
  }
  const unchangedCount = plan.Changes.filter(({ Action }) => Action === "keep").length;
  if (unchangedCount > 0) lines.push(`= ${unchangedCount} unchanged`);
  if (!plan.IsChange) lines.push(`No changes: revision ${plan.Revision} is up to date.`);
  else if (isApplied) lines.push(`Created revision ${plan.Revision}.`);
  else
    lines.push(
      `This would create revision ${plan.Revision}. To apply exactly this plan, deploy with --token ${plan.Token}`,
    );
  return lines.join("\n");
}

function arrow(from: string | undefined, to: string | undefined): string | undefined {
  if (from === undefined) return to === undefined ? undefined : `+ ${to}`;
  return to === undefined ? `- ${from}` : `${from} → ${to}`;
}

function textOf(value: unknown): string | undefined {
  return value === undefined ? undefined : JSON.stringify(value);
}

function shortened(
  text: string | undefined,
  others: readonly (string | undefined)[],
): string | undefined {
  if (text === undefined || text.length <= VALUE_LENGTH_MAX) return text;
  const shared = Math.max(
    0,
    ...others.map((other) =>
      other === undefined || other === text ? 0 : sharedLength(text, other),
    ),
  );
  if (shared <= VALUE_LENGTH_MAX - VALUE_HEAD_LENGTH) return `${text.slice(0, VALUE_LENGTH_MAX)}…`;
  const from = Math.min(shared - VALUE_HEAD_LENGTH, text.length - VALUE_LENGTH_MAX);
  const part = text.slice(from, from + VALUE_LENGTH_MAX);
  const end = from + VALUE_LENGTH_MAX < text.length ? "…" : "";
  return `${text.slice(0, VALUE_HEAD_LENGTH)}…${part}${end}`;
}

function sharedLength(a: string, b: string): number {
  let length = 0;
  while (length < a.length && a[length] === b[length]) length += 1;
  return length;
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
