/** Finds the volumes of a project's paths that the nodes still have, whether or not a service mounts them. */
import { isBlank, isScrap, type Volume } from "../../../core/objects/volume.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { pathKey } from "./compose/names.ts";
import { displayPath } from "./compose/project-binds.ts";

/** Reports whether a task may have written to the copy. */
export function mayBeWritten(copy: Volume): boolean {
  if (copy.isAbsent || isBlank(copy) || isScrap(copy)) return false;
  return copy.users.length === 0 || copy.users.some(({ isReader }) => !isReader);
}

/**
 * Returns the paths of the stack's written volumes, by name. A record has no path below feature level 4, and a removed
 * stack no revisions, so a path that `known` also lacks is looked for among the parts of `near`.
 */
export function writtenPathsOf(
  view: ClusterView,
  stack: string,
  known: ReadonlyMap<string, string>,
  near: readonly string[],
): Map<string, string> {
  const copies = view.volumes().filter((it) => (it.stack ?? stack) === stack && mayBeWritten(it));
  const parts = new Map(
    near.flatMap(partsOf).map((it) => [`${stack}_${pathKey(it)}`, displayPath(it)]),
  );
  return new Map(
    copies.flatMap(({ name, projectPath }) => {
      const path =
        name.startsWith(`${stack}_`) && (known.get(name) ?? projectPath ?? parts.get(name));
      return path ? [[name, path] as const] : [];
    }),
  );
}

/** Returns the path's parent directories and its endings. */
function partsOf(path: string): string[] {
  const names = path.replace(/^\.\//, "").split("/");
  return [
    ".",
    ...names.flatMap((_, at) => [names.slice(0, at + 1).join("/"), names.slice(at).join("/")]),
  ];
}
