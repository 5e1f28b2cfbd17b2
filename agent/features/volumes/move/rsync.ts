/**
 * Runs the two ends of an rsync transfer in a volume's directory. The source runs the client and the target runs
 * `rsync --server`, as over SSH, except that the target builds the server's arguments itself.
 */
import { dirname, join } from "node:path";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { WITNESS_PREFIX } from "../../../platform/engine/disk-witness.ts";
import { type Exit, runProgram } from "./program.ts";
import type { Pipes } from "./protocol.ts";

/** The oldest rsync that has every capability in CAPABILITIES. */
const VERSION_MIN = "3.2.3";
/** The capabilities that a client would announce to its server. Without `i`, rsync holds all file names in memory. */
const CAPABILITIES = "e.iLsfxCv";
const COPY_OPTIONS = ["--delete", "--numeric-ids", "--modify-window=-1"];
/** Each copy keeps its own witness. With a filter, rsync no longer skips `system.*`, which `-A` covers. */
const ATTRIBUTE_FILTERS = [WITNESS_PREFIX, "system."].map((it) => `--filter=-x ${it}*`);
/** With `--force`, the dry run reports a directory in the place of a file as a difference instead of failing. */
const COMPARE_OPTIONS = ["--no-implied-dirs", "--force"];

/** Moves the script's stdin and stdout to descriptors 3 and 4, where REMOTE_SHELL finds them. */
const SAVE_PIPES = "exec 3<&0 4>&1 </dev/null >&2";
/** Takes the place of ssh. It ignores the command that rsync appends. */
const REMOTE_SHELL = `sh -c "exec 5<&0; cat <&5 >&4 & exec cat <&3"`;
const CLIENT = ["rsync", "--blocking-io", "--rsh", REMOTE_SHELL];

const LOCKED_CODE = 75;
/**
 * Every process of a receiver inherits this lock on the volume's directory. The next receiver therefore waits for those
 * that a killed agent left behind.
 */
const LOCK = ["flock", "--timeout", "30", "--conflict-exit-code", String(LOCKED_CODE), "."];

/** The exit codes of a broken connection, a signal or a held lock. */
const INTERRUPTED_CODES: ReadonlySet<number> = new Set([10, 12, 13, 19, 20, LOCKED_CODE]);
const [PARTIAL_CODE, VANISHED_CODE] = [23, 24];
const DISK_FULL = /No space left on device|Disk quota exceeded/;
const DIFFERS = "differs:";
/** Covers file systems whose timestamps are rounded down to seconds. */
const TIMESTAMP_MARGIN_MS = 2_000;

/** Has each directory's inode and path before the first pass. On a full disk, more directories count as renamed. */
const listingOf = (dir: string) => join(dirname(dir), "shoal-directories");
const LIST_DIRECTORIES = String.raw`(find . -type d -printf '%i %p\0' | sort -z >"$listing") 2>/dev/null`;
/**
 * Renaming a directory leaves the change times of its files. Such a directory is not in the listing or, if it has its
 * former name again, has a change time that differs from its modification time.
 */
const CHANGED_FILES = String.raw`
  [ -f "$listing" ] || listing=/dev/null
  changed() { find . -mindepth 1 -type d -newerct "$since" -printf "$1"; }
  find . -type f -newerct "$since" -print0
  { changed '%i %p\0' | sort -z | comm -z23 --nocheck-order - "$listing"
    changed '%C@/%T@ %p\0' | grep -azv '^\([^/]*\)/\1 '
  } | cut -zd ' ' -f 2- | sort -zu | xargs -0r sh -c 'find "$@" -type f ! -newerct "$0" -print0' "$since"`;

export type RsyncEnd = { dir: string; pipes: Pipes; signal: AbortSignal };
type Pass = { isFinal: boolean; isChecksummed: boolean };

/** @throws {ClusterError} with code `failed-precondition` if the host lacks a program that moves need. */
export async function requireRsync(signal: AbortSignal): Promise<void> {
  let text = "";
  const onOutput = (chunk: Buffer) => {
    text += chunk.toString();
  };
  await runProgram(["rsync", "--version"], { dir: "/", signal, onOutput });
  const version = /version v?(\d+\.\d+\.\d+)/.exec(text)?.[1];
  if (version === undefined || Bun.semver.order(version, VERSION_MIN) < 0) {
    const found = version === undefined ? "is not installed" : `has version ${version}`;
    throw refusal(`rsync ${found}: install rsync ${VERSION_MIN} or later on that host`);
  }
}

