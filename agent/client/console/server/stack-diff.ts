/** Compares the sources of stacks, and converts plans for display. No I/O. */
import { structuredPatch } from "diff";
import type { PlanResponse } from "../../../api/routes/deploy/stack-responses.ts";
import { decodeText } from "../../../platform/host/text-file.ts";
import type {
  DiffLine,
  FieldDiff,
  FileDiff,
  SourceDiff,
  StackEdit,
  StackPlan,
  StackSource,
} from "../messages/stacks.ts";

/** The limits of one comparison: its lines in all files, and the length of each line or value. */
const LINES_MAX = 2_000;
const LENGTH_MAX = 1_000;
const TIMEOUT_MS = 2_000;

type Texts = Map<string, string | undefined>;

/** Compares two revisions. The data of secrets is compared by the secrets' names. */
export function diffSources(before: StackSource, after: StackSource): SourceDiff {
  const isComparable = before.hasInputs && after.hasInputs;
  const secrets = after.secrets
    .filter((name) => !before.secrets.includes(name))
    .map((name) => ({ name: `Secret ${name}`, note: "Different data, not shown", lines: [] }));
  const texts = (source: StackSource) =>
    textsOf(isComparable ? source : { ...source, references: [] });
  return {
    files: [...diffFiles(texts(before), texts(after)), ...secrets],
    variables: isComparable ? diffValues(valuesOf(before), valuesOf(after)) : [],
  };
}

/** Compares a revision with an edit of it. A new file may be a secret, so only known text files are shown. */
export function diffEdit(source: StackSource, edit: StackEdit): SourceDiff {
  const after = textsOf({ ...source, files: edit.files });
  const replaced: FileDiff[] = [];
  for (const [name, base64] of Object.entries(edit.contents)) {
    const bytes = Uint8Array.fromBase64(base64);
    const text = after.get(name) === undefined ? undefined : decodeText(bytes);
    if (text !== undefined) after.set(name, text);
    else {
      const note = `${after.has(name) ? "Replaced" : "Added"}: ${bytes.length} bytes, not shown`;
      replaced.push({ name, note, lines: [] });
    }
  }
  const values = valuesOf(source);
  const secrets = new Set(source.variables.flatMap(({ name, isSecret }) => (isSecret ? name : [])));
  for (const name of edit.unset) values.delete(name);
  for (const [name, value] of Object.entries(edit.variables))
    values.set(name, secrets.has(name) ? "(new secret)" : quoted(value));
  return {
    files: [...diffFiles(textsOf(source), after), ...replaced],
    variables: diffValues(valuesOf(source), values),
  };
}

export function planOf(response: PlanResponse, source: SourceDiff): StackPlan {
  const changes = response.Changes.flatMap(({ Kind, Name, Action, Effect = "", Fields = [] }) =>
    Action === "keep"
      ? []
      : { kind: Kind, name: Name, action: Action, effect: Effect, fields: fieldsOf(Fields) },
  );
  return {
    token: response.IsChange ? response.Token : undefined,
    revision: response.Revision,
    warnings: response.Warnings,
    changes,
    unchangedCount: response.Changes.length - changes.length,
    source,
  };
}

/** Joins the removal and the addition of the same environment variable, secret or config into one row. */
function fieldsOf(fields: NonNullable<PlanResponse["Changes"][number]["Fields"]>): FieldDiff[] {
  const rows: FieldDiff[] = [];
  for (const { Path, From, To } of fields) {
    const path = Path.replace(/^TaskTemplate\.(?:ContainerSpec\.)?/, "");
    const [from, to] = [From, To].map((value) => value === undefined || itemOf(path, value));
    const [before, after] = [from, to].map((item) => (typeof item === "object" ? item : undefined));
    const name = before?.name ?? after?.name ?? path;
    const removal = before ? undefined : rows.find((row) => row.name === name && !row.after);
    if (removal && name !== path) removal.after = after?.text;
    else rows.push({ name, before: before?.text, after: after?.text });
  }
  return rows;
}

