/** Asks systemd whether an agent that is not listening will be back soon. */
import { ClusterError } from "../../../core/errors.ts";
import { hasSystemd, listJobs, unitProperty } from "../../platform/host/systemctl.ts";
import { AGENT_UNIT } from "../../platform/host/units.ts";

/** Concurrent requests share one query for this long. */
const CACHE_MS = 250;

/** `unknown` covers a crashed agent and a host without systemd. */
export type AgentUnitState = "starting" | "stopped" | "unknown";

let cached: { atMs: number; state: Promise<AgentUnitState> } | undefined;

export function agentUnitState(): Promise<AgentUnitState> {
  const nowMs = performance.now();
  if (!cached || nowMs - cached.atMs > CACHE_MS) cached = { atMs: nowMs, state: query() };
  return cached.state;
}

async function query(): Promise<AgentUnitState> {
  if (!hasSystemd()) return "unknown";
  try {
    const job = (await listJobs()).find(({ unit }) => unit === AGENT_UNIT);
    if (job) return job.type === "stop" ? "stopped" : "starting";
    return (await unitProperty(AGENT_UNIT, "ActiveState")) === "inactive" ? "stopped" : "unknown";
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return "unknown";
  }
}
