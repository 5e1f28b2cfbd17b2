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

/** How long the leader may be unreachable, or may take to store a new phase. An election takes less time. */
const LEADER_TIMEOUT_MS = 5_000;
/** The longest wait for tasks to leave the load balancers. It covers the drain time behind a polling proxy. */
const DRAIN_WAIT_MS = 30_000;
/** A leader of an earlier release reports no progress, so its withdrawal of the endpoints gets this long. */
const LEGACY_DRAIN_MS = 2_000;
/** How long the only manager keeps running after its tasks have stopped, to start the replacements that waited. */
const HANDOVER_MS = 1_000;
const POLL_MS = 200;

type Outcome = "done" | "timeout" | "no-leader" | "old-leader";

export async function shutDownTasks(life: Lifecycle): Promise<void> {
  const { now, log } = life;
  const { state } = now;
  if (state.type !== "member" && state.type !== "locked") return;
  log.info("The host is shutting down: taking this node's tasks out of service");
  const outcome = state.type === "member" ? await withdrawTasks(life, state) : "no-leader";
  const left = await state.local.stopTasks();
  if (left.length === 0) log.info("Stopped this node's tasks for the host shutdown");
  else {
    log.warn(
      { containers: left },
      "Failed to stop all tasks before the host shuts down: systemd will kill the remaining containers",
    );
  }
  const isOnlyManager = state.type === "member" && otherManagers(state.identity).length === 0;
  if (outcome === "timeout" && isOnlyManager) await Bun.sleep(HANDOVER_MS);
}

/** Runs both phases, and returns the outcome of the wait for replacements. */
async function withdrawTasks(life: Lifecycle, member: Member): Promise<Outcome> {
  const moved = await runPhase(life, member, "moving");
  if (moved === "old-leader") {
    // That leader withdraws the endpoints and replaces the tasks when it marks the node down.
    member.session?.close();
    const managers = otherManagers(member.identity);
    await sendShutdownNotice({
      pool: member.pool,
      managers,
      farewell: "shuts-down",
      log: life.log,
    });
    await Bun.sleep(LEGACY_DRAIN_MS);
  } else if (moved === "no-leader") announce(member, "stopping");
  else await runPhase(life, member, "stopping");
  return moved;
}

function announce(member: Member, phase: ShutdownPhase): void {
  member.shutdown = phase;
  member.session?.descriptionChanged();
}

/** Reports the phase to the leader, and waits until the leader has finished it. */
async function runPhase(life: Lifecycle, member: Member, phase: ShutdownPhase): Promise<Outcome> {
  const { log } = life;
  const startedMs = performance.now();
  let awaited = "";
  announce(member, phase);
  for (;;) {
    let progress: ShutdownProgress;
    try {
      progress = await life.ask("shutdown-progress", {}, LEADER_TIMEOUT_MS, knownManagers(member));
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
    } else if (services.join() !== awaited) {
      awaited = services.join();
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
