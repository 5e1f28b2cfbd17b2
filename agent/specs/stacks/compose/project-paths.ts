/** Makes the paths in a Compose file relative to the project directory, so that files from anywhere can be merged. */
import { posix } from "node:path";
import { type Mapping, type Node, textAt, updateAt } from "./node.ts";

/** The places of a file that hold the path of a local file or directory. */
const PATHS = [
  "services.*.env_file.*.path",
  "services.*.label_file.*",
  "secrets.*.file",
  "configs.*.file",
].map((path) => path.split("."));
const CONTEXTS = ["services.*.build.context", "services.*.build.additional_contexts.*"].map(
  (path) => path.split("."),
);
const WORKING_DIRECTORY = /^(?:\$PWD|\$\{PWD(?::?-\.)?\})(?=[/:]|$)/;

/** Reports whether a build context or an included file is a URL or an image instead of a local path. */
export function isRemote(path: string): boolean {
  return /^(?:[a-z][a-z-]*:\/\/|git@|github\.com\/|service:)/.test(path);
}

/** Resolves a path that was written in `directory`. A leading `~` is left for the client to expand. */
export function joinPath(directory: string, path: string): string {
  const joined = /^(?:\/|~(?:\/|$))/.test(path)
    ? posix.normalize(path)
    : posix.join(directory, path);
  return joined.replace(/(?<=.)\/$/, "");
}

/** Resolves the paths of a file in long syntax whose relative paths start at `directory`. */
export function resolvePaths(file: Mapping, directory: string): Mapping {
  const resolve = (node: Node): Node => {
    if (node.kind !== "scalar" || node.value === null) return node;
    const text = joinPath(directory, node.text);
    return { ...node, value: text, text };
  };
  const resolveContext = (node: Node) =>
    node.kind === "scalar" && isRemote(node.text) ? node : resolve(node);
  const resolveBind = (mount: Node) => {
    if (textAt(mount, "type") !== "bind" || /^(?:[/~]|$)/.test(textAt(mount, "source")))
      return mount;
    return updateAt(mount, ["source"], (source) => ({ ...resolve(source), isProjectPath: true }));
  };
  let resolved = updateAt(file, ["services", "*", "volumes", "*"], resolveBind);
  for (const path of PATHS) resolved = updateAt(resolved, path, resolve);
  for (const path of CONTEXTS) resolved = updateAt(resolved, path, resolveContext);
  return resolved;
}

/**
 * Rewrites bind mount sources that start with `${PWD}` as relative paths, before interpolation. They name files of the
 * project, and the client's absolute path means nothing on a node.
 */
export function withRelativeSources(file: Mapping, directory: string): Mapping {
  if (/^(?:[/~]|\.\.(?:\/|$))/.test(directory)) return file;
  const root = directory === "." ? "." : directory.replaceAll(/[^/]+/g, "..");
  const rewrite = (node: Node): Node => {
    if (node.kind !== "scalar") return updateAt(node, ["source"], rewrite);
    if (!WORKING_DIRECTORY.test(node.text)) return node;
    const text = node.text.replace(WORKING_DIRECTORY, root);
    return { ...node, value: text, text };
  };
  return updateAt(file, ["services", "*", "volumes", "*"], rewrite);
}
