/** Judges the standby copy of a set, and says what to do about it. */
import { findAsideStandby } from "./advice.ts";
import type { StandbyPolicy } from "../objects/standby-copy.ts";
import type { StandbyStatus } from "../objects/standby-status.ts";
import { hostnameOf, moveCommand } from "../scheduler/home.ts";
import type { ClusterView } from "../store/view.ts";
import { acceptCommand } from "../volumes/loss.ts";
import { ageText, copyProblem, fenceProblem, type HeldCopy } from "./failover.ts";
import { failuresOf, inPlaceWait, isInPlace } from "./plan.ts";
import { groupOf, isSourceLost, operationsOn, sourceName, type StandbySet } from "./sets.ts";

/** How much longer than two intervals a copy may take before it counts as late. */
const LATE_MARGIN_MS = 30_000;

/** Returns the age from which a copy is late. */
const lateAfterMs = ({ intervalMs, ageMsMax }: StandbyPolicy) =>
  Math.min(2 * intervalMs + LATE_MARGIN_MS, ageMsMax);

/** What the leader has found out about a set's present assignment. All times are monotonic. */
export type SetFacts = {
  sinceMs: number;
  /** True once the standby's node has said whether it has a copy. */
  isKnown?: boolean;
  copy?: (HeldCopy & { takenAtMs: number | undefined }) | undefined;
  pass?: StandbyStatus["pass"];
  /** Present while a pass is running. */
  passing?: object | undefined;
  passProblem?: string | undefined;
  /** Why the standby's node could not run the slots, or why there is no such node. */
  targetProblem?: string | undefined;
  imageProblem?: string | undefined;
  /** Why no automatic failover has begun. */
  failoverProblem?: string | undefined;
};

type Verdict = Pick<StandbyStatus, "state"> & { reason?: string | undefined };

/** Describes the standby copy of a set. */
export function statusOf(
  view: ClusterView,
  set: StandbySet,
  facts: SetFacts,
  monotonicMs: number,
): StandbyStatus {
  const { takenAtMs } = facts.copy ?? {};
  const ageMs = takenAtMs === undefined ? undefined : Math.round(monotonicMs - takenAtMs);
  const { state, reason } = isSourceLost(view, set)
    ? { state: "needed" as const, reason: failoverAdvice(view, set, facts, ageMs) }
    : verdictOn(view, set, facts, { ageMs, knownMs: monotonicMs - facts.sinceMs });
  return {
    sourceId: set.sourceId,
    volumes: set.names,
    slots: set.owners.map(({ service, slot }) => ({
      serviceId: service.id,
      serviceName: service.spec.Name,
      slot,
    })),
    ...(set.standby && { nodeId: set.standby.nodeId }),
    ...(ageMs !== undefined && { ageMs }),
    state,
    ...(reason !== undefined && { reason }),
    knownMs: Math.round(monotonicMs - facts.sinceMs),
    ...((facts.passing ?? operationsOn(view, set)[0]) && { isWorking: true }),
    ...(facts.pass && { pass: facts.pass }),
  };
}

