/** Runs a service's dump command in its task's container, and feeds the output to restic. */
import { ClusterError } from "../../../../core/errors.ts";
import type { JobProgress } from "../../../../net/rpc/backup-schemas.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import { startCommand } from "./container.ts";
import type { RunOptions } from "./restic.ts";

const STDERR_LENGTH_MAX = 500;

/**
 * The engine cannot stop a command. This script runs `$1`, and ends it when standard input closes, which also happens
 * if the agent dies. Children are ended before their parents, because an orphan passes to the container's main process,
 * and PostgreSQL restarts all its sessions if such a process dies of a signal.
 */
export const GUARDED_COMMAND = `
end() {
  children=
  read -r children < "/proc/$1/task/$1/children"
  [ -n "$children" ] || kill "-$2" "$1"
  for child in $children; do end "$child" "$2"; done
}
exec 3<&0
sh -c "$1" </dev/null 3<&- &
dump=$!
{
  read -r _ <&3
  for signal in TERM TERM TERM TERM KILL KILL KILL KILL; do end "$dump" "$signal"; sleep 1; done
  kill -KILL "-$$" "$dump"
} >/dev/null 2>&1 &
guard=$!
wait "$dump"
code=$?
{ kill "$guard"; wait "$guard"; } 2>/dev/null
exit "$code"
`;

export type DumpContext = {
  socketPath: string;
  onProgress(progress: JobProgress): void;
  /** Says whether the job is waiting for the dump command, so that a timeout names the right cause. */
  onDumpWait(isWaiting: boolean): void;
};

export function feedDump(
  { socketPath, onProgress, onDumpWait }: DumpContext,
  { containerId, command }: { containerId: string; command: string },
): NonNullable<RunOptions["feed"]> {
  return async (write, signal) => {
    let [doneBytes, stderr] = [0, ""];
    onProgress({ doneBytes });
    onDumpWait(true);
    const dump = await startCommand(socketPath, containerId, {
      args: ["sh", "-c", GUARDED_COMMAND, "sh", command],
      hasInput: true,
      onStdout: async (bytes) => {
        doneBytes += bytes.length;
        onProgress({ doneBytes });
        onDumpWait(false);
        await write(bytes);
        onDumpWait(true);
      },
      onStderr: (bytes) => {
        stderr = (stderr + Buffer.from(bytes).toString()).slice(-STDERR_LENGTH_MAX);
      },
    });
    signal.addEventListener("abort", dump.close);
    if (signal.aborted) dump.close();
    const code = await dump.exitCode();
    onDumpWait(false);
    if (code === 0 && doneBytes > 0) return;
    const problem = code === 0 ? "wrote nothing to standard output" : `exited with code ${code}`;
    const detail = stderr.trim() === "" ? "" : `: ${plainLine(stderr.trim())}`;
    throw new ClusterError(
      "docker",
      `the dump command ${problem}, so no snapshot was saved${detail}`,
    );
  };
}
