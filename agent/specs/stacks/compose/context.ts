/** State shared by the functions that convert the sections of a Compose file. */
import type { Lookup } from "./model.ts";
import { isNull, type Mapping, type Node } from "./node.ts";
import { child, readBoolean, readText } from "./read.ts";
import { type Report, reportInvalidValue, warn } from "./report.ts";

/** A resource, such as a network or volume, that is declared at the top level of the file. */
export type Declared = {
  /** The name in the cluster, including any stack prefix. */
  name: string;
  isExternal: boolean;
  map: Mapping | undefined;
};

export type Context = {
  stack: string;
  env: Lookup;
  /** Returns the base64 contents of a referenced file. */
  contents: Lookup;
  /** True for the Compose specification's reading, false for that of `docker stack deploy`. */
  isProject: boolean;
  report: Report;
  declared(section: "networks" | "volumes", key: string): Declared | undefined;
  /**
   * Returns the cluster-wide name of the secret or config with this key. If it is external, also records that it must
   * exist before the stack is deployed.
   */
  dataName: (section: "secrets" | "configs", key: string) => string | undefined;
};

/**
 * Reads a top-level resource declaration of a Compose file. Accepts both `external: true` and the older `external:
 * {name: …}`. On an external resource, the keys in `ignored` cause a warning instead of an error.
 */
export function readDeclared(
  report: Report,
  { stack, key, ignored = [] }: { stack: string; key: string; ignored?: readonly string[] },
  node: Node,
): Declared {
  const map = node.kind === "map" ? node : undefined;
  if (!map && !isNull(node)) reportInvalidValue(report, node, "must be a map or empty");
  const external = child(map, "external");
  const isExternal = external?.kind === "map" ? true : (readBoolean(report, external) ?? false);
  const explicitName =
    readText(report, child(map, "name")) || readText(report, child(external, "name"));
  const conflictingKey = ["file", "content", "environment", "driver", "driver_opts", "ipam"].find(
    (name) => isExternal && !isNull(child(map, name)),
  );
  if (map && conflictingKey !== undefined) {
    const reportConflict = ignored.includes(conflictingKey) ? warn : reportInvalidValue;
    reportConflict(
      report,
      map,
      `${conflictingKey} has no effect on an external resource: remove ${conflictingKey} or external`,
    );
  }
  return { name: explicitName || (isExternal ? key : `${stack}_${key}`), isExternal, map };
}
