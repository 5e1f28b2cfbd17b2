/** The requests behind the stack editor: reading a revision, decoding uploads, and reviewing and deploying an edit. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { REPORT_TEXTS } from "../../../../core/frozen.ts";
import type { InputsResponse } from "../../../api/routes/deploy/stack-edit.ts";
import type { StackRequestBody } from "../../../api/routes/deploy/stack-request.ts";
import type { PlanResponse, StackDetails } from "../../../api/routes/deploy/stack-responses.ts";
import { decodeLoosely, decodeText, INVALID_ENCODING } from "../../../platform/host/text-file.ts";
import { parseEnvFile } from "../../../specs/stacks/compose/env-file.ts";
import { interpolateTree } from "../../../specs/stacks/compose/interpolate.ts";
import type { StackModel } from "../../../specs/stacks/compose/model.ts";
import { newReport } from "../../../specs/stacks/compose/report.ts";
import { type ClusterApi, messageOf, textOf } from "../../api-client.ts";
import type {
  EnvUpload,
  Problem,
  Review,
  StackEdit,
  StackSource,
  Upload,
} from "../messages/stacks.ts";
import { nameField } from "./area.ts";
import { diffEdit, planOf } from "./stack-diff.ts";
import { NO_SOURCE } from "../model/stack-source.ts";

export const uploadSchema = z.object({ name: nameField, base64: z.base64() });
export const editSchema = z.object({
  base: z.object({ id: nameField, revision: z.int().positive() }).optional(),
  files: z.array(z.object({ name: z.string().min(1), text: z.string() })).min(1),
  variables: z.record(z.string(), z.string()),
  unset: z.array(z.string()),
  contents: z.record(z.string(), z.base64()),
  rollsBack: z.boolean(),
  canaryTasks: z.int().positive().optional(),
});

export function stackPath(name: string): string {
  return `/shoal/v1/stacks/${encodeURIComponent(name)}`;
}

/** Returns undefined for a stack without revisions. @throws {ClusterError} if the request fails. */
export async function detailsOf(api: ClusterApi, name: string): Promise<StackDetails | undefined> {
  const response = await api.call(stackPath(name));
  const text = await textOf(response);
  if (response.status === 404) return undefined;
  if (!response.ok) throw new ClusterError("docker", messageOf(text));
  return JSON.parse(text) as StackDetails;
}

/** Reads a revision, by default the current one. @throws {ClusterError} if a request fails. */
export async function sourceOf(
  api: ClusterApi,
  name: string,
  wanted?: number,
): Promise<StackSource> {
  const details = await detailsOf(api, name);
  if (!details) return NO_SOURCE;
  const revision = wanted ?? details.Revision;
  // Older managers ignore the parameter.
  const { Files, Model, Inputs } = (await api.json(
    `${stackPath(name)}/revisions/${revision}?inputs=1`,
  )) as Pick<StackDetails, "Files"> & { Model: StackModel; Inputs?: InputsResponse };
  const { Variables = [], Files: references = [], Built = [], Project } = Inputs ?? {};
  return {
    base: { id: details.ID, revision },
    hasInputs: Inputs !== undefined,
    isProject: Model.keepsReplicas === true,
    files: Files.map(({ Name, Text }) => ({ name: Name, text: Text })),
    variables: Variables.map((one) => ({
      name: one.Name,
      value: one.Value,
      isSecret: one.IsSecret,
    })),
    references: references.map(({ Name, Kind, Text }) => ({ name: Name, kind: Kind, text: Text })),
    secrets: Model.secrets.map(({ Name }) => Name),
    built: Built,
    profiles: Project?.Profiles ?? [],
  };
}

/** Plans an edit. @throws {ClusterError} if the cluster cannot be reached. */
export async function review(api: ClusterApi, name: string, edit: StackEdit): Promise<Review> {
  const source = await sourceOf(api, name);
  if (!Bun.deepEquals(source.base, edit.base)) return { conflict: source };
  const body = requestOf(source, edit);
  const response = await api.call(`${stackPath(name)}/plan`, { method: "POST", body });
  const text = await textOf(response);
  if (!response.ok) {
    // An unset variable is only a warning, which an error omits although it may be the cause.
    const unset = unsetVariables(await interpolationWarnings(source, edit));
    return { problems: [...messageOf(text).split("\n").map(problemOf), ...unset] };
  }
  const plan = planOf(JSON.parse(text) as PlanResponse, diffEdit(source, edit));
  if (source.hasInputs) return { plan };
  // Without stored variables, an unset variable has most likely been forgotten.
  const problems = unsetVariables(plan.warnings);
  if (problems.length > 0) return { problems };
  if (source.base) {
    plan.warnings.unshift(
      `Revision ${source.base.revision} does not store its variables, so a variable that you have not entered gets its default: check every changed field`,
    );
  }
  return { plan };
}