/** Sends the directory, and returns the time from which changes to it may have been missed. */
export async function sendTree(end: RsyncEnd, pass: Pass): Promise<UnixMs> {
  const startedAtMs = Date.now() - TIMESTAMP_MARGIN_MS;
  // A write through a memory mapping updates the file's times only if the page was clean, so flush all pages first.
  const flush = pass.isFinal ? "" : `${LIST_DIRECTORIES}; sync -f . && `;
  const options = ["-aHAXS", ...ATTRIBUTE_FILTERS, ...COPY_OPTIONS, ...passOptions(pass)];
  const script = `${SAVE_PIPES}; listing=$1; shift; ${flush}exec "$@"`;
  const command = [
    "sh",
    "-c",
    script,
    "sh",
    listingOf(end.dir),
    ...CLIENT,
    ...options,
    "./",
    "target:.",
  ];
  checkExit(await runProgram(command, end), pass);
  return startedAtMs;
}

/** Receives into the directory, and syncs its file system. */
export async function receiveTree(end: RsyncEnd, pass: Pass): Promise<void> {
  const options = [`-lHogDtpAXrS${CAPABILITIES}`, ...COPY_OPTIONS, ...passOptions(pass)];
  const script = `"$@"; code=$?; sync -f . && exit $code`;
  const server = ["rsync", "--server", ...options, ".", "./"];
  checkExit(await runProgram([...LOCK, "sh", "-c", script, "sh", ...server], end), pass);
}

/**
 * Returns how many of the files that changed since `sinceMs` have other contents on the target. It selects them by
 * their change time, which a program cannot set. A large count is a lower bound.
 */
export async function sendChecksums(end: RsyncEnd, sinceMs: UnixMs): Promise<number> {
  const since = `@${Math.floor(sinceMs / 1_000)}`;
  const script = `${SAVE_PIPES}; since=$1 listing=$2; shift 2; (${CHANGED_FILES}) | "$@"`;
  const options = ["-cn0", "--files-from=-", ...COMPARE_OPTIONS, `--out-format=${DIFFERS}%i`];
  const command = [
    "sh",
    "-c",
    script,
    "sh",
    since,
    listingOf(end.dir),
    ...CLIENT,
    ...options,
    "./",
    "target:.",
  ];
  const exit = await runProgram(command, end);
  checkExit(exit, { isFinal: true });
  // "<" marks a file that would be sent.
  return exit.stderr.split(`${DIFFERS}<`).length - 1;
}

export async function receiveChecksums(end: RsyncEnd): Promise<void> {
  const options = [`-ncR${CAPABILITIES.replace("i", "")}`, "--log-format=%i", ...COMPARE_OPTIONS];
  const command = [...LOCK, "rsync", "--server", ...options, ".", "./"];
  checkExit(await runProgram(command, end), { isFinal: true });
}

function passOptions({ isFinal, isChecksummed }: Pass): string[] {
  // In the final pass, a partial file would replace the complete older version from which the retry starts.
  return [...(isFinal ? [] : ["--partial"]), ...(isChecksummed ? ["--checksum"] : [])];
}

function checkExit({ code, stderr }: Exit, { isFinal }: Pick<Pass, "isFinal">): void {
  if (code === 0) return;
  if (DISK_FULL.test(stderr)) {
    throw refusal("the disk is full: free some space there");
  }
  // Files change and vanish while tasks run. The final pass catches up, unless it is the receiver that has problems.
  const isSourceChanging =
    code === VANISHED_CODE || (code === PARTIAL_CODE && !/\[(?:receiver|generator)\]/.test(stderr));
  if (isSourceChanging && !isFinal) return;
  if (code === undefined || code > 128 || INTERRUPTED_CODES.has(code)) {
    const reason = code === LOCKED_CODE ? "an earlier transfer still runs" : "it was interrupted";
    throw new ClusterError("unavailable", `rsync did not finish, because ${reason}`);
  }
  const lines = stderr.split("\n").filter((line) => line !== "" && !line.startsWith(DIFFERS));
  const reason = lines.find((line) => line.startsWith("rsync")) ?? lines[0];
  const exit = `rsync failed with exit code ${code}${reason ? `: ${reason.slice(0, 300)}` : ""}`;
  if (code !== PARTIAL_CODE && code !== VANISHED_CODE) throw refusal(exit);
  // The receiver exits with the sender's code, but does not get its message.
  const problem = isSourceChanging
    ? "vanished or could not be read on the source"
    : "could not be written on the target";
  throw refusal(
    `some files ${problem} (${exit}): check that the volume's disk is mounted and works there, and move again`,
  );
}
