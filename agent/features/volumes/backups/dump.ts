/** Runs a service's dump command in its task's container, and feeds the output to restic. */
import { engineRejected } from "../../../platform/engine/errors.ts";
import { createEngine } from "../../../platform/engine/client.ts";
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { namedDataPaths } from "../../../../core/objects/data-paths.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import type { JobProgress } from "../../../../net/rpc/backup-schemas.ts";
import { directoryHistory } from "../../../platform/engine/directory-disk.ts";
import { DISK_MARKERS } from "../../../platform/engine/volume-markers.ts";
import { createBoundedReads } from "../../../platform/host/bounded-reads.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { callEngine, cleanUpLater, startCommand } from "./container.ts";
import { execute } from "./execute.ts";
import type { RunOptions } from "./restic.ts";
import { oneAtATimeByKey } from "../../../../net/wait.ts";
import { engineVolume } from "../../../platform/engine/volume-schema.ts";

const STDERR_LENGTH_MAX = 500;
/** The job's own timeout comes first, because it names the cause. */
const LATE_S = 10;
const EVENTS_TIMEOUT_MS = 30_000;
const END_TIMEOUT_MS = 30_000;
const SHUTDOWN_MS_MAX = 600_000;

/** Ends the dumps whose name begins with `name`. Of a dump's shells, only the timer does not ignore this signal. */
export const endCommand = (name: string) => `
for dir in /proc/[0-9]*; do
  read -r line < "$dir/cmdline"
  case $line in *"# shoal-dump ${name}"*) kill -URG "\${dir#/proc/}" ;; esac
done 2>/dev/null
`;

/**
 * The engine cannot stop a command. This script runs `$1`, and ends it when standard input closes, which also happens
 * if the agent dies. A restart of the engine leaves standard input open, so it also does after `$3` seconds, on
 * `endCommand`, and when the container's next dump begins. The first line names the dump in the list of processes.
 *
 * Children are ended before their parents, because an orphan passes to the container's main process,
 * and PostgreSQL restarts all its sessions if such a process dies of a signal.
 *
 * The engine drops the output that is still unread two seconds after a command has exited. After a successful dump, the
 * script therefore prints the trailer `$2`, and waits for a line that confirms it.
 */
export const guardedCommand = (
  containerId: string,
  id: string,
) => `# shoal-dump ${containerId}/${id}
${endCommand(`${containerId}/`)}
end() {
  children=
  read -r children < "/proc/$1/task/$1/children"
  [ -n "$children" ] || kill "-$2" "$1"
  for child in $children; do end "$child" "$2"; done
}
exec 3<&0
sh -c "$1" </dev/null 3<&- &
dump=$!
stop() {
  for signal in TERM TERM TERM TERM KILL KILL KILL KILL; do end "$dump" "$signal"; sleep 1; done
  kill -KILL "-$$" "$dump"
}
{ read -r _ <&3; stop; } >/dev/null 2>&1 &
guard=$!
{ left=$3; trap left=0 URG; while [ "$left" -gt 0 ]; do sleep 1; left=$((left - 1)); done; stop; } >/dev/null 2>&1 3<&- &
timer=$!
wait "$dump"
code=$?
{ kill "$guard" "$timer"; wait "$guard" "$timer"; } 2>/dev/null
[ "$code" = 0 ] || exit "$code"
printf %s "$2"
read -r _ <&3
`;

export type DumpContext = {
  socketPath: string;
  onProgress(progress: JobProgress): void;
  /** Says whether the job is waiting for the dump command, so that a timeout names the right cause. */
  onDumpWait(isWaiting: boolean): void;
};

const reads = createBoundedReads();
const inTurn = oneAtATimeByKey();

const mountsSchema = z.object({
  State: z.object({ Pid: z.number() }),
  Config: z.object({ Env: z.array(z.string()).nullish() }).optional(),
  Mounts: z
    .array(
      z.object({
        Type: z.string(),
        Name: z.string().default(""),
        Destination: z.string(),
        RW: z.boolean(),
      }),
    )
    .nullish(),
});

/**
 * Identifies the data that the dump may read besides the slot's own volumes: that of host directories, and of
 * volumes that the container only reads.
 */
export async function identifyDirectories(
  socketPath: string,
  containerId: string,
): Promise<string | undefined> {
  const { Mounts, State, Config } = checkShape(
    await callEngine(socketPath, "GET", `/containers/${containerId}/json`),
    mountsSchema,
  );
  // A container keeps the directory that it started with, even if a disk has been mounted there since.
  const paths = new Map(
    (Mounts ?? [])
      .filter(({ Type }) => Type === "bind")
      .map(({ Destination, RW }) => [`/proc/${State.Pid}/root${Destination}`, RW]),
  );
  const volumes = (Mounts ?? []).flatMap((it) => (it.Type === "volume" && !it.RW && it.Name) || []);
  const dataOf = async (name: string) => {
    const volume = checkShape(
      await callEngine(socketPath, "GET", `/volumes/${name}`),
      engineVolume,
    );
    return (await DISK_MARKERS.read(volume))?.data.id;
  };
  const identify = (source: string) =>
    inTurn(source, () =>
      reads.read(source, () =>
        paths.has(source) ? directoryHistory(source, paths.get(source) === true) : dataOf(source),
      ),
    );
  // The database may not need a directory that does not respond, but then its dump replaces no other.
  const ids = await Promise.all(
    [...new Set([...paths.keys(), ...volumes])].sort().map(identify),
  ).catch(() => [crypto.randomUUID()]);
  // A new image can choose another directory in the same volume.
  const known = [...ids.filter(Boolean), ...namedDataPaths(Config?.Env ?? []).sort()].join();
  return known === "" ? undefined : Bun.SHA256.hash(known, "hex").slice(0, 16);
}

