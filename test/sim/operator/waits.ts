/** Checks that a wait for a decision about data is both in `shoal why` and in an alert. */
import { whyReport } from "../../../agent/api/routes/monitoring/why.ts";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import { assess } from "./traffic.ts";
import type { Sim } from "./types.ts";

/** A task keeps its message until the planners have seen the latest change. */
const PLANNED_MS = 1_000;
/** An alert has been confirmed after this time. */
const CONFIRM_MS = 10 * 60_000;

/** Returns the texts of the alerts that would fire if nothing changed. */
function comingAlerts(sim: Sim): string[] {
  const { history } = assess(sim.view, sim.nowMs() + CONFIRM_MS);
  const { firing } = assess(sim.view, sim.nowMs() + 2 * CONFIRM_MS, history);
  return [...firing.values()].map(({ alert }) => `${alert.reason} ${alert.remedy}`);
}

function findHidden(sim: Sim): string[] {
  const undecided = findUndecided(sim.view, sim.view.volumes(), sim.nowMs());
  return sim.view.services().flatMap(({ id, spec }) => {
    const { pending, notes } = whyReport(sim.view, spec.Name, sim.nowMs());
    const reasons = pending.map(({ reason }) => reason);
    const own = undecided.filter(({ service }) => service.id === id);
    if (own.length > 0)
      return own
        .filter(({ fix }) => ![...reasons, ...notes].some((it) => it.includes(fix)))
        .map(({ text }) => `shoal why ${spec.Name} lacks the remedy of an alert: ${text}`);
    const commands = reasons.join().match(/shoal volume accept \S+ --node [\w-]+/g) ?? [];
    if (commands.length === 0) return [];
    // The alert may be that of a service on the same volume, or name another of this one's waits first.
    const isShown = (alert: string) => [...commands, ...reasons].some((it) => alert.includes(it));
    return comingAlerts(sim).some(isShown)
      ? []
      : `${spec.Name} waits without an alert: ${reasons.join(". ")}`;
  });
}

export function checkWaits(sim: Sim): void {
  const found = findHidden(sim);
  if (found.length === 0) return;
  setTimeout(() => {
    const lasting = findHidden(sim).find((it) => found.includes(it));
    if (lasting !== undefined) sim.violation("hidden-wait", lasting);
  }, PLANNED_MS);
}
