import { versionText } from "../../../../core/objects/stack.ts";
import { maskField } from "../../../specs/mask-credentials.ts";
import { MERGE_RECORD } from "../../../specs/images/bundle.ts";
import type { PlanResponse } from "../../../api/routes/deploy/stack-responses.ts";
import type { PathUse } from "../../../specs/stacks/compose/model.ts";

const SIGNS = { create: "+", update: "~", remove: "-", keep: "=" } as const;
/** When a plan is printed, values longer than this are shortened to the part where the old and new value differ. */
const VALUE_LENGTH_MAX = 80;
/**
 * When a long value is shortened for printing, this many characters are kept at its start. The same number of
 * characters is kept as context before the first difference between the old and the new value.
 */
const VALUE_HEAD_LENGTH = 20;
/** If a plan creates more configs and secrets for project files than this, it prints only their number. */
const FILES_LISTED_MAX = 10;

/** Plans end up in the logs of CI jobs, so values that look like credentials are masked by default. */
export type PlanStyle = { showValues?: boolean | undefined };

/** Renders the changes that a deployment would make or, if `isApplied` is true, the changes that it has made. */
export function renderPlan(
  plan: PlanResponse,
  isApplied = false,
  style: PlanStyle & { plan?: boolean } = {},
): string {
  const lines = renderChanges(plan, style);
  if (plan.Restores) {
    const commit = versionText(plan.Restores.Source);
    lines.push(`Rollback to revision ${plan.Restores.Number}${commit && `, commit ${commit}`}.`);
  }
  const revision = `revision ${plan.Revision}`;
  const [done, proposed] = plan.IsRepetition
    ? [`Applied ${revision} again.`, `This would apply ${revision} again.`]
    : [`Created ${revision}.`, `This would create ${revision}.`];
  if (!plan.IsChange) lines.push(`No changes: ${revision} is up to date.`);
  else if (isApplied) lines.push(done);
  // Only a rollback has --plan, and it takes no token.
  else if (style.plan) lines.push(proposed);
  else lines.push(`${proposed} To apply exactly this plan, deploy with --token ${plan.Token}`);
  return lines.join("\n");
}

/** Returns the lines of a plan's warnings and changes. */
export function renderChanges(plan: PlanResponse, { showValues }: PlanStyle): string[] {
  const lines = plan.Warnings.map((text) => `warning: ${text}`);
  const paths = plan.Paths ?? [];
  lines.push(...paths.map(renderPath));
  const projectFiles = new Set(paths.flatMap(({ Configs, Secrets }) => [...Configs, ...Secrets]));
  const newFiles = plan.Changes.filter(
    ({ Action, Name }) => Action === "create" && projectFiles.has(Name),
  );
  const summarized = new Set(newFiles.length > FILES_LISTED_MAX ? newFiles : []);
  if (summarized.size > 0) lines.push(`+ ${summarized.size} project files`);
  for (const change of plan.Changes) {
    if (change.Action === "keep" || summarized.has(change)) continue;
    const effect = change.Effect === undefined ? "" : `  (${change.Effect})`;
    lines.push(`${SIGNS[change.Action]} ${change.Kind} ${change.Name}${effect}`);
    const fields = (change.Fields ?? []).map(({ Path, From, To }) =>
      showValues
        ? { Path, From, To }
        : { Path, From: maskField(Path, From), To: maskField(Path, To) },
    );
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
  return lines;
}

function renderPath({ Path, Volume, Bundle, Configs, Secrets }: PathUse): string {
  const describe = (kind: string, names: string[]) =>
    names.length > 1 ? [`${names.length} ${kind}s`] : names.map((name) => `${kind} ${name}`);
  const files = [...describe("config", Configs), ...describe("secret", Secrets)].join(" and ");
  if (Bundle !== undefined) {
    const place =
      Volume === undefined
        ? "a read-only copy"
        : `volume ${Volume}, which gets the project's files and lists them in ${MERGE_RECORD}`;
    return `${Path} → ${place}${files && `, with ${files} read-only on top`}`;
  }
  if (Volume === undefined) return `${Path} → ${files || "an empty directory"}`;
  return `${Path} → volume ${Volume}${files && `, with ${files} read-only on top`}`;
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
