/** Warns about the paths of a project that mean something else to `docker compose up`. */
import { existsSync, realpathSync } from "node:fs";
import { dirname, relative } from "node:path";
import {
  entriesOf,
  itemsOf,
  type Mapping,
  type Node,
  textAt,
} from "../../specs/stacks/compose/node.ts";
import { parseFile } from "../../specs/stacks/compose/parse.ts";
import { displayPath } from "../../specs/stacks/compose/project-binds.ts";
import { child } from "../../specs/stacks/compose/read.ts";
import { newReport } from "../../specs/stacks/compose/report.ts";
import { withSlashes } from "../client-os.ts";
import type { Discovered } from "./discover.ts";
import { isInside } from "./walk-directory.ts";

const PWD = /(?<!\$)\$\{?PWD\b/;
/** The places of a file at or below which a local path can be, in the short or the long syntax. */
const PATHS = [
  "include",
  "services.*.build",
  "services.*.env_file",
  "services.*.extends.file",
  "services.*.label_file",
  "services.*.volumes",
  "volumes.*.driver_opts.device",
  "secrets.*.file",
  "configs.*.file",
].map((path) => path.split("."));

function usesPwd(node: Node, [key = "*", ...rest]: string[]): boolean {
  if (node.kind === "scalar") return key === "*" && rest.length === 0 && PWD.test(node.text);
  if (node.kind === "list") return key === "*" && node.items.some((it) => usesPwd(it, rest));
  return entriesOf(node).some(([name, it]) => (key === "*" || key === name) && usesPwd(it, rest));
}

const realPathOf = (path: string) => (existsSync(path) ? realpathSync(path) : path);

/** `texts` are the Compose files by name. */
export function pwdWarnings({ cwd, directory }: Discovered, texts: Map<string, string>): string[] {
  if (realPathOf(cwd) === realPathOf(directory)) return [];
  return [...texts].flatMap(([name, text]) => {
    const file = PWD.test(text) ? parseFile(newReport([{ name }]), { name, text }) : undefined;
    return file && PATHS.some((path) => usesPwd(file, path))
      ? `${name} uses PWD in a path, which is the project directory ${directory} here, but ${cwd} for Docker Compose: write the path relative to the project directory`
      : [];
  });
}

/** Finds the absolute mount sources that lie in the project, as an indirect `${PWD}` makes them. */
export function hostPathWarnings(
  { directory, expandedPwd = directory }: Discovered,
  merged: Mapping,
): string[] {
  const binds = entriesOf(child(merged, "services"))
    .flatMap(([, service]) => itemsOf(child(service, "volumes")))
    .flatMap((mount) => (textAt(mount, "type") === "bind" ? textAt(mount, "source") : []));
  const devices = entriesOf(child(merged, "volumes")).map(([, volume]) =>
    textAt(child(volume, "driver_opts"), "device"),
  );
  // Every path lies in the root directory.
  const roots = [directory, expandedPwd].filter((it) => it !== dirname(it));
  return [...binds, ...devices]
    .filter((path) => path.startsWith("/") && roots.some((root) => isInside(root, path)))
    .map((path) => {
      const advice = displayPath(withSlashes(relative(directory, path)) || ".");
      return `${path} is a path on the node, so its files on this machine are not sent: to send them, mount ${advice} instead`;
    });
}
