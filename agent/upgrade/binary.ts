/** The program that runs here: its file, by whose exchange a host is upgraded, and what it says of itself. */
import { readdirSync, rmSync, statSync } from "node:fs";
import { arch } from "node:os";
import { basename, dirname, join } from "node:path";
import { z } from "zod";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import { OWN_LEVEL } from "../../core/store/levels.ts";
import { VERSION } from "../host/version.ts";

/** What `shoal version --json` says. */
export type ProgramVersion = { version: string; commit: string; level: number };
export const versionSchema = z.object({
  version: z.string().max(100),
  commit: z.string().max(100),
  level: z.int().min(1),
} satisfies { [K in keyof ProgramVersion]: z.ZodType });

/** The running program's own file, also when its name was given to another one. */
export const OWN_FILE = "/proc/self/exe";
/** Of a program that is tried, or was and runs since: its name ends with the beginning of its SHA-256. */
const TRIED_SUFFIX = /\.[0-9a-f]{12}$/;
const VERSION_TIMEOUT_MS = 30_000;
/** Of the ELF header. Source: elf(5), e_machine. */
const MACHINES: Record<number, string> = { 62: "x86-64", 183: "arm64" };

export const ownVersion = (): ProgramVersion => ({ ...VERSION, level: OWN_LEVEL });

/**
 * Where whoever starts the agent expects its program. Undefined for one that runs from its sources, which is not a
 * file that could be exchanged.
 */
export function programPath(): string | undefined {
  if (!Bun.main.startsWith("/$bunfs/")) return undefined;
  return process.execPath.replace(TRIED_SUFFIX, "");
}

export function triedPath(program: string, sha256: string): string {
  return `${program}.${sha256.slice(0, 12)}`;
}

export function isSameFile(one: string, other: string): boolean {
  const [a, b] = [one, other].map((path) => statSync(path, { throwIfNoEntry: false }));
  return a !== undefined && a.ino === b?.ino && a.dev === b.dev;
}

/** Removes programs that were tried beside this one, but for those in `kept`. */
export function sweepTried(program: string, kept: readonly string[]): void {
  const dir = dirname(program);
  for (const name of readdirSync(dir)) {
    const path = join(dir, name);
    // One that was cut off while it was unpacked has another ending.
    const whole = name.replace(/\.part$/, "");
    const wasTried =
      TRIED_SUFFIX.test(whole) && whole.replace(TRIED_SUFFIX, "") === basename(program);
    if (wasTried && !kept.includes(path)) rmSync(path, { force: true });
  }
}

/** `x86-64`, `arm64`; undefined for what is no program of Linux that we know. */
export function architectureOf(head: Uint8Array): string | undefined {
  const isElf = Buffer.from(head.subarray(0, 4)).toString("latin1") === "\x7fELF";
  return isElf ? MACHINES[(head[18] ?? 0) | ((head[19] ?? 0) << 8)] : undefined;
}

export function ownArchitecture(): string {
  return arch() === "x64" ? "x86-64" : arch();
}

/** @throws {ClusterError} failed-precondition when the file cannot be run here, or is no shoal that can be carried. */
export async function askVersion(path: string): Promise<ProgramVersion> {
  const refuse = (why: string, cause?: unknown) =>
    new ClusterError("failed-precondition", `The new program does not run here: ${why}`, { cause });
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
    throw refuse(/EACCES/.test(why) ? `it may not be run: chmod +x ${path}` : why, error);
  }
  const [said, complaint] = await Promise.all([
    new Response(child.stdout).text(),
    new Response(child.stderr).text(),
  ]);
  const code = await child.exited;
  if (code !== 0) {
    const [line = ""] = complaint.trim().split("\n");
    const how = child.signalCode ? `it was ended by ${child.signalCode}` : `it exits with ${code}`;
    throw refuse(`${how}${line === "" ? "" : ` (${line.slice(0, 300)})`}`);
  }
  try {
    return versionSchema.parse(JSON.parse(said));
  } catch (error) {
    throw refuse("it does not say its version as a shoal does", error);
  }
}
