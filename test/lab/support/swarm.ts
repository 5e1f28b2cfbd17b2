/** Forms the swarm that most lab tests start with. */
import type { Lab } from "../../../scripts/lab/lab.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";

/** The default heartbeat period. */
const HEARTBEAT_MS = 1_000;
/** Upper limit even on a very busy machine, because tests wait for heartbeats to time out. */
const HEARTBEAT_MS_MAX = 5_000;

/**
 * Returns flags that scale the heartbeat period to this machine's speed, so that a slow agent restart or a late
 * heartbeat does not mark a node down.
 */
export function heartbeatFlags(): string[] {
  return ["--dispatcher-heartbeat", `${heartbeatMs() / 1_000}s`];
}

let chosenMs: number | undefined;
/**
 * Returns the heartbeat period of `heartbeatFlags`. It is chosen once, so that it stays the same for a whole test file.
 */
export function heartbeatMs(): number {
  chosenMs ??= Math.min(Math.ceil(scaledForLoad(HEARTBEAT_MS) / 1_000) * 1_000, HEARTBEAT_MS_MAX);
  return chosenMs;
}

/**
 * Scales a deadline that includes failure detection. `ms` is the deadline with the default heartbeat on an idle
 * machine.
 */
export function scaledDetectionMs(ms: number): number {
  return Math.max(scaledForLoad(ms), (ms * heartbeatMs()) / HEARTBEAT_MS);
}

/** Initialises a swarm on host 1 and joins the following hosts with the given roles. */
export async function formSwarm(lab: Lab, ...roles: ("manager" | "worker")[]): Promise<void> {
  const first = lab.host(1);
  await first.docker("swarm", "init", "--advertise-addr", first.address, ...heartbeatFlags());
  for (const [index, role] of roles.entries()) {
    const token = await first.docker("swarm", "join-token", "-q", role);
    const host = lab.host(index + 2);
    await host.docker("swarm", "join", "--token", token, `${first.address}:2377`);
  }
}
