/** Decides which findings fire, given the previous evaluation, and records what the next evaluation needs. */
import type { OverviewService } from "../../../specs/overview.ts";
import type { Alert } from "./alert.ts";
import {
  type AlertMemory,
  type CheckContext,
  type Finding,
  type HealthHistory,
  MINUTE_MS,
} from "./check.ts";

/** How long a consequence may outlast its cause, for example while a service starts again after its node is back. */
const RECOVERY_MS = 3 * MINUTE_MS;
/** How long a returning node may take to accept tasks. */
const PLACEMENT_MS = 30_000;
/** How long a problem may outlast the normal transition that explained it. */
const TRANSITION_MS = 10_000;

export type FiringAlert = { alert: Alert; causeId?: string };

/** Forgets the warnings that an update is repairing. The tasks that it restarts would seem to continue an outage. */
export function withoutRepaired(
  history: HealthHistory,
  services: readonly OverviewService[] = [],
): HealthHistory {
  const repaired = new Set(
    services.flatMap(({ id, update }) =>
      update?.state === "updating" || update?.state === "rollback_started" ? id : [],
    ),
  );
  return new Map(history.entries().filter(([, it]) => !it.isUp || !repaired.has(it.subjectId)));
}

/** Adds the findings that are not confirmed yet to `context.unknown`. */
export function settle(context: CheckContext): {
  firing: Map<string, FiringAlert>;
  history: HealthHistory;
} {
  const { findings, nowMs, history: before } = context;
  const firing = new Map<string, FiringAlert>();
  const history = new Map<string, AlertMemory>();
  const visited = new Set<string>();
  const outlasting = new Map<string, Alert>();

  /** Settles the finding after its causes. A cycle of causes ends at the finding that was visited first. */
  const isFiring = (id: string): boolean => {
    const finding = findings.get(id);
    if (finding && !visited.has(id)) {
      visited.add(id);
      settleOne(finding, finding.causeIds?.find(isFiring));
    }
    return firing.has(id);
  };

  const rootOf = (id: string): Alert | undefined => {
    const { alert, causeId } = firing.get(id) ?? {};
    return causeId !== undefined && firing.has(causeId) ? rootOf(causeId) : alert;
  };

  const settleOne = (finding: Finding, causeId: string | undefined) => {
    const {
      causeIds: _,
      isExpected,
      isUsual,
      isFinal,
      isUnplaced,
      isUp,
      nodeIds: _nodeIds,
      confirmMs = 0,
      ...alert
    } = finding;
    const { id, kind, subject, severity } = alert;
    const old = before.get(id);
    const wasFiring = old?.severity !== undefined;
    // An outage can pass through several kinds. A warning of another kind was another incident.
    const isAnother = old?.severity === "warning" && old.kind !== kind && "sinceMs" in alert;
    const isContinued = (wasFiring || confirmMs > 0) && !isAnother;
    const sinceMs = Math.min(
      alert.sinceMs ?? nowMs,
      (isContinued ? old?.sinceMs : undefined) ?? nowMs,
    );
    const { wasRoot, quietUntilMs = 0 } = old ?? {};
    const fire = (memory: Partial<AlertMemory>, parentId = causeId) => {
      history.set(id, {
        kind,
        subjectId: subject.id,
        sinceMs,
        severity,
        ...(isUp && { isUp }),
        ...memory,
      });
      const since = alert.sinceMs === undefined ? {} : { sinceMs };
      firing.set(id, {
        alert: { ...alert, ...since },
        ...(parentId === undefined ? {} : { causeId: parentId }),
      });
    };
    const hold = (untilMs: number) =>
      history.set(id, { kind, subjectId: subject.id, sinceMs, quietUntilMs: untilMs });

    // A node that is still down when the quorum returns is not recovering.
    const recovery = subject.type === "node" ? {} : { quietUntilMs: nowMs + RECOVERY_MS };
    const root = !wasRoot && nowMs < quietUntilMs ? old?.root : undefined;
    const isRootGone = root?.subject.type === "node" && !context.nodes.has(root.subject.id);
    const isOutlasting = root && wasFiring && severity === "critical";
    const isStuck = isFinal ?? (isUnplaced && nowMs >= quietUntilMs - RECOVERY_MS + PLACEMENT_MS);
    if (causeId !== undefined) {
      const cause = rootOf(causeId);
      fire(wasRoot ? { wasRoot } : { ...recovery, ...(cause && { root: cause }) });
    } else if (wasRoot || (isRootGone && !isExpected) || (isOutlasting && isStuck))
      fire({ wasRoot: true });
    else if (isOutlasting) {
      // The root's end would announce that the outage is over.
      fire({ quietUntilMs, root }, root.id);
      outlasting.set(root.id, root);
    } else if (isExpected) hold(Math.max(quietUntilMs, nowMs + TRANSITION_MS));
    else if (nowMs < quietUntilMs && !isFinal) hold(quietUntilMs);
    else if (confirmMs > 0 && nowMs - sinceMs < confirmMs) {
      hold(0);
      if (!isUsual)
        context.unknown.push({
          kinds: [kind],
          subject,
          reason: `Not confirmed yet: ${alert.title}`,
        });
    } else fire({ wasRoot: true });
  };

  for (const id of findings.keys()) isFiring(id);
  for (const { remedy: _, ...root } of outlasting.values().filter(({ id }) => !firing.has(id))) {
    // A crash loop outlasts its last exit by minutes, so those tasks may well be running.
    const isLooping = firing
      .values()
      .every((it) => it.causeId !== root.id || it.alert.kind === "crash-loop");
    const state = isLooping ? "have not stayed up for long enough" : "are not running again";
    const reason = `The cause has ended, but the services that it took down ${state} yet`;
    firing.set(root.id, { alert: { ...root, title: `Recovering: ${root.title}`, reason } });
  }
  for (const { id, nodeIds } of findings.values()) {
    const memory = history.get(id);
    if (memory && nodeIds) history.set(id, { ...memory, nodeIds });
  }
  keepMemories(context, history);
  return { firing, history };
}

/** Keeps the memory of alerts whose check could not run, and the recovery period of alerts that have just ended. */
function keepMemories(
  { history: before, unknown, nowMs }: CheckContext,
  history: Map<string, AlertMemory>,
): void {
  const unknownKeys = new Set(
    unknown.flatMap(({ kinds, subject }) => kinds.map((kind) => `${kind} ${subject?.id ?? ""}`)),
  );
  for (const [id, old] of before) {
    if (history.has(id)) continue;
    const { kind, subjectId, sinceMs, quietUntilMs = 0 } = old;
    const isUnknown = unknownKeys.has(`${kind} `) || unknownKeys.has(`${kind} ${subjectId}`);
    if (isUnknown && old.severity !== undefined) history.set(id, old);
    else if (nowMs < quietUntilMs)
      history.set(id, {
        kind,
        subjectId,
        sinceMs,
        quietUntilMs,
        ...(old.root && { root: old.root }),
      });
  }
}
