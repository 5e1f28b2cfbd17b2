/**
 * Edits iptables chains that Docker, firewall tools and the administrator also edit.
 *
 * The chains can change at any time after they are listed. Rules are therefore deleted by content, never by number. All
 * commands computed from one listing run as one transaction, which fails as a whole if it no longer applies. Inserting
 * by number is safe, because at worst the new rule ends up in the wrong position. The chains are listed again after
 * each transaction to detect that.
 */
import { ClusterError } from "../../core/errors.ts";
import { errorSummary, type RunCommand } from "./backends/backend.ts";

/**
 * The maximum number of iptables transactions per edit. If another program keeps changing the chains, the next periodic
 * check tries again.
 */
const ATTEMPTS_MAX = 3;

export type SharedChainsEdit = {
  tool: "iptables" | "ip6tables";
  table: "filter" | "raw";
  /** Returns the commands that are still needed, given the output of `iptables -S` for the table. */
  plan(listing: string): string[][];
  /** True to skip the edit, instead of failing, if the host lacks the command or the table. */
  isOptional?: boolean;
};

/**
 * Repeatedly lists the table and runs the commands that `edit.plan` returns, until it returns none. Returns the number
 * of commands that took effect.
 * @throws {ClusterError} with code `unavailable` if the table cannot be listed or the last transaction failed.
 */
export async function editSharedChains(run: RunCommand, edit: SharedChainsEdit): Promise<number> {
  const { tool, table } = edit;
  let count = 0;
  let failure: string | undefined;
  for (let attempt = 1; attempt <= ATTEMPTS_MAX; attempt++) {
    // In the raw table, list only PREROUTING. The whole table can be large, because the iptables backend keeps a chain
    // there for each group of peers.
    const list = [tool, "-w", ...(table === "raw" ? ["-t", "raw", "-S", "PREROUTING"] : ["-S"])];
    const listed = await run(list);
    if (listed.code !== 0) {
      if (edit.isOptional) return count;
      throw new ClusterError(
        "unavailable",
        `Failed to run "${list.join(" ")}": ${errorSummary(listed)}`,
      );
    }
    const lines = edit.plan(listed.stdout).map((command) => command.join(" "));
    if (lines.length === 0) return count;
    const text = [`*${table}`, ...lines, "COMMIT", ""].join("\n");
    const result = await run([`${tool}-restore`, "-w", "--noflush"], text);
    failure = result.code === 0 ? undefined : errorSummary(result);
    if (failure === undefined) count += lines.length;
  }
  if (failure === undefined) return count;
  throw new ClusterError(
    "unavailable",
    `Failed to update the ${table} table of ${tool}: ${failure}`,
  );
}
