/** Decides when an alert has lasted long enough to be sent, and has been absent long enough to be resolved. */
import type { NotifiedAlert } from "../../../../core/objects/notification.ts";
import type { Alert, HealthReport } from "../health/alert.ts";

/** The delay lets a failure's consequences appear, so that they are sent together with their cause. */
const FIRE_AFTER_MS = 10_000;
/** A consequence outlasts its cause while it recovers, for example while the tasks of a returned node start. */
const FIRE_AFTER_CAUSE_MS = 60_000;
const RESOLVE_AFTER_MS = 15_000;
const RESOLVE_AFTER_MS_MAX = 8 * 60_000;
/** A new leader's first reports can lack alerts, because the nodes are still reconnecting. */
const RESOLVE_INHERITED_AFTER_MS = 30_000;
/** An alert that returns within this period is flapping. */
const FORGET_AFTER_MS = 30 * 60_000;

type Tracked = {
  kind: string;
  subjectId: string;
  /** How long the alert has been a root cause, without the gaps in which it was absent. */
  rootMs: number;
  fireAfterMs: number;
  resolveAfterMs: number;
  /** How long the alert has been known to be absent. Undefined while it is present. */
  absentMs: number | undefined;
};

export type Damper = {
  /** Takes the next report. `notified` lists the alerts that some destination believes to be firing. */
  observe(report: HealthReport, notified: readonly NotifiedAlert[], monotonicMs: number): void;
  isFiring(alertId: string): boolean;
  isResolved(alertId: string): boolean;
};

const hasFired = ({ rootMs, fireAfterMs }: Tracked) => rootMs >= fireAfterMs;
const hasResolved = ({ absentMs = 0, resolveAfterMs }: Tracked) => absentMs >= resolveAfterMs;

export function createDamper(): Damper {
  const alerts = new Map<string, Tracked>();
  let observedAtMs: number | undefined;

  const track = ({ id, kind, subject }: Pick<NotifiedAlert, "id" | "kind" | "subject">) => {
    const tracked: Tracked = {
      kind,
      subjectId: subject.id,
      rootMs: 0,
      fireAfterMs: FIRE_AFTER_MS,
      resolveAfterMs: RESOLVE_AFTER_MS,
      absentMs: undefined,
    };
    alerts.set(id, tracked);
    return tracked;
  };

  const notePresent = (alert: Alert, elapsedMs: number) => {
    const old = alerts.get(alert.id);
    const tracked = old && !hasResolved(old) ? old : track(alert);
    if (tracked === old) tracked.rootMs += elapsedMs;
    if (old) {
      const isFlapping = old.absentMs !== undefined && hasFired(old);
      const delayMs = old.resolveAfterMs * (isFlapping ? 2 : 1);
      tracked.resolveAfterMs = Math.min(delayMs, RESOLVE_AFTER_MS_MAX);
    }
    tracked.kind = alert.kind;
    tracked.absentMs = undefined;
    return tracked;
  };

  return {
    observe: (report, notified, monotonicMs) => {
      const elapsedMs = monotonicMs - (observedAtMs ?? monotonicMs);
      observedAtMs = monotonicMs;
      const present = new Set<string>();
      for (const root of report.alerts) {
        present.add(root.id);
        notePresent(root, elapsedMs);
        for (const consequence of root.consequences) {
          present.add(consequence.id);
          Object.assign(notePresent(consequence, 0), {
            rootMs: 0,
            fireAfterMs: FIRE_AFTER_CAUSE_MS,
          });
        }
      }
      const notifiedIds = new Set(notified.map(({ id }) => id));
      for (const alert of notified) {
        if (!alerts.has(alert.id)) track(alert).resolveAfterMs = RESOLVE_INHERITED_AFTER_MS;
      }
      const unknown = new Set(
        report.unknown.flatMap(({ kinds, subject }) =>
          kinds.map((kind) => (subject ? `${kind} ${subject.id}` : kind)),
        ),
      );
      for (const [id, tracked] of alerts) {
        if (present.has(id)) continue;
        const { kind, subjectId, absentMs } = tracked;
        const isUnknown = unknown.has(kind) || unknown.has(`${kind} ${subjectId}`);
        if (isUnknown && notifiedIds.has(id) && !hasResolved(tracked)) tracked.absentMs = undefined;
        else tracked.absentMs = absentMs === undefined ? 0 : absentMs + elapsedMs;
        if ((absentMs ?? 0) >= FORGET_AFTER_MS && !notifiedIds.has(id)) alerts.delete(id);
      }
    },
    isFiring: (id) => {
      const tracked = alerts.get(id);
      return tracked !== undefined && hasFired(tracked);
    },
    isResolved: (id) => {
      const tracked = alerts.get(id);
      return tracked !== undefined && hasResolved(tracked);
    },
  };
}
