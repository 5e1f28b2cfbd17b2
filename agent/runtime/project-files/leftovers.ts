/** Finds what a merge has left in a volume of another version of the project, so that the task can report it. */
import { ON_CONFLICT_LABEL } from "../../../core/objects/project-files.ts";
import { listText } from "../../../core/text.ts";
import { matching, type MergeRecord } from "./merge.ts";
import type { VolumeMount } from "./mounts.ts";
import type { Tree } from "./tree.ts";

const PATHS_SHOWN_MAX = 3;

async function existing(tree: Tree, paths: readonly string[]): Promise<string[]> {
  const found: string[] = [];
  for (const path of paths) {
    // A path below a file or a link has the type `other`.
    const { type = "other" } = (await tree.stat(path)) ?? {};
    if (type !== "other") found.push(path);
  }
  return found;
}

/** Reports whether a kept file has been corrected, or deleted, which asks for the project's version of it. */
export async function hasResolvedFile(
  tree: Tree,
  { kept = [], merged }: MergeRecord,
): Promise<boolean> {
  const own = Map.groupBy(kept.length > 0 ? merged : [], ({ path }) => path);
  for (const path of kept) {
    const present = await tree.stat(path);
    if (!present || (await matching(tree, path, present, own.get(path) ?? []))) return true;
  }
  return false;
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
