/**
 * Takes this node's tasks out of service before the host reboots or powers off (core/dispatcher/DESIGN.md). Every wait
 * is bounded, and the tasks are stopped even if no manager is reachable.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { ShutdownPhase, ShutdownProgress } from "../../../core/objects/host-shutdown.ts";
import { sendShutdownNotice } from "../session/shutdown-notice.ts";
import type { Lifecycle } from "./context.ts";
import { knownManagers } from "./member.ts";
import { type Member, otherManagers } from "./state.ts";

/**
 * How long to wait for the leader to respond, or to record this node's new shutdown phase. This is longer than a leader
 * election.
 */
const LEADER_TIMEOUT_MS = 5_000;
/**
 * The longest wait for tasks to leave the load balancers. It leaves time for an external proxy that polls for changes.
 */
const DRAIN_WAIT_MS = 30_000;
/**
 * How long to wait after notifying a leader that runs an older release. Such a leader does not report when it has
 * removed this node's tasks from the load balancers.
 */
const LEGACY_DRAIN_MS = 2_000;
/**
 * How long a cluster's only manager keeps running after its own tasks have stopped. The delay lets it start the
 * replacement tasks that were waiting for those tasks to stop.
 */
const HANDOVER_MS = 1_000;
const POLL_MS = 200;

type Outcome = "done" | "timeout" | "no-leader" | "old-leader";

export async function shutDownTasks(lifecycle: Lifecycle): Promise<void> {
  const { now, log } = lifecycle;
  const { state } = now;
  if (state.type !== "member" && state.type !== "locked") return;
  log.info("The host is shutting down: taking this node's tasks out of service");
  const outcome = state.type === "member" ? await withdrawTasks(lifecycle, state) : "no-leader";
  const stillRunning = await state.local.stopTasks();
  if (stillRunning.length === 0) log.info("Stopped this node's tasks for the host shutdown");
  else {
    log.warn(
      { containers: stillRunning },
      "Failed to stop all tasks before the host shuts down: systemd will kill the remaining containers",
    );
  }
  const isOnlyManager = state.type === "member" && otherManagers(state.identity).length === 0;
  if (outcome === "timeout" && isOnlyManager) await Bun.sleep(HANDOVER_MS);
}

/**
 * Waits for replacement tasks to start on other nodes, and then for this node's tasks to leave the load balancers.
 * Returns the outcome of the first wait.
 */
async function withdrawTasks(lifecycle: Lifecycle, member: Member): Promise<Outcome> {
  const outcome = await runPhase(lifecycle, member, "moving");
  if (outcome === "old-leader") {
    // A leader on an older release does not support graceful shutdown. Send it a shutdown notice instead. It then marks
    // this node down, removes its tasks from the load balancers and replaces them.
    member.session?.close();
    const managers = otherManagers(member.identity);
    await sendShutdownNotice({
      pool: member.pool,
      managers,
      farewell: "shuts-down",
      log: lifecycle.log,
    });
    await Bun.sleep(LEGACY_DRAIN_MS);
  } else if (outcome === "no-leader") announce(member, "stopping");
  else await runPhase(lifecycle, member, "stopping");
  return outcome;
}

function announce(member: Member, phase: ShutdownPhase): void {
  member.shutdown = phase;
  member.session?.descriptionChanged();
}

/** Tells the leader that this node has entered the shutdown `phase`, and waits until the leader has done its part. */
async function runPhase(
  lifecycle: Lifecycle,
  member: Member,
  phase: ShutdownPhase,
): Promise<Outcome> {
  const { log } = lifecycle;
  const startedMs = performance.now();
  let lastLoggedServices = "";
  announce(member, phase);
  for (;;) {
    let progress: ShutdownProgress;
    try {
      progress = await lifecycle.ask(
        "shutdown-progress",
        {},
        LEADER_TIMEOUT_MS,
        knownManagers(member),
      );
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      if (error.code === "not-implemented") return "old-leader";
      log.warn({ err: error.message }, NO_LEADER);
      return "no-leader";
    }
    const { services } = progress;
    const waitedMs = Math.round(performance.now() - startedMs);
    if (progress.phase !== phase) {
      if (waitedMs >= LEADER_TIMEOUT_MS) {
        log.warn({ err: `the leader did not store the phase "${phase}"` }, NO_LEADER);
        return "no-leader";
      }
    } else if (services.length === 0) return "done";
    else if (waitedMs >= (phase === "moving" ? progress.waitMs : DRAIN_WAIT_MS)) {
      log.warn({ services, waitedMs }, TIMED_OUT[phase]);
      return "timeout";
    } else if (services.join() !== lastLoggedServices) {
      lastLoggedServices = services.join();
      log.info({ services }, WAITING[phase]);
    }
    await Bun.sleep(POLL_MS);
  }
}

const NO_LEADER =
  "Failed to coordinate the host shutdown with the leader: stopping this node's tasks without replacements";
const WAITING: Record<ShutdownPhase, string> = {
  moving: "Waiting for replacement tasks on other nodes before the host shuts down",
  stopping: "Waiting for this node's tasks to be removed from all load balancers",
};
const TIMED_OUT: Record<ShutdownPhase, string> = {
  moving:
    "Replacement tasks were not running in time: continuing the host shutdown. To wait longer, set the node label shoal.shutdown-wait",
  stopping: "Tasks did not finish draining in time: continuing the host shutdown",
};