function itemOf(path: string, value: unknown): { name: string; text: string } {
  if (path === "Env" && typeof value === "string") {
    const [name = "", ...rest] = value.split("=");
    return { name: `Env ${name}`, text: rest.length === 0 ? "(no value)" : quoted(rest.join("=")) };
  }
  // The cast only selects the fields of a secret's or config's reference, which other values lack.
  const { File, SecretName, ConfigName } = Object(value) as {
    File?: { Name: string; UID: string; GID: string; Mode: number };
    SecretName?: string;
    ConfigName?: string;
  };
  if (!File) return { name: path, text: quoted(value) };
  const access = `${File.UID}:${File.GID}, mode ${File.Mode.toString(8)}`;
  return { name: `${path} ${File.Name}`, text: `${SecretName ?? ConfigName} (${access})` };
}

function shortened(text: string): string {
  return text.length > LENGTH_MAX ? `${text.slice(0, LENGTH_MAX)}…` : text;
}

function quoted(value: unknown): string {
  return shortened(JSON.stringify(value));
}

function textsOf({ files, references }: StackSource): Texts {
  const texts: Texts = new Map();
  // `shoal stack deploy` names files without their directories, so names can repeat.
  for (const [index, { name, text }] of files.entries())
    texts.set(texts.has(name) ? `${name} (file ${index + 1})` : name, text);
  for (const { name, text } of references) texts.getOrInsert(name, text);
  return texts;
}

function valuesOf({ variables }: StackSource): Map<string, string> {
  return new Map(
    variables.map(({ name, value, isSecret }) => [
      name,
      value === undefined ? (isSecret ? "(secret)" : "(not stored)") : quoted(value),
    ]),
  );
}

function diffValues(before: Map<string, string>, after: Map<string, string>): FieldDiff[] {
  return [...new Set([...before.keys(), ...after.keys()])]
    .map((name) => ({ name, before: before.get(name), after: after.get(name) }))
    .filter((row) => row.before !== row.after);
}

function diffFiles(before: Texts, after: Texts): FileDiff[] {
  const deadlineMs = Date.now() + TIMEOUT_MS;
  let linesLeft = LINES_MAX;
  return [...new Set([...before.keys(), ...after.keys()])].flatMap((name) => {
    const [from, to] = [before.get(name), after.get(name)];
    const note = !before.has(name) ? "Added" : after.has(name) ? "" : "Removed";
    if (from === to) return note === "" ? [] : { name, note, lines: [] };
    if (note === "" && (from === undefined || to === undefined)) return [];
    const lines = diffLines(from ?? "", to ?? "", linesLeft, deadlineMs - Date.now());
    if (!lines) return { name, note: `${note || "Changed"}: too many lines to show`, lines: [] };
    const shown = lines.slice(0, linesLeft);
    linesLeft -= shown.length;
    if (lines.length === 0) return { name, note: note || "Only line endings differ", lines };
    const more = lines.length - shown.length;
    return { name, note: more > 0 ? `${more} more lines are not shown` : note, lines: shown };
  });
}

/** Returns undefined if the texts differ in more than `maxEditLength` lines, or the comparison times out. */
function diffLines(
  from: string,
  to: string,
  maxEditLength: number,
  timeout: number,
): DiffLine[] | undefined {
  if (maxEditLength <= 0 || timeout <= 0) return undefined;
  const unix = (text: string) => text.replaceAll("\r\n", "\n").replace(/(?<=[^\n])$/, "\n");
  const options = { context: 3, maxEditLength, timeout };
  const patch = structuredPatch("", "", unix(from), unix(to), "", "", options);
  return patch?.hunks.flatMap(({ oldStart, newStart, lines }, index) => {
    let [before, after] = [oldStart, newStart];
    const gap: DiffLine[] = index === 0 ? [] : [{ type: "gap", text: "" }];
    const rows = lines.map((line): DiffLine => {
      const text = shortened(line.slice(1));
      if (line.startsWith("+")) return { type: "added", text, after: after++ };
      if (line.startsWith("-")) return { type: "removed", text, before: before++ };
      return { type: "same", text, before: before++, after: after++ };
    });
    return [...gap, ...rows];
  });
}
