/** Decides which test files a run includes, and describes the rest. */
import { areasOf, labAreaOf } from "./areas.ts";
import type { GateOptions } from "./options.ts";
import { STORY_FILES } from "./stories.ts";

export type Selection = {
  files: string[];
  isLongForm: boolean;
  hasStaticChecks: boolean;
  /** Whether jobs that have passed on this source are left out. Naming a path always runs it. */
  isResumable: boolean;
};

export const isLabFile = (file: string) => labAreaOf(file) !== undefined;

/** @throws {Error} when a path matches no file. */
export function select(
  all: readonly string[],
  { isFull, isQuick, areas, paths }: Pick<GateOptions, "isFull" | "isQuick" | "areas" | "paths">,
): Selection {
  const isInArea = (file: string) => {
    const own = areasOf(file);
    return own !== "shared" && own.some((area) => areas?.includes(area));
  };
  const isIncluded = (file: string) => {
    if (areas !== undefined) return isInArea(file);
    if (isFull || !isLabFile(file)) return true;
    return !isQuick && (paths.length > 0 || STORY_FILES.includes(file));
  };
  const isLongForm = isFull || areas !== undefined;
  return {
    files: selectFiles(all, paths).filter(isIncluded),
    isLongForm,
    hasStaticChecks: areas === undefined && paths.length === 0,
    isResumable: isLongForm && paths.length === 0,
  };
}

/**
 * Returns the files that are one of `paths` or lie under one, or all files when there are no paths.
 * @throws {Error} when a path matches no file.
 */
export function selectFiles(files: readonly string[], paths: readonly string[]): string[] {
  const isUnder = (file: string, path: string) => file === path || file.startsWith(`${path}/`);
  for (const path of paths) {
    if (!files.some((file) => isUnder(file, path)))
      throw new Error(`No test file matches "${path}"`);
  }
  return files.filter((file) => paths.length === 0 || paths.some((path) => isUnder(file, path)));
}

/** Returns one line for each area with lab tests among `files`, and one for the other files. */
export function describeFiles(files: readonly string[]): string[] {
  return [...Map.groupBy(files, labAreaOf)].map(([area, own]) => {
    if (area === undefined) return `test files outside the lab: ${own.length}`;
    const names = own.map((file) => file.slice(`test/lab/${area}/`.length, -".test.ts".length));
    return `lab tests of --area ${area}: ${names.join(", ")}`;
  });
}
