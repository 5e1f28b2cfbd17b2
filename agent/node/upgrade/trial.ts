/**
 * Runs a new binary for a trial period before the upgrade is committed. The init system keeps starting the old binary
 * until the new one has proved healthy. Any failure during the trial (a crash, a watchdog kill, a power failure)
 * therefore rolls the upgrade back.
 *
 * `trial.json` is written before the old agent executes the new binary, and removed once the new binary has replaced
 * the old file. If the old binary finds `trial.json` at startup, the upgrade has failed.
 */
import { linkSync, mkdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { z } from "zod";
import { isSystemError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { readText, syncDirectory, writeAtomically } from "../../../net/pki/atomic-file.ts";
import { isSameFile, removeTrialBinaries, trialBinaryPath } from "./binary.ts";

/** How long the new binary has to become healthy. Including the rollback, a failed upgrade takes under two minutes. */
export const TRIAL_MS = 80_000;
/** How long the agent must stay healthy, so that a binary that crashes just after startup is not committed. */
const HEALTHY_MS = 10_000;
const HEALTH_POLL_MS = 500;
/** How long the watchdog waits for the init system to restart an agent that has exited. */
const INIT_S = 15;
/** The watchdog gives up after this long, for example if a process survives SIGKILL or the old binary hangs. */
const WATCHDOG_TIMEOUT_S = 300;

export type Trial = {
  /** The SHA-256 of the new binary. */
  sha256: string;
  /** When the upgrade was requested, by the host's clock. */
  atMs: UnixMs;
  /** Why the new binary was rolled back. Absent while its health check is still running. */
  failure?: string;
};
const trialSchema = z.object({
  sha256: z.string(),
  atMs: z.number(),
  failure: z.string().exactOptional(),
} satisfies { [K in keyof Trial]: z.ZodType });

export type TrialFiles = { dir: string; program: string };

const trialPath = (dir: string) => join(dir, "trial.json");
/** The new binary records here why it is not healthy yet, so that the old binary can report it after a rollback. */
const missingPath = (dir: string) => join(dir, "missing");
/** The watchdog creates this file before it kills the new binary for missing the deadline. */
const latePath = (dir: string) => join(dir, "late");

/**
 * The watchdog script kills the new binary if it does not become healthy in time. It then starts the old binary, unless
 * an init system does so. It is a shell script so that it depends on neither binary. Arguments: the agent's PID, the
 * new binary, the state directory, the old binary, and then the agent's own arguments.
 */
const WATCHDOG_SCRIPT = `
pid=$1 tried=$2 dir=$3 program=$4
shift 4
left=${TRIAL_MS / 1_000} gone=0 rounds=0
is_starting() {
  for exe in /proc/[0-9]*/exe; do
    [ "$exe" -ef "$program" ] || continue
    tr '\\0' ' ' < "\${exe%exe}cmdline" | grep -q ' agent ' && return 0
  done
  return 1
}
while [ -e "$dir/trial.json" ] && ! grep -q '"failure"' "$dir/trial.json"; do
  if [ "/proc/$pid/exe" -ef "$tried" ]; then
    gone=0 left=$((left - 1))
    if [ $left = 0 ]; then : > "$dir/late"; fi
    if [ $left -le 0 ]; then kill -9 "$pid"; fi
  else
    gone=$((gone + 1))
    if [ $gone = ${INIT_S} ]; then
      if [ -d /run/systemd/system ]; then exit 0; fi
      is_starting || exec "$program" "$@"
      gone=0
    fi
  fi
  rounds=$((rounds + 1))
  [ $rounds -lt ${WATCHDOG_TIMEOUT_S} ] || exit 1
  sleep 1
done
`;

/**
 * Reads the state of the current or last failed upgrade from `trial.json`. Returns undefined if there has been no
 * upgrade, or the last one succeeded.
 */
export function readTrial(dir: string): Trial | undefined {
  const text = readText(trialPath(dir));
  if (text === undefined) return undefined;
  // Treat an unreadable file, such as one in another version's format, as if no upgrade were in progress.
  return trialSchema.safeParse(parseJson(text)).data;
}

function writeTrial(dir: string, trial: Trial): void {
  mkdirSync(dir, { recursive: true, mode: 0o700 });
  writeAtomically(trialPath(dir), JSON.stringify(trial), 0o600);
  syncDirectory(dir);
}

/**
 * Starts the watchdog and replaces this process with the new binary, keeping the arguments.
 * @throws {Error} if execve fails.
 */
export function beginTrial({ dir, program }: TrialFiles, trial: Trial): never {
  const path = trialBinaryPath(program, trial.sha256);
  for (const old of [missingPath(dir), latePath(dir)]) rmSync(old, { force: true });
  writeTrial(dir, trial);
  const args = process.argv.slice(2);
  const guard = [
    "sh",
    "-c",
    WATCHDOG_SCRIPT,
    "shoal-upgrade",
    String(process.pid),
    path,
    dir,
    program,
  ];
  // Share this process's stdout and stderr with the watchdog, so that an agent restarted by the watchdog logs to the
  // same place.
  const stdio = ["ignore", "inherit", "inherit"] as const;
  Bun.spawn([...guard, ...args], { stdio: [...stdio], detached: true }).unref();
  if (!process.execve)
    throw new Error("Cannot start the new binary: this runtime does not support execve");
  return process.execve(path, [path, ...args], process.env);
}

/**
 * Call at agent startup. If this process is a new binary whose upgrade is not committed yet, returns that upgrade's
 * state. If it is the old binary and an upgrade was in progress, records the upgrade as failed.
 */
export function findTrial({ dir, program }: TrialFiles): Trial | undefined {
  const trial = readTrial(dir);
  const path =
    trial && trial.failure === undefined ? trialBinaryPath(program, trial.sha256) : undefined;
  const isTried = path === process.execPath;
  // True if the upgrade has already replaced the old binary file, but the process exited before it removed trial.json.
  const isSettled = path !== undefined && isSameFile(path, program);
  removeTrialBinaries(program, [process.execPath]);
  if (isSettled) forgetTrial(dir);
  if (!trial || isSettled) return undefined;
  if (isTried) return trial;
  if (path !== undefined) writeTrial(dir, { ...trial, failure: failureOf(dir) });
  return undefined;
}

function failureOf(dir: string): string {
  const missing = readText(missingPath(dir))?.trim();
  const isLate = readText(latePath(dir)) !== undefined;
  const how = isLate
    ? `it did not become healthy within ${TRIAL_MS / 1_000} s`
    : "it exited, or the host restarted, before it became healthy";
  return missing === undefined ? `${how}, and reported no reason` : `${how}: ${missing}`;
}

/** Polls the agent's health, and commits the new binary once it has been healthy for HEALTHY_MS. */
export function followTrial(
  files: TrialFiles,
  trial: Trial,
  {
    missing,
    settled,
  }: {
    /** Returns why the agent is not healthy yet, or undefined if it is. */
    missing(): string | undefined;
    settled(): void;
  },
): void {
  const { dir } = files;
  let wellSinceMs: number | undefined;
  let told: string | undefined;
  const timer = setInterval(() => {
    const what = missing();
    if (what !== undefined) {
      wellSinceMs = undefined;
      if (what !== told) writeDiagnostic(missingPath(dir), what);
      told = what;
      return;
    }
    wellSinceMs ??= performance.now();
    if (performance.now() - wellSinceMs < HEALTHY_MS) return;
    clearInterval(timer);
    commitTrial(files, trialBinaryPath(files.program, trial.sha256));
    settled();
  }, HEALTH_POLL_MS);
}

/** Writes a diagnostic file. Failures are ignored because the log has the same information. */
function writeDiagnostic(path: string, text: string): void {
  try {
    writeFileSync(path, text);
  } catch (error) {
    if (!isSystemError(error)) throw error;
  }
}

/**
 * Commits the upgrade by atomically replacing the old binary with the new one. Until the next start, this process keeps
 * running from the new binary's temporary path.
 */
function commitTrial({ dir, program }: TrialFiles, path: string): void {
  const fresh = `${program}.new`;
  rmSync(fresh, { force: true });
  linkSync(path, fresh);
  renameSync(fresh, program);
  syncDirectory(dirname(program));
  forgetTrial(dir);
}

export function forgetTrial(dir: string): void {
  for (const path of [trialPath(dir), missingPath(dir), latePath(dir)])
    rmSync(path, { force: true });
}
