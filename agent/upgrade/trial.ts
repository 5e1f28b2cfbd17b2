/**
 * A new program on trial. The file that the host's init system starts stays the old one until the new one is well:
 * whatever ends the new one before that (a crash, the guard, a power cut), the next start is the old one's.
 *
 * `trial.json` is written before the old agent gives its process over, and removed when the new program has the old
 * one's name. A start that finds it, and is not the new program's, knows that this one failed.
 */
import { linkSync, mkdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { z } from "zod";
import { isSystemError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import { readText, syncDirectory, writeAtomically } from "../../net/pki/atomic-file.ts";
import { isSameFile, sweepTried, triedPath } from "./binary.ts";

/** How long the new program may take until it is well. With the old one's start it is less than two minutes. */
export const TRIAL_MS = 80_000;
/** It must have been well for so long: one that ends a moment later would be there for good otherwise. */
const WELL_MS = 10_000;
const LOOK_PERIOD_MS = 500;
/** How long an init system may take to start an agent again that has ended. */
const INIT_S = 15;
/** After so long the guard has done what it can: a process does not end by SIGKILL, or the old program hangs. */
const GUARD_S = 300;

export type Trial = {
  /** Of the new program. */
  sha256: string;
  /** When the host was asked for it, by its own clock. */
  atMs: UnixMs;
  /** Absent while it is tried. */
  failure?: string;
};
const trialSchema = z.object({
  sha256: z.string(),
  atMs: z.number(),
  failure: z.string().exactOptional(),
} satisfies { [K in keyof Trial]: z.ZodType });

export type TrialFiles = { dir: string; program: string };

const trialPath = (dir: string) => join(dir, "trial.json");
/** What the new program says is still missing, for the old one to tell. */
const missingPath = (dir: string) => join(dir, "missing");
/** Made by the guard before it ends the new program. */
const latePath = (dir: string) => join(dir, "late");

/**
 * Ends the new program when it is not well in time, and starts the old one where no init system does. A shell, which is
 * there on every host and needs neither of the two. $1 the agent's pid, $2 new program, $3 folder, $4 old program,
 * then the agent's arguments.
 */
const GUARD = `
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
  [ $rounds -lt ${GUARD_S} ] || exit 1
  sleep 1
done
`;

/** Undefined when there was none, or the last one went well. */
export function readTrial(dir: string): Trial | undefined {
  const text = readText(trialPath(dir));
  if (text === undefined) return undefined;
  try {
    return trialSchema.parse(JSON.parse(text));
  } catch {
    // Written by a version that has another form: whatever it was, it is over.
    return undefined;
  }
}

function writeTrial(dir: string, trial: Trial): void {
  mkdirSync(dir, { recursive: true, mode: 0o700 });
  writeAtomically(trialPath(dir), JSON.stringify(trial), 0o600);
  syncDirectory(dir);
}

/**
 * Gives this process over to the new program, with the same arguments. Does not return.
 * @throws {Error} when the kernel does not take the file.
 */
export function beginTrial({ dir, program }: TrialFiles, trial: Trial): never {
  const path = triedPath(program, trial.sha256);
  for (const old of [missingPath(dir), latePath(dir)]) rmSync(old, { force: true });
  writeTrial(dir, trial);
  const args = process.argv.slice(2);
  const guard = ["sh", "-c", GUARD, "shoal-upgrade", String(process.pid), path, dir, program];
  // An agent that it starts goes on with this one's log.
  const stdio = ["ignore", "inherit", "inherit"] as const;
  Bun.spawn([...guard, ...args], { stdio: [...stdio], detached: true }).unref();
  if (!process.execve) throw new Error("This runtime cannot give its process over");
  return process.execve(path, [path, ...args], process.env);
}

/** To be called when an agent starts. The trial is given when this is the new program's. */
export function findTrial({ dir, program }: TrialFiles): Trial | undefined {
  const trial = readTrial(dir);
  const path = trial && trial.failure === undefined ? triedPath(program, trial.sha256) : undefined;
  const isTried = path === process.execPath;
  // It was well, and ended before it could say so.
  const isSettled = path !== undefined && isSameFile(path, program);
  sweepTried(program, [process.execPath]);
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
    ? `it was not well within ${TRIAL_MS / 1_000} s`
    : "it ended, or its host did, before it was well";
  return missing === undefined ? `${how}, and said nothing` : `${how}: ${missing}`;
}

/** Puts the new program in the old one's place once it is well. */
export function followTrial(
  files: TrialFiles,
  trial: Trial,
  {
    missing,
    settled,
  }: {
    /** Why it is not well yet; undefined when it is. */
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
      if (what !== told) tell(missingPath(dir), what);
      told = what;
      return;
    }
    wellSinceMs ??= performance.now();
    if (performance.now() - wellSinceMs < WELL_MS) return;
    clearInterval(timer);
    settleTrial(files, triedPath(files.program, trial.sha256));
    settled();
  }, LOOK_PERIOD_MS);
}

/** For people alone: without room on the disk they read it in the log. */
function tell(path: string, text: string): void {
  try {
    writeFileSync(path, text);
  } catch (error) {
    if (!isSystemError(error)) throw error;
  }
}

/** This process goes on under the name it has, which stays until the next start. */
function settleTrial({ dir, program }: TrialFiles, path: string): void {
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
