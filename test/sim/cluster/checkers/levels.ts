/**
 * Checks that only binaries that support a feature level apply the objects that need it. Simulated users put the
 * required level in the names of such objects.
 */
import { clusterLevel } from "../../../../core/store/levels.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { Config } from "../../../../core/objects/secret.ts";
import type { Change } from "../../../../core/store/action.ts";
import type { Report } from "../../checkers/report.ts";
import type { SimHost } from "../host.ts";

const MARK = "needs-level-";

/** Returns the name of a config that represents an object requiring `level`. */
export const nameOfLevel = (level: number, id: string) => `${MARK}${level}-${id}`;

export function checkLevel(host: SimHost, changes: readonly Change[], report: Report): void {
  for (const change of changes) {
    if (change.table !== "config") continue;
    const needed = neededBy(change.object);
    if (needed <= host.level) continue;
    report(
      "levels",
      `${host.name} at level ${host.level} applied an entry that needs level ${needed}`,
    );
  }
}

/**
 * Checks that the cluster has reached `level` after an upgrade. It tolerates a manager whose join response was lost,
 * because that node has no host and blocks the level until it is removed.
 */
export function levelDifferences(hosts: readonly SimHost[], level: number): string[] {
  return hosts.flatMap((host) => {
    const rows = host.life?.rows();
    if (!rows || clusterLevel(rows) === level) return [];
    const isGhost = ({ role, description }: NodeObject) => role === "manager" && !description;
    if (rows.nodes().some(isGhost)) return [];
    return [`${host.name} sees cluster level ${clusterLevel(rows)}, not ${level}`];
  });
}

function neededBy({ spec }: Config): number {
  return spec.Name.startsWith(MARK) ? Number.parseInt(spec.Name.slice(MARK.length), 10) : 0;
}
