/** Finds what a merge has left in a volume of another version of the project, so that the task can report it. */
import { ON_CONFLICT_LABEL } from "../../../core/objects/project-files.ts";
import { listText } from "../../../core/text.ts";
import type { MergeRecord } from "./merge.ts";
import type { VolumeMount } from "./mounts.ts";
import type { Tree } from "./tree.ts";

const PATHS_SHOWN_MAX = 3;

async function existing(tree: Tree, paths: readonly string[]): Promise<string[]> {
  const found: string[] = [];
  for (const path of paths) if (await tree.stat(path)) found.push(path);
  return found;
}

/** Deleting a kept file asks for the project's version of it. */
export async function lacksKeptFile(tree: Tree, { kept = [] }: MergeRecord): Promise<boolean> {
  return (await existing(tree, kept)).length < kept.length;
}

export async function leftoversText(
  tree: Tree,
  { kept = [], left = [], merged }: MergeRecord,
  { label, onConflict, fileTarget }: VolumeMount,
): Promise<string | undefined> {
  if (onConflict === "keep") return undefined;
  const own = new Set(merged.map(({ path }) => path));
  const removed = left.filter(({ type, path }) => type !== "directory" && !own.has(path));
  const paths = await existing(tree, [...kept, ...removed.map(({ path }) => path)]);
  if (paths.length === 0) return undefined;
  const what = fileTarget === undefined ? `${listText(paths, PATHS_SHOWN_MAX)} in ${label}` : label;
  const remedy =
    fileTarget === undefined
      ? "Unless that is data, delete it in a task and restart the service"
      : "Unless that is data, correct it in a task";
  return `it still has ${what} from another version of the project, because a service has written there. ${remedy}. To accept it, set ${ON_CONFLICT_LABEL}=keep`;
}
