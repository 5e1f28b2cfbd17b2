/** Writes a snapshot's files, also if the node refuses some of their extended attributes. */
import { listText } from "../../../../core/text.ts";
import type { JobProgress, JobResult } from "../../../../net/rpc/backup-schemas.ts";
import { WITNESS_PREFIX } from "../../../platform/engine/disk-witness.ts";
import type { Restic } from "./restic.ts";

const PASSES_MAX = 4;
const NAMES_MAX = 16;
/** btrfs lists these to restic, which may not remove them. A directory has one for each host that it has been on. */
const WITNESSES = `${WITNESS_PREFIX}*`;
const ATTRIBUTE_ERROR =
  /^(?:\{"message_type":"error","error":\{"message":"|ignoring error for .*?: )xattr\./;
const ATTRIBUTE_NAME = / ((?:security|system|trusted|user)\.[\w.-]{1,80}): [a-z ]+(?:"|$)/;

/**
 * Runs `restic restore` with the arguments. restic skips a file's other attributes after one has failed, and reports
 * only a file's first error. The command is therefore repeated without the refused attributes, which reads the files
 * again but does not download them.
 */
export async function restoreFiles(
  restic: Restic,
  args: string[],
  onProgress: (progress: JobProgress) => void,
): Promise<Pick<JobResult, "warning">> {
  const refused = new Set<string>();
  for (let pass = 1; pass <= PASSES_MAX; pass++) {
    const excludes = [...refused].map((name) => `--exclude-xattr=${name}`);
    let errorCount = 0;
    const consumeErrorLine = (line: string) => {
      if (!ATTRIBUTE_ERROR.test(line)) return false;
      const name = ATTRIBUTE_NAME.exec(line)?.[1];
      if (name !== undefined && refused.size < NAMES_MAX)
        refused.add(name.startsWith(WITNESS_PREFIX) ? WITNESSES : name);
      errorCount++;
      return true;
    };
    const outcome = await restic.run(["--no-lock", "restore", "--json", ...excludes, ...args], {
      allowed: "any",
      onProgress,
      consumeErrorLine,
    });
    if (outcome.code === 0) {
      refused.delete(WITNESSES);
      if (refused.size === 0) return {};
      const names = listText([...refused], NAMES_MAX);
      return { warning: `the node refused to set or remove the extended attributes ${names}` };
    }
    // restic 0.17 reports these errors, but cannot exclude attributes.
    if (pass > 1 && outcome.stderr.includes("unknown flag: --exclude-xattr")) break;
    const total = /Fatal: There were (\d+) errors/.exec(outcome.stderr)?.[1];
    if (Number(total) !== errorCount) throw restic.failure(outcome);
    if (refused.size === excludes.length) break;
  }
  const example = refused.size > 0 ? `, such as ${[...refused][0]}` : "";
  return {
    warning: `the node refused some extended attributes${example}, so those files may also lack their other attributes and ACLs`,
  };
}
