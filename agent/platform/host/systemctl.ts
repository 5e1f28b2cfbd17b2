/** Queries and controls systemd by running `systemctl`. */
import { existsSync } from "node:fs";
import { ClusterError } from "../../../core/errors.ts";

const TIMEOUT_MS = 30_000;

/** A queued or running job. `type` is start, stop, restart and so on; `state` is waiting or running. */
export type Job = { unit: string; type: string; state: string };

export function hasSystemd(): boolean {
  return existsSync("/run/systemd/system") && Bun.which("systemctl") !== null;
}

/**
 * Runs `systemctl` and returns its trimmed output.
 * @throws {ClusterError} with code `unavailable` if it fails or times out.
 */
export async function systemctl(...args: string[]): Promise<string> {
  const child = Bun.spawn(["systemctl", ...args], {
    stdio: ["ignore", "pipe", "pipe"],
    timeout: TIMEOUT_MS,
  });
  const [stdout, stderr] = await Promise.all([child.stdout.text(), child.stderr.text()]);
  if ((await child.exited) === 0) return stdout.trim();
  const reason = stderr.trim() || `it exited with ${child.signalCode ?? child.exitCode}`;
  throw new ClusterError("unavailable", `Failed to run "systemctl ${args.join(" ")}": ${reason}`);
}

export async function listJobs(): Promise<Job[]> {
  const table = await systemctl("list-jobs", "--no-legend", "--full");
  return table.split("\n").flatMap((row) => {
    const [, unit, type, state] = /^\s*\d+\s+(\S+)\s+(\S+)\s+(\S+)/.exec(row) ?? [];
    return unit && type && state ? [{ unit, type, state }] : [];
  });
}

export function unitProperty(unit: string, name: string): Promise<string> {
  return systemctl("show", "--value", `--property=${name}`, unit);
}
