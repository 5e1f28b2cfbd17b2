/**
 * Lets a command's SSH connections to a host share one login. That is faster, and a firewall rule such as
 * `ufw limit ssh` refuses the sixth connection within 30 seconds. Also owns the files that must go at exit.
 */
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isSystemError } from "../../core/errors.ts";

/** The window of `ufw limit`. */
export const RATE_LIMIT_S = 30;
const CONTROL_TIMEOUT_MS = 5_000;
/** ssh expands other characters, and adds 17 to a path that may have 104 on macOS. */
const USABLE_PATH = /^[\w./-]{1,85}$/;

export const cleanups = new Set<() => void>();
let isWatchingExit = false;

/** Runs `cleanup` when this process exits or is terminated, unless it has been deleted from `cleanups`. */
export function cleanUpAtExit(cleanup: () => void): void {
  cleanups.add(cleanup);
  if (isWatchingExit) return;
  isWatchingExit = true;
  // The directory goes last, because it has the sockets through which logins are ended.
  const runAll = () => [...cleanups].reverse().forEach((each) => each());
  process.once("exit", runAll);
  // Ctrl-C also ends ssh, and with it the command. Without another turn of the event loop, Bun drops the signal.
  process.once("beforeExit", () => void Bun.sleep(1));
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    const onSignal = () => {
      // A command with a handler of its own still needs its connections, and then exits or raises the signal again.
      if (process.listenerCount(signal) > 1) return;
      runAll();
      process.off(signal, onSignal).kill(process.pid, signal);
    };
    process.prependListener(signal, onSignal);
  }
}

const dirs = new Map<string, string>();
let socketCount = 0;

/** Returns a new path in this process's private directory, or undefined if that cannot be created. */
export function newSocketPath(): string | undefined {
  try {
    const dir = dirs.getOrInsertComputed(tmpdir(), (parent) => {
      const made = mkdtempSync(join(parent, "shoal-ssh-"));
      cleanUpAtExit(() => rmSync(made, { recursive: true, force: true }));
      return made;
    });
    return join(dir, String((socketCount += 1)));
  } catch (error) {
    if (isSystemError(error)) return undefined;
    throw error;
  }
}

export type SharedLogin = {
  /** True once the host has accepted a login. */
  hasWorked: boolean;
  /** Returns the settings for the next run of ssh. */
  settings(): string[];
  /** Makes the next connection log in again. Open connections continue. */
  renew(): void;
};
const logins = new Map<string, SharedLogin>();

/** `destination` is ssh's arguments up to the host. */
export function sharedLogin(ssh: string, destination: readonly string[]): SharedLogin {
  return logins.getOrInsertComputed(destination.join(" "), () => {
    const run = (...args: string[]) =>
      spawnSync(ssh, [...args, ...destination], { encoding: "utf8", timeout: CONTROL_TIMEOUT_MS });
    // OpenSSH for Windows cannot share a login.
    const config = process.platform === "win32" ? "" : (run("-G").stdout ?? "");
    // The user's own shared connection may be the only way to log in without a prompt.
    const isFree = /^controlmaster false$/m.test(config) && !/^controlpath /m.test(config);
    const path = (isFree && newSocketPath()) || "";
    // With ControlPersist, ssh discards the errors of a jump host, which the first login must be able to report.
    const hasProxy = /^proxy(?:jump|command) /m.test(config);
    const control = (verb: string) => {
      if (existsSync(path)) run("-S", path, "-O", verb);
    };
    cleanUpAtExit(() => control("exit"));
    return {
      hasWorked: false,
      settings() {
        if (!USABLE_PATH.test(path) || (hasProxy && !this.hasWorked)) return [];
        return ["ControlMaster=auto", `ControlPath=${path}`, `ControlPersist=${RATE_LIMIT_S}`];
      },
      renew: () => control("stop"),
    };
  });
}