function verdictOn(
  view: ClusterView,
  set: StandbySet,
  { copy, isKnown, passProblem, targetProblem, imageProblem }: SetFacts,
  { ageMs, knownMs }: { ageMs: number | undefined; knownMs: number },
): Verdict {
  const [operation] = operationsOn(view, set);
  const working = operation && `an operation to ${operation.title} is running`;
  const stale = operation ? undefined : set.records.find((it) => it.stale);
  if (stale?.stale?.reason === "incomplete")
    return {
      state: "missing",
      reason: `volume ${stale.name} on ${stale.hostname} is incomplete: repeat the restore or move that wrote it, or delete it with "shoal volume rm ${stale.name} --node ${stale.hostname} --force" (see "shoal volume ls" for other copies)`,
    };
  if (stale)
    return {
      state: "missing",
      reason: `volume ${stale.name} on ${stale.hostname} is stale: move the slot to its current data (see "shoal volume ls"), or keep this copy with "${acceptCommand(stale)} --force"`,
    };
  if (groupOf(set) === undefined) {
    const host = sourceName(set);
    if (!view.node(set.sourceId)?.hasPool)
      return {
        state: "missing",
        reason: `node ${host} has no pool: prepare it with "shoal pool create --node ${host} --size SIZE"`,
      };
    const [failed] = failuresOf(view, set, isInPlace);
    if (failed) return { state: "missing", reason: `cannot ${failed.title}: ${failed.message}` };
    const wait = inPlaceWait(view, set);
    const reason =
      working ?? `its volumes move into the pool of ${host}${wait ? ` after ${wait}` : ""}`;
    return { state: "preparing", reason };
  }
  const target = view.node(set.standby?.nodeId ?? "");
  // A node that is away for a moment, as for a reboot, only makes its copy late.
  const isAway = target && target.status.state !== "ready";
  const obstacle = isAway ? undefined : (targetProblem ?? imageProblem);
  if (obstacle !== undefined) return { state: "missing", reason: obstacle };
  const cause = isAway
    ? `node ${hostnameOf(view, target.id)} is ${target.status.state}`
    : passProblem;
  if (!copy || copyProblem(copy, set.records, undefined) !== undefined) {
    const isFailing = cause !== undefined && knownMs > LATE_MARGIN_MS;
    const progress = isKnown ? "the first copy is in progress" : "its node has not been asked yet";
    return { state: isFailing ? "missing" : "preparing", reason: cause ?? working ?? progress };
  }
  if ((ageMs ?? Infinity) <= lateAfterMs(set.policy)) return { state: "current" };
  return {
    state: "late",
    reason:
      cause ??
      working ??
      "a pass takes longer than the interval: check the disks and the network, or raise the interval",
  };
}

function adviceWithoutCopy(view: ClusterView, set: StandbySet): string {
  const { records, owners, sourceId } = set;
  const node = view.node(sourceId);
  const lost = node && node.status.state !== "down" && records.find(({ loss }) => loss);
  const last = lost
    ? `go on without its data with "${acceptCommand(lost)} --force"`
    : `move the slot without its data with "${moveCommand(owners[0]?.service.spec.Name ?? "", owners[0]?.slot ?? 1)} --force"`;
  const first = node ? `bring the data on ${sourceName(set)} back, ` : "";
  return `${first}restore a backup (see "shoal volume snapshots"), or ${last}`;
}

function failoverAdvice(
  view: ClusterView,
  set: StandbySet,
  { copy, isKnown, failoverProblem }: SetFacts,
  ageMs: number | undefined,
): string {
  const [operation] = operationsOn(view, set);
  if (operation) return `an operation to ${operation.title} is running: ${operation.message}`;
  if (!set.standby) return `it has no standby copy: ${adviceWithoutCopy(view, set)}`;
  const { records, policy, owners } = set;
  const aside = records.flatMap((it) => findAsideStandby(view, it) ?? []);
  if (aside[0])
    return `${aside[0].hostname} has set its standby copy aside as ${aside.map(({ name }) => name).join(" and ")}: mount that instead and move the slot there, ${adviceWithoutCopy(view, set)}`;
  const unusable = isKnown ? copyProblem(copy, records, undefined) : undefined;
  if (unusable !== undefined) return `${unusable}: ${adviceWithoutCopy(view, set)}`;
  const age = copy ? `is ${ageText(ageMs)}` : "has not been reached";
  const found = `its standby copy on ${hostnameOf(view, set.standby.nodeId)} ${age}`;
  const command = `shoal slots failover ${owners[0]?.service.spec.Name} ${owners[0]?.slot}`;
  const isTooOld = copy !== undefined && (ageMs ?? Infinity) > policy.ageMsMax;
  if (fenceProblem(view, set) !== undefined)
    return `${found}, and no lease stops its task: power ${sourceName(set)} off, and run "${command} --force"`;
  if (isTooOld) return `${found}, which is above the limit: promote it with "${command} --force"`;
  if (!policy.isAutomatic) return `${found}: promote it with "${command}"`;
  if (failoverProblem === undefined) return `${found}, and is promoted once the lease has expired`;
  return `${found}, but cannot be promoted automatically: ${failoverProblem}. See "${command}"`;
}
