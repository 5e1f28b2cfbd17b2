/**
 * Ends the containers in which backups and restores use a volume. They stop with their input, but live restore keeps
 * that open across a restart of the engine. restic would then save files that a task has begun to change again.
 */
import { readFileSync } from "node:fs";
import { z } from "zod";
import { waitUntil } from "../../../net/wait.ts";
import { SANDBOX_LABEL } from "../host/engine-labels.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine } from "./client.ts";
import { engineRejected } from "./errors.ts";

export const ENGINE_WAIT = { periodMs: 250, timeoutMs: 60 * 60_000 };

/** The value of the label on a backup for which the volumes' writers have been stopped. */
export const STOPPED_BACKUP = "stopped";

const listSchema = z.array(z.object({ Id: z.string(), Created: z.number() }));
const processSchema = z.object({ Id: z.string(), State: z.object({ Pid: z.number() }) });

type Client = Pick<Engine, "getJson" | "request">;

/** Returns a function that kills the running container without the engine, and reports whether it could. */
export async function killerOf(engine: Client, ref: string): Promise<() => boolean> {
  const { Id, State } = checkShape(await engine.getJson(`/containers/${ref}/json`), processSchema);
  return () => {
    try {
      const isOwn = State.Pid > 1 && readFileSync(`/proc/${State.Pid}/cgroup`, "utf8").includes(Id);
      return isOwn && process.kill(State.Pid, "SIGKILL");
    } catch {
      // It has ended, or runs on another host.
      return false;
    }
  };
}

/**
 * Removes those that match every given filter.
 * @throws {ClusterError} if the engine fails.
 */
export async function removeStrayJobs(
  engine: Client,
  {
    value,
    volumes,
    beforeMs = Infinity,
  }: { value?: string; volumes?: string[]; beforeMs?: number },
): Promise<void> {
  if (volumes?.length === 0) return;
  const label = [value === undefined ? SANDBOX_LABEL : `${SANDBOX_LABEL}=${value}`];
  const filters = { label, ...(volumes && { volume: volumes }) };
  const path = `/containers/json?all=1&filters=${encodeURIComponent(JSON.stringify(filters))}`;
  for (const { Id, Created } of checkShape(await engine.getJson(path), listSchema)) {
    if (Created * 1_000 >= beforeMs) continue;
    const response = await engine.request(`/containers/${Id}?force=1&v=1`, { method: "DELETE" });
    const text = await response.text();
    if (response.ok || [404, 409].includes(response.status)) continue;
    // A killed backup that hangs on its repository's disk reads no further file. A restore could still finish a write.
    if (value === STOPPED_BACKUP && (await killerOf(engine, Id))()) continue;
    throw engineRejected(
      response.status,
      `cannot end container ${Id.slice(0, 12)} of an earlier backup or restore: check that the disks of its volumes and repository respond (${text.trim()})`,
    );
  }
}

/** Removes those of earlier agents as soon as the engine responds. Never rejects. */
export async function removeFormerJobs(engine: Client): Promise<void> {
  const attempt = () =>
    removeStrayJobs(engine, { beforeMs: Date.now() - process.uptime() * 1_000 }).then(
      () => true,
      () => false,
    );
  await waitUntil(ENGINE_WAIT, attempt);
}
