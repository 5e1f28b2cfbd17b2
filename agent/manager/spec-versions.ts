/**
 * Records the object version at which each node spec, and the cluster spec, last changed. A client's update should
 * conflict only if the spec has changed since the client read it. Comparing plain object versions is too strict,
 * because managers also write other fields (address, role, keys). After a join they do so several times a second.
 * Services need no tracking, because they store `specVersion`.
 *
 * Only changes since this manager started are known. If the client read the object before then, the object version must
 * match exactly.
 */
import { ClusterError } from "../../core/errors.ts";
import type { Cluster } from "../../core/objects/cluster.ts";
import type { NodeObject } from "../../core/objects/node.ts";
import type { Change } from "../../core/store/action.ts";
import type { ClusterView } from "../../core/store/view.ts";

export type SpecVersions = {
  /**
   * Checks that the object's spec has not changed since the client read it at `version`. Returns the object's current
   * version, which the update must use.
   * @throws {ClusterError} with code `version-conflict` if the spec has changed.
   */
  checkVersion(object: NodeObject | Cluster, version: number): number;
};
export type SpecVersionsSink = SpecVersions & {
  /** Loads the existing objects, at startup or after a snapshot. */
  seed(view: ClusterView): void;
  take(changes: readonly Change[]): void;
  /** Drops all state when this node stops being a manager. */
  clear(): void;
};

export function createSpecVersions(): SpecVersionsSink {
  const specs = new Map<string, { spec: string; sinceVersion: number }>();
  const record = ({ id, version, spec }: NodeObject | Cluster) => {
    const text = JSON.stringify(spec);
    if (specs.get(id)?.spec !== text) specs.set(id, { spec: text, sinceVersion: version });
  };
  return {
    checkVersion: (object, version) => {
      const { sinceVersion = object.version, spec } = specs.get(object.id) ?? {};
      const isSame = version >= sinceVersion && spec === JSON.stringify(object.spec);
      if (version === object.version || (isSame && version < object.version)) return object.version;
      throw new ClusterError("version-conflict", "update out of sequence", {
        details: { version: object.version, ifVersion: version },
      });
    },
    seed: (view) => {
      specs.clear();
      for (const node of view.nodes()) record(node);
      const cluster = view.cluster();
      if (cluster) record(cluster);
    },
    take: (changes) => {
      for (const change of changes) {
        if (change.table !== "node" && change.table !== "cluster") continue;
        if (change.kind === "remove") specs.delete(change.id);
        else record(change.object);
      }
    },
    clear: () => specs.clear(),
  };
}
