/**
 * Edits iptables chains that the engine, firewall tools and the administrator edit too.
 *
 * A listing is stale as soon as it is read, so rules are deleted by content, never by number, and all commands
 * planned from one listing form one transaction. A transaction that no longer fits the chains changes nothing. An
 * insert by number can misplace only the inserted rule, and the listing that follows each transaction finds that.
 */
import { ClusterError } from "../../core/errors.ts";
import { errorSummary, type RunCommand } from "./backends/backend.ts";

/** Transactions per edit. If another program keeps changing the chains, the next periodic check continues. */
const ATTEMPTS_MAX = 3;

export type SharedChainsEdit = {
  tool: "iptables" | "ip6tables";
  table: "filter" | "raw";
  /** Returns the commands that are still needed, given the output of `iptables -S` for the table. */
  plan(listing: string): string[][];
  /** Skip the edit if the host lacks the command or the table. */
  isOptional?: boolean;
};

/**
 * Applies the plan until it has no more commands, and returns the number of commands that took effect.
 * @throws {ClusterError} unavailable when the table cannot be listed or the last transaction failed.
 */
export async function editSharedChains(run: RunCommand, edit: SharedChainsEdit): Promise<number> {
  const { tool, table } = edit;
  let count = 0;
  let failure: string | undefined;
  for (let attempt = 1; attempt <= ATTEMPTS_MAX; attempt++) {
    // The iptables back-end keeps a chain per group of peers in the raw table: only the shared chain is listed.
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
