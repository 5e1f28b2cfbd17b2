/**
 * Delays the agent's stop at shutdown until the other units that use Docker have stopped, so that their stop commands
 * can still use the cluster. Those units and the agent are all ordered after docker.service, so systemd would stop them
 * in parallel.
 */
import { waitUntil } from "../../../net/wait.ts";
import { type Job, listJobs, unitProperty } from "./systemctl.ts";
import { AGENT_UNIT, STOP_ORDER_UNIT } from "./units.ts";

/** The timeout is systemd's default stop timeout. */
const STOP_WAIT = { periodMs: 100, timeoutMs: 90_000 };
/** Between two jobs none is running for an instant, so one such poll does not prove that the units are blocked. */
const BLOCKED_POLLS = 5;

/** Returns the units that had not stopped when the wait ended. */
export async function waitForDockerUsers(): Promise<string[]> {
  const users = new Set((await unitProperty("docker.service", "Before")).split(" "));
  users.delete(AGENT_UNIT);
  const isStoppingUser = (job: Job) => job.type === "stop" && users.has(job.unit);
  let blockedPolls = 0;
  const listRemaining = async () => {
    const jobs = await listJobs();
    const remaining = jobs.filter(isStoppingUser).map((job) => job.unit);
    // If only this job is running, the remaining units wait for the agent, for example with Before=shoal.service.
    const isBlocked = jobs.every((job) => job.state !== "running" || job.unit === STOP_ORDER_UNIT);
    blockedPolls = isBlocked ? blockedPolls + 1 : 0;
    return blockedPolls >= BLOCKED_POLLS ? [] : remaining;
  };
  return waitUntil(STOP_WAIT, listRemaining, (units) => units.length === 0);
}
