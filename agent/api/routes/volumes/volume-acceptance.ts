/** Handles a user's decision that a volume's slots continue on one copy. */
import { refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import {
  planAcceptance,
  unacceptedBeside,
  unstoppedText,
} from "../../../../core/inventory/choose-copy.ts";
import { hasStarted } from "../../../../core/objects/task.ts";
import { failoverHint } from "../../../../core/standby/advice.ts";
import { writersOf } from "../../../../core/volumes/task-volumes.ts";
import { isSameSlot, type Volume, type VolumeUser } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { AcceptedVolume } from "../../../specs/volumes.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";
import { checkVolumeName, QUERY_TIMEOUT_MS } from "./volume-list.ts";
import { type CopyRequest, findCopy } from "./volume-removal.ts";

export async function acceptCopy(
  context: ApiContext,
  request: CopyRequest,
): Promise<AcceptedVolume> {
  const { deps } = context;
  checkVolumeName(request.name);
  let Slots: string[] = [];
  let Without: string[] = [];
  let beside: Volume[] = [];
  let Warnings: string[] = [];
  // A host that has joined again has the name of its former node.
  const copyOf = (view: ClusterView) =>
    findCopy(view, request, ({ nodeId }) => {
      const node = view.node(nodeId);
      return node !== undefined && node.status.state !== "down";
    });
  await refuseSwapped(context, await deps.read(copyOf));
  await refuseJustDeleted(context, await deps.read(copyOf));
  await proposeWithRetry(context, () =>
    deps.read((view) => {
      const copy = copyOf(view);
      const visible = scopedView(view);
      const isAllowed = (serviceName: string) => visible.serviceByName(serviceName) !== undefined;
      const options = { newId: newId(deps.random), isForced: request.isForced, isAllowed };
      const { actions, users, givenUp } = planAcceptance(view, copy, options);
      if (actions.length === 0 && users.length === 0)
        throw refusal(
          `no service uses volume ${copy.name} on ${copy.hostname}, so there is nothing to accept: see "shoal volume ls ${copy.name}"`,
        );
      if (!request.isForced) refuseSkippingFailover(view, copy, users);
      Slots = users.map(({ serviceName, slot }) => (slot ? `${serviceName}.${slot}` : serviceName));
      Without = givenUp;
      beside = unacceptedBeside(view, copy, users);
      Warnings = unstoppedText(view, copy, users);
      // The record's version also guards a decision that changes nothing.
      const guard = {
        type: "update",
        table: "volume",
        id: copy.id,
        ifVersion: copy.version,
        set: {},
      } as const;
      return actions.length > 0 ? actions : [guard];
    }),
  );
  const Remaining = beside.flatMap(({ name, loss }) => (loss ? [] : name));
  const Lost = beside.flatMap(({ name, loss }) => (loss ? name : []));
  return {
    Slots,
    ...(Without.length > 0 && { Without }),
    ...(Remaining.length > 0 && { Remaining }),
    ...(Lost.length > 0 && { Lost }),
    ...(Warnings.length > 0 && { Warnings }),
  };
}

function refuseSkippingFailover(view: ClusterView, copy: Volume, users: VolumeUser[]): void {
  for (const user of users) {
    const own = view
      .volumesByName(copy.name)
      .filter((it) => it.users.some((other) => !other.hasLeft && isSameSlot(other, user)));
    const hint = failoverHint(view, own, user);
    if (hint !== undefined)
      throw refusal(
        `cannot accept volume ${copy.name} on ${copy.hostname}: ${hint}, or add --force`,
      );
  }
}

/**
 * The alert would end and backups would succeed, while a task writes to a directory that nothing else sees. A pool that
 * is not mounted has no directory to accept.
 */
async function refuseSwapped({ deps }: ApiContext, copy: Volume): Promise<void> {
  const { name, nodeId, hostname, loss, hasDevice } = copy;
  const hasWriter = (view: ClusterView) =>
    view.node(nodeId)?.status.state !== "down" && writersOf(view, copy).some(hasStarted);
  const isPooled = loss === "other" && copy.poolGroup !== undefined;
  if (!loss || hasDevice || !(isPooled || (await deps.read(hasWriter)))) return;
  const params = { name, nodeId, hasMarker: true };
  const { nodes } = await deps.callLeader("volumes", params, { timeoutMs: QUERY_TIMEOUT_MS });
  const refuse = (text: string) => refusal(`cannot accept volume ${name} on ${hostname}: ${text}`);
  for (const { volumes, problem } of nodes) {
    if (problem !== undefined)
      throw refuse(`its node does not say which disk its tasks use (${problem}); try again`);
    const poolProblem = volumes.find((it) => it.poolProblem)?.poolProblem;
    if (poolProblem !== undefined) throw refuse(poolProblem);
    if (volumes.some(({ isSwapped }) => isSwapped))
      throw refuse(
        'a task still writes to the directory that was there before a disk was mounted or unmounted; restart it first with "docker service update --force SERVICE"',
      );
  }
}

/** A node reports a prune only after some seconds, and a return to that copy would start empty. */
async function refuseJustDeleted({ deps }: ApiContext, copy: Volume): Promise<void> {
  const { name, nodeId, hostname, loss, isAbsent, stale, users } = copy;
  if (loss || isAbsent || !(stale ?? users.some(({ hasLeft }) => hasLeft))) return;
  if ((await deps.read((view) => view.node(nodeId)?.status.state)) !== "ready") return;
  const params = { name, nodeId };
  const { nodes } = await deps.callLeader("volumes", params, { timeoutMs: QUERY_TIMEOUT_MS });
  if (nodes.some(({ volumes, problem }) => problem === undefined && volumes.length === 0))
    throw refusal(
      `cannot accept volume ${name} on ${hostname}: the node no longer has it; see "shoal alerts" again in a moment`,
    );
}
