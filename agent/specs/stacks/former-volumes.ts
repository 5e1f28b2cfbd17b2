/** Finds the volumes of a project's paths that the nodes still have, whether or not a service mounts them. */
import { isBlank, isScrap, type Volume } from "../../../core/objects/volume.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { pathKey } from "./compose/names.ts";
import { displayPath } from "./compose/project-binds.ts";

const PATH_KEY = /^([a-zA-Z0-9-]+)-[\da-f]{6}$/;
const PREFIXES = ["", ".", "../", "../../"];
const SEPARATORS = ["/", "-", "_", ".", "/."];
/** These bound the number of digests that a plan computes. Further words of a name are tried only as directories. */
const VARIED_WORDS_MAX = 4;
const GUESSED_VOLUMES_MAX = 64;

/** Reports whether a task may have written to the copy. */
export function mayBeWritten(copy: Volume): boolean {
  if (copy.isAbsent || isBlank(copy) || isScrap(copy)) return false;
  return copy.users.length === 0 || copy.users.some(({ isReader }) => !isReader);
}

/**
 * Returns the paths of the stack's written volumes, by name. A record has no path, and a removed stack no revisions, so
 * a path that `known` lacks is found by the digest in the name: among the parts of `near`, or the name's spellings.
 */
export function writtenPathsOf(
  view: ClusterView,
  stack: string,
  known: ReadonlyMap<string, string>,
  near: readonly string[],
): Map<string, string> {
  const copies = view.volumes().filter((it) => (it.stack ?? stack) === stack && mayBeWritten(it));
  const found = new Map<string, string>();
  let parts: Map<string, string> | undefined;
  let guessCount = 0;
  for (const name of new Set(copies.map((it) => it.name))) {
    const key = name.startsWith(`${stack}_`) ? name.slice(stack.length + 1) : "";
    const words = PATH_KEY.exec(key)?.[1];
    if (words === undefined) continue;
    let path = known.get(name);
    if (path === undefined) {
      parts ??= new Map(near.flatMap(partsOf).map((it) => [pathKey(it), it]));
      path = parts.get(key);
    }
    if (path === undefined && (guessCount += 1) <= GUESSED_VOLUMES_MAX)
      path = spellingsOf(words).find((it) => pathKey(it) === key);
    if (path !== undefined) found.set(name, displayPath(path));
  }
  return found;
}

/** Returns the path's parent directories and its endings. A name has only the last words of a long path. */
function partsOf(path: string): string[] {
  const names = path.replace(/^\.\//, "").split("/");
  return [
    ".",
    ...names.flatMap((_, at) => [names.slice(0, at + 1).join("/"), names.slice(at).join("/")]),
  ];
}

function spellingsOf(words: string): string[] {
  const [first = "", ...rest] = words.split("-");
  return rest.reduce(
    (paths, word, at) => {
      const separators = at + 1 < VARIED_WORDS_MAX ? SEPARATORS : ["/"];
      return paths.flatMap((path) => separators.map((it) => path + it + word));
    },
    PREFIXES.map((prefix) => prefix + first),
  );
}