/** Returns a function that passes on the bytes before the trailer, which may be split over several chunks. */
export function untilTrailer(trailer: string) {
  let [held, isOver] = [Buffer.alloc(0), false];
  return (chunk: Uint8Array): { bytes: Uint8Array; isLast: boolean } => {
    const all = Buffer.concat(isOver ? [] : [held, chunk]);
    const at = all.indexOf(trailer);
    const end = at >= 0 ? at : Math.max(0, all.length - trailer.length);
    held = all.subarray(end);
    isOver ||= at >= 0;
    return { bytes: all.subarray(0, end), isLast: at >= 0 };
  };
}

const runSchema = z.object({ State: z.object({ StartedAt: z.string() }) });
const eventSchema = z.object({ Actor: z.object({ Attributes: z.record(z.string(), z.string()) }) });
/** SIGHUP, SIGUSR1 and SIGUSR2 ask a program to reload something. */
const RELOAD_SIGNALS = ["1", "10", "12"];

/** The engine shows only in its events that a container has been asked to stop. */
async function wasStopped(
  socketPath: string,
  containerId: string,
  dumpAtMs: number,
): Promise<boolean> {
  const found = await callEngine(socketPath, "GET", `/containers/${containerId}/json`);
  const runAtMs = Date.parse(checkShape(found, runSchema).State.StartedAt);
  // A database that was asked to stop before the dump may still be shutting down.
  const sinceMs = Math.min(dumpAtMs, Math.max(runAtMs, dumpAtMs - SHUTDOWN_MS_MAX));
  const query = new URLSearchParams({
    since: (sinceMs / 1_000).toFixed(3),
    until: (Math.max(sinceMs, Date.now() + 1) / 1_000).toFixed(3),
    filters: JSON.stringify({ container: [containerId], event: ["kill", "die"] }),
  });
  const response = await createEngine(socketPath).request(`/events?${query.toString()}`, {
    timeoutMs: EVENTS_TIMEOUT_MS,
  });
  const text = await response.text();
  if (!response.ok) throw engineRejected(response.status, text);
  return text
    .split("\n")
    .flatMap((line) => eventSchema.safeParse(parseJson(line)).data ?? [])
    .some(({ Actor }) => !RELOAD_SIGNALS.includes(Actor.Attributes["signal"] ?? ""));
}

export function feedDump(
  { socketPath, onProgress, onDumpWait }: DumpContext,
  { containerId, command }: { containerId: string; command: string },
  timeoutMs: number,
): NonNullable<RunOptions["feed"]> {
  return async (write, signal) => {
    let [doneBytes, stderr] = [0, ""];
    const startedAtMs = Date.now();
    onProgress({ doneBytes });
    onDumpWait(true);
    const trailer = crypto.randomUUID();
    const split = untilTrailer(trailer);
    const arrived = Promise.withResolvers<void>();
    let isComplete = false;
    const dump = await startCommand(socketPath, containerId, {
      args: [
        "sh",
        "-c",
        guardedCommand(containerId, trailer),
        "sh",
        command,
        trailer,
        `${Math.ceil(timeoutMs / 1_000) + LATE_S}`,
      ],
      hasInput: true,
      onStdout: async (chunk) => {
        const { bytes, isLast } = split(chunk);
        doneBytes += bytes.length;
        onProgress({ doneBytes });
        onDumpWait(false);
        if (bytes.length > 0) await write(bytes);
        isComplete ||= isLast;
        if (isLast) arrived.resolve();
        onDumpWait(true);
      },
      onStderr: (bytes) => {
        stderr = (stderr + Buffer.from(bytes).toString()).slice(-STDERR_LENGTH_MAX);
      },
    });
    signal.addEventListener("abort", dump.close);
    if (signal.aborted) dump.close();
    await Promise.race([arrived.promise, dump.ended]);
    if (isComplete) await dump.write(Buffer.from("\n"));
    const code = await dump.exitCode().catch((error: unknown) => {
      const args = ["sh", "-c", endCommand(`${containerId}/${trailer}`)];
      cleanUpLater(async () => {
        await execute(socketPath, containerId, args, {
          signal: AbortSignal.timeout(END_TIMEOUT_MS),
        });
        return true;
      });
      throw error;
    });
    onDumpWait(false);
    // A pipeline exits with 0 even if the database has shut down under it.
    if (await wasStopped(socketPath, containerId, startedAtMs))
      throw new ClusterError(
        "docker",
        "the task was stopped during the dump, so no snapshot was saved: take the backup again",
      );
    if (code === 0 && isComplete && doneBytes > 0) return;
    const problem =
      code !== 0
        ? `exited with code ${code}`
        : isComplete
          ? "wrote nothing to standard output"
          : "lost some of its output";
    const detail = stderr.trim() === "" ? "" : `: ${plainLine(stderr.trim())}`;
    throw new ClusterError(
      "docker",
      `the dump command ${problem}, so no snapshot was saved${detail}`,
    );
  };
}
