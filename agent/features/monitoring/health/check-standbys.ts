/** Checks that replicas could fail over, and tells users when one has. It extends the alerts of earlier checks. */
import type { StandbyStatus } from "../../../../core/objects/standby-status.ts";
import { capitalize, showDuration } from "../../../../core/text.ts";
import {
  addFinding,
  type CheckContext,
  DAY_MS,
  type Finding,
  MINUTE_MS,
  nodeAlertId,
  nodeSubject,
  serviceAlertId,
  wasFiring,
} from "./check.ts";
import { notReported } from "./check-capacity.ts";
import type { StandbySlot } from "./observations.ts";
import { hasLeft } from "./status.ts";

/** Covers a reboot of either node, and the first pass after it. */
const GRACE_MS = 3 * MINUTE_MS;
/** The first copy waits for an update of its service, whose progress deadline is 10 minutes by default. */
const PREPARING_MS = 15 * MINUTE_MS;
/** Longer than the leader waits between two attempts. */
const FAILURE_SHOWN_MS = 120 * MINUTE_MS;

/** The agent mounts a missing pool within 30 s. */
const MOUNT_MS = MINUTE_MS;

/** `isDue` is false while a normal transition may explain the problem. */
type Problem = Pick<Finding, "title" | "reason" | "confirmMs"> & { isDue: boolean };

export function checkStandbys(context: CheckContext): void {
  const { nowMs, observations } = context;
  const { standbySlots = [], standbys, failovers = [], problems } = observations;
  checkPools(context);
  for (const slot of standbySlots) {
    const { subject, nodeId, failure } = slot;
    const name = `${subject.name}.${slot.slot}`;
    const status = standbys?.find(
      ({ sourceId, slots }) =>
        sourceId === nodeId &&
        slots.some((it) => it.serviceId === subject.id && it.slot === slot.slot),
    );
    const advice = status?.state === "needed" ? `${name}: ${status.reason}` : slot.hint;
    if (advice !== undefined) putFirst(context, subject.id, advice);
    if (!standbys) {
      const cause = problems?.standbys === undefined ? "" : `: ${problems.standbys}`;
      const reason = `The leader has not reported the standby copies${cause}`;
      context.unknown.push({ kinds: ["standby"], subject, reason });
    }
    let problem = standbys && problemOf(name, slot, status, nowMs);
    if (!problem?.isDue && failure && nowMs - failure.atMs < FAILURE_SHOWN_MS) {
      const title = `An automatic move of ${name} has failed`;
      problem = { title, reason: failure.text, isDue: true };
    }
    if (!problem) continue;
    const { isDue, reason, ...rest } = problem;
    const id = `standby/${subject.id}/${slot.slot}`;
    const causeIds = [nodeId, status?.nodeId].flatMap((it) => (it ? nodeAlertId(it) : []));
    // An expected finding starts no alert, but continues one. So a new leader's `preparing` resolves nothing.
    addFinding(context, {
      id,
      kind: "standby",
      severity: "warning",
      subject,
      reason: capitalize(reason),
      remedy: `See "shoal slots ls ${subject.name}" and "shoal help standby"`,
      ...rest,
      ...((isDue || wasFiring(context, id)) && { causeIds }),
      ...(!isDue && { isExpected: true }),
    });
  }
  for (const { id, subject, atMs, message, old } of failovers) {
    if (nowMs - atMs >= DAY_MS) continue;
    const commands = old.map((it) => `"shoal volume rm ${it.name} --node ${it.hostname} --force"`);
    addFinding(context, {
      id: `failover/${id}`,
      kind: "failover",
      severity: "warning",
      subject,
      title: `${subject.name} has failed over, and may have lost its latest writes`,
      reason: message.replace(/\.$/, ""),
      remedy: `Take what you need from the old copy ("shoal help standby"), and then delete it with ${commands.join(" and ")}`,
      sinceMs: atMs,
    });
  }
}

function checkPools(context: CheckContext): void {
  for (const { nodeId, state, detail } of context.observations.pools ?? []) {
    const node = context.nodes.get(nodeId);
    if (!node || hasLeft(node) || state === "ready" || state === "none") continue;
    const subject = nodeSubject(node);
    if (state === "unknown") {
      context.unknown.push({ kinds: ["pool"], subject, reason: notReported(node, undefined) });
      continue;
    }
    const isFull = state === "full";
    addFinding(context, {
      id: `pool/${nodeId}`,
      kind: "pool",
      severity: "warning",
      subject,
      title: `The pool of ${node.name} ${state === "failed" ? "has failed" : `is ${state}`}`,
      reason: isFull
        ? "Only its reserve is free, so it takes no snapshots and no new volumes. When that is used up, writes fail"
        : capitalize(detail ?? "its volumes and standby copies cannot be used"),
      remedy: isFull
        ? `Delete volumes, or run "shoal pool grow --node ${node.name} --size SIZE"`
        : 'See "shoal pool ls" and "shoal help pools"',
      ...(!isFull && { confirmMs: MOUNT_MS }),
    });
  }
}

/** A failover loses less than a restore or an empty volume, which the alerts about the outage offer. */
function putFirst({ findings }: CheckContext, serviceId: string, advice: string): void {
  const waits = [...findings.values()].find(
    ({ kind, subject, severity }) =>
      kind === "volume-data" && subject.id === serviceId && severity === "critical",
  );
  const outage = waits ?? findings.get(serviceAlertId(serviceId));
  if (outage) outage.restores = [advice, ...(outage.restores ?? [])];
}

function problemOf(
  name: string,
  { policy, hasVolumes, runningSinceMs = Infinity }: StandbySlot,
  status: StandbyStatus | undefined,
  nowMs: number,
): Problem | undefined {
  const title = `${name} has no usable standby copy`;
  if (!status) {
    const reason = hasVolumes
      ? 'its node has not reported the data of its volumes: see "shoal volume ls"'
      : "it has no named local volume, so nothing is copied: mount one, or remove its standby labels";
    return { title, reason, isDue: nowMs - runningSinceMs >= GRACE_MS };
  }
  const { state, reason = state, ageMs, knownMs, isWorking } = status;
  if (state === "current") return undefined;
  if (state === "needed") return { title: `${name} needs its standby copy`, reason, isDue: false };
  if (state === "preparing") return { title, reason, isDue: !isWorking && knownMs >= PREPARING_MS };
  if (state === "late") {
    const limitMs = Math.min(2 * policy.intervalMs + GRACE_MS, policy.ageMsMax);
    const age = ageMs === undefined ? "" : `it is ${showDuration(ageMs)} old: `;
    const isDue = (ageMs ?? Infinity) >= limitMs;
    return { title: `The standby copy of ${name} is late`, reason: age + reason, isDue };
  }
  // The leader does not say since when an existing copy could not have been promoted.
  if (ageMs !== undefined) return { title, reason, isDue: true, confirmMs: GRACE_MS };
  return { title, reason, isDue: knownMs >= GRACE_MS };
}
