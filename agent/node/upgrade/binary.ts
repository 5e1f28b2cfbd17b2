/** Locates and inspects shoal binaries: the running one, and the candidates that an upgrade places next to it. */
import { readdirSync, rmSync, statSync } from "node:fs";
import { arch } from "node:os";
import { basename, dirname, join } from "node:path";
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { VERSION } from "../../platform/host/version.ts";

/** The output of `shoal version --json`. */
export type BinaryVersion = { version: string; commit: string; level: number };
export const versionSchema = z.object({
  version: z.string().max(100),
  commit: z.string().max(100),
  level: z.int().min(1),
} satisfies { [K in keyof BinaryVersion]: z.ZodType });

/** The path of the running binary. It stays valid even if the file on disk has been replaced. */
export const RUNNING_BINARY = "/proc/self/exe";
/**
 * During an upgrade, the new binary's file name ends with the first 12 hex digits of its SHA-256. This matches that
 * suffix.
 */
const TRIAL_SUFFIX = /\.[0-9a-f]{12}$/;
const VERSION_TIMEOUT_MS = 30_000;
/** Architectures by the e_machine field of the ELF header. Source: elf(5). */
const MACHINES: Record<number, string> = { 62: "x86-64", 183: "arm64" };

export const ownVersion = (): BinaryVersion => ({ ...VERSION, level: OWN_LEVEL });

/**
 * Returns the path from which the init system starts the agent. Returns undefined when shoal runs from source, because
 * there is no binary to replace then.
 */
export function installedBinaryPath(): string | undefined {
  if (!Bun.main.startsWith("/$bunfs/")) return undefined;
  return process.execPath.replace(TRIAL_SUFFIX, "");
}

export function trialBinaryPath(program: string, sha256: string): string {
  return `${program}.${sha256.slice(0, 12)}`;
}

export function isSameFile(one: string, other: string): boolean {
  const [a, b] = [one, other].map((path) => statSync(path, { throwIfNoEntry: false }));
  return a !== undefined && a.ino === b?.ino && a.dev === b.dev;
}

/** Removes the binaries that earlier upgrades left next to `program`, except for the paths in `kept`. */
export function removeTrialBinaries(program: string, kept: readonly string[]): void {
  const dir = dirname(program);
  for (const name of readdirSync(dir)) {
    const path = join(dir, name);
    // A binary whose unpacking was interrupted still has the suffix .part.
    const whole = name.replace(/\.part$/, "");
    const wasTried =
      TRIAL_SUFFIX.test(whole) && whole.replace(TRIAL_SUFFIX, "") === basename(program);
    if (wasTried && !kept.includes(path)) rmSync(path, { force: true });
  }
}

/** Returns `x86-64` or `arm64` from an ELF header, or undefined for any other file. */
export function architectureOf(head: Uint8Array): string | undefined {
  const isElf = Buffer.from(head.subarray(0, 4)).toString("latin1") === "\x7fELF";
  return isElf ? MACHINES[(head[18] ?? 0) | ((head[19] ?? 0) << 8)] : undefined;
}

export function ownArchitecture(): string {
  return arch() === "x64" ? "x86-64" : arch();
}

/**
 * Runs the binary to get its version.
 * @throws {ClusterError} with code `failed-precondition` if it cannot run on this host or is not an upgradable shoal
 * binary.
 */
export async function readBinaryVersion(path: string): Promise<BinaryVersion> {
  const refuse = (why: string, cause?: unknown) =>
    new ClusterError("failed-precondition", `The new binary does not run on this host: ${why}`, {
      cause,
    });
  let child: Bun.Subprocess<"ignore", "pipe", "pipe">;
  try {
    const env = { PATH: process.env["PATH"] ?? "" };
    const limits = { timeout: VERSION_TIMEOUT_MS, killSignal: "SIGKILL" } as const;
    child = Bun.spawn([path, "version", "--json"], {
      stdin: "ignore",
      stdout: "pipe",
      stderr: "pipe",
      env,
      ...limits,
    });
  } catch (error) {
    const why = reasonOf(error);
    throw refuse(
      /EACCES/.test(why) ? `the file is not executable; run chmod +x ${path}` : why,
      error,
    );
  }
  const [said, complaint] = await Promise.all([
    new Response(child.stdout).text(),
    new Response(child.stderr).text(),
  ]);
  const code = await child.exited;
  if (code !== 0) {
    const [line = ""] = complaint.trim().split("\n");
    const how = child.signalCode
      ? `it was killed by ${child.signalCode}`
      : `it exited with code ${code}`;
    throw refuse(`${how}${line === "" ? "" : ` (${line.slice(0, 300)})`}`);
  }
  try {
    return versionSchema.parse(JSON.parse(said));
  } catch (error) {
    throw refuse('"version --json" did not print a shoal version', error);
  }
}
