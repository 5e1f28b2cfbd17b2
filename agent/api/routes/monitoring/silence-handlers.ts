/** The handlers of the silence routes in notifications.ts. */
import { z } from "zod";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import type { Silence } from "../../../../core/objects/notification.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { NOTIFICATIONS_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { ALERT_KINDS } from "../../../features/monitoring/health/alert.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import { scopeDeniedMessage } from "../../../specs/access.ts";
import type { SilenceInfo, SilenceMatch, SilenceRequest } from "../../../specs/notifications.ts";
import { parseBody } from "../../../specs/request/body.ts";
import { findNode, nodeName } from "../../../specs/request/lookup.ts";
import { findScopedService, scopedView } from "../../authz/stack-scope.ts";
import { currentCaller, requireStackInScope } from "../../request/caller.ts";
import { type ApiContext, propose } from "../common/context.ts";

const SILENCES_MAX = 1_000;
/** Keeps the users of one stack from using up the cluster's limit. */
export const SILENCES_PER_STACK_MAX = 100;
const DURATION_RANGE = "expected 1 second to 365 days";

const ref = z.string().min(1).max(600).exactOptional();
const requestSchema = z.strictObject({
  alertId: ref,
  kind: z.enum(ALERT_KINDS).exactOptional(),
  node: ref,
  service: ref,
  stack: ref,
  durationSeconds: z
    .int()
    .min(1, DURATION_RANGE)
    .max(365 * 86_400, DURATION_RANGE),
  comment: z.string().max(500).exactOptional(),
}) satisfies z.ZodType<SilenceRequest>;

export async function listSilences({ deps }: ApiContext): Promise<SilenceInfo[]> {
  const silences = await deps.read((view) => activeSilences(scopedView(view), deps.nowMs()));
  return silences.map(describe).toSorted((a, b) => a.createdAtMs - b.createdAtMs);
}

export async function createSilence(context: ApiContext, body: string): Promise<SilenceInfo> {
  const { deps } = context;
  const { durationSeconds, comment, ...given } = parseBody(body, requestSchema);
  if (Object.keys(given).length === 0)
    throw invalid("Specify what to silence: an alert ID, a kind, a node, a service or a stack");
  if (given.node !== undefined && (given.service ?? given.stack) !== undefined)
    throw invalid("A silence for a node cannot also name a service or stack: no alert has both");
  if (given.stack !== undefined) requireStackInScope(given.stack);
  if (given.alertId !== undefined)
    Object.assign(given, await stackOfAlert(context, given.alertId, given.stack));
  const match = await deps.read((view) => {
    requireLevel(view, NOTIFICATIONS_LEVEL, "silences");
    const resolved = withScope(resolveMatch(view, given));
    requireRoom(activeSilences(view, deps.nowMs()), resolved.stack);
    return resolved;
  });
  const [author, nowMs] = [currentCaller()?.name, deps.nowMs()];
  const object = {
    id: newId(deps.random),
    ...match,
    endsAtMs: nowMs + durationSeconds * 1_000,
    ...(comment ? { comment: plainLine(comment) } : {}),
    ...(author === undefined ? {} : { author }),
  };
  await propose(context, [{ type: "create", table: "silence", object }]);
  return { ...object, createdAtMs: nowMs };
}

export async function removeSilence(context: ApiContext, id: string): Promise<SilenceInfo> {
  const { deps } = context;
  const visible = await deps.read((view) => activeSilences(scopedView(view), deps.nowMs()));
  const [silence, other] = visible.filter((one) => one.id.startsWith(id));
  if (!silence)
    throw new ClusterError("not-found", `No silence has the ID ${id}: see "shoal alerts silences"`);
  if (other) throw invalid(`Several silences have an ID that begins with ${id}: use a longer one`);
  await propose(context, [{ type: "remove", table: "silence", id: silence.id }]);
  return describe(silence);
}

function activeSilences(view: ClusterView, nowMs: number): Silence[] {
  return view.silences().filter(({ endsAtMs }) => endsAtMs > nowMs);
}

/** Returns the stack of a firing alert, so that the stack's users can see the silence. */
async function stackOfAlert(
  { deps }: ApiContext,
  id: string,
  givenStack: string | undefined,
): Promise<Pick<SilenceMatch, "stack">> {
  const caller = currentCaller();
  const { alerts } = await (await deps.health()).report({
    stacks: caller?.stacks,
    shouldWait: true,
  });
  const alert = alerts.flatMap((root) => [root, ...root.consequences]).find((one) => one.id === id);
  if (!alert)
    throw new ClusterError(
      "not-found",
      `No firing alert has the ID ${id}: see "shoal alerts --json"`,
    );
  const { stack } = alert.subject;
  if (caller?.stacks && stack === undefined)
    throw new ClusterError(
      "forbidden",
      scopeDeniedMessage(caller, `alert ${id} is not in your stacks`),
    );
  if (givenStack !== undefined && givenStack !== stack)
    throw invalid(`Alert ${id} is not in stack ${givenStack}`);
  return stack === undefined ? {} : { stack };
}

/** Looks up the named objects, so that a typing error does not create a silence that matches nothing. */
function resolveMatch(view: ClusterView, given: SilenceMatch): SilenceMatch {
  const match = { ...given };
  if (given.node !== undefined) {
    const node = findNode(view, given.node);
    const name = nodeName(node);
    const isUnique = view
      .nodes()
      .every((other) => other.id === node.id || nodeName(other) !== name);
    match.node = name !== "" && isUnique ? name : node.id;
  }
  if (given.service !== undefined) {
    const { Name, Labels } = findScopedService(view, given.service).spec;
    const stack = Labels?.[STACK_LABEL];
    if (given.stack !== undefined && given.stack !== stack)
      throw invalid(`Service ${Name} is not in stack ${given.stack}`);
    return { ...match, service: Name, ...(stack === undefined ? {} : { stack }) };
  }
  const { stack } = given;
  if (stack !== undefined && !hasStack(view, stack))
    throw new ClusterError("not-found", `stack ${stack} not found`);
  return match;
}

function hasStack(view: ClusterView, name: string): boolean {
  return (
    view.stacks().some(({ spec }) => spec.Name === name) ||
    view.services().some(({ spec }) => spec.Labels?.[STACK_LABEL] === name)
  );
}

/** Confines the silence of a stack-scoped user to one of the user's stacks. */
function withScope(match: SilenceMatch): SilenceMatch {
  const caller = currentCaller();
  if (!caller?.stacks || match.stack !== undefined) return match;
  const [stack, other] = caller.stacks;
  if (match.node === undefined && stack !== undefined && other === undefined)
    return { ...match, stack };
  const problem =
    match.node === undefined ? "the silence must name a stack" : "you cannot silence a node";
  throw new ClusterError("forbidden", scopeDeniedMessage(caller, problem));
}

function requireRoom(silences: readonly Silence[], stack: string | undefined): void {
  const inStack = silences.filter((silence) => stack !== undefined && silence.stack === stack);
  const limit =
    inStack.length >= SILENCES_PER_STACK_MAX
      ? `stack ${stack} has reached its limit of ${SILENCES_PER_STACK_MAX}`
      : silences.length >= SILENCES_MAX && `the cluster has reached its limit of ${SILENCES_MAX}`;
  if (limit === false) return;
  throw new ClusterError(
    "failed-precondition",
    `Cannot add the silence: ${limit}. Remove one with "shoal alerts unsilence"`,
  );
}

function describe(silence: Silence): SilenceInfo {
  const { version: _, updatedAtMs: __, ...info } = silence;
  return info;
}