/** @throws {ClusterError} if the stack has changed since the review that gave the token. */
export async function deployEdit(
  api: ClusterApi,
  name: string,
  edit: StackEdit,
  Token: string,
): Promise<void> {
  const source = await sourceOf(api, name);
  if (!Bun.deepEquals(source.base, edit.base)) {
    throw new ClusterError(
      "name-conflict",
      `Stack ${name} was deployed or removed since this review, so your edit was not deployed: cancel, and review it again`,
    );
  }
  await api.json(stackPath(name), { method: "PUT", body: { ...requestOf(source, edit), Token } });
}

/** Sets only the fields that differ from the defaults, because older managers reject the newer fields. */
function requestOf({ base, hasInputs, isProject }: StackSource, edit: StackEdit): StackRequestBody {
  if (isProject && !hasInputs) {
    throw new ClusterError(
      "failed-precondition",
      'This revision does not store the files of its project: deploy it with "shoal deploy"',
    );
  }
  return {
    Files: edit.files.map(({ name, text }) => ({ Name: name, Text: text })),
    Env: edit.variables,
    Contents: edit.contents,
    ResolveImage: "changed",
    ...(base && hasInputs && { Base: { Revision: base.revision, Unset: edit.unset } }),
    ...(edit.rollsBack && { OnFailure: "rollback" }),
    ...(edit.canaryTasks !== undefined && { Canary: edit.canaryTasks }),
  };
}

/** A regular expression that captures a variable's name. */
const NAME = "(\\w+)";

function unsetVariables(warnings: readonly string[]): Problem[] {
  return warnings.flatMap((warning) => {
    const missingVariable = warning.match(`^${REPORT_TEXTS.variableUnset(NAME)}`)?.[1];
    if (missingVariable === undefined) return [];
    const text = `The variable ${missingVariable} is not set: add it, with an empty value if it should be empty`;
    return { text, missingVariable };
  });
}

/** Interpolates the files with a dummy value for each variable that is set. */
async function interpolationWarnings(source: StackSource, edit: StackEdit): Promise<string[]> {
  // The included files of a project have their own variables.
  if (source.isProject) return [];
  const { parseFile } = await import("../../../specs/stacks/compose/parse.ts");
  const stored = new Set(source.variables.map(({ name }) => name)).difference(new Set(edit.unset));
  const env = (name: string) =>
    stored.has(name) || Object.hasOwn(edit.variables, name) ? "set" : undefined;
  const report = newReport(edit.files);
  for (const file of edit.files) {
    const parsed = parseFile(report, file);
    if (parsed) interpolateTree(report, env, parsed);
  }
  return [...report.warnings];
}

/** Reads a line of the converter's report (specs/stacks/compose/report.ts). */
function problemOf(line: string): Problem {
  const [, file, row, column, text = line] = /^(.+?):(\d+):(\d+): (.*)$/.exec(line) ?? [];
  const at = file === undefined ? {} : { at: { file, line: Number(row), column: Number(column) } };
  const [, subject, path] = text.match(`^(.* is "([^"\\\\]*)"): ${REPORT_TEXTS.fileMissing}`) ?? [];
  if (path !== undefined)
    return { ...at, text: `${subject}: the cluster does not have this file`, missingFile: path };
  const missingVariable =
    text.match(REPORT_TEXTS.variableRequired(NAME))?.[1] ??
    text.match(REPORT_TEXTS.variableNotStored(NAME))?.[1] ??
    text.match(`"${NAME}": ${REPORT_TEXTS.environmentUnset}`)?.[1];
  return { ...at, text, ...(missingVariable !== undefined && { missingVariable }) };
}

/** Decodes a text file as the CLI does. @throws {ClusterError} with code `invalid-argument` if it is not text. */
export function uploadedText({ name, base64 }: Upload, decode = decodeText): string {
  const text = decode(Uint8Array.fromBase64(base64));
  if (text !== undefined && !text.includes("\0")) return text;
  throw new ClusterError("invalid-argument", `Cannot read ${name}: ${INVALID_ENCODING}`);
}

/** Parses a `.env` file. The environment of the console's process is not used. @throws {ClusterError} if invalid. */
export function uploadedVariables(upload: Upload): EnvUpload {
  return parseEnvFile(uploadedText(upload, decodeLoosely), {
    path: upload.name,
    env: () => undefined,
  });
}
