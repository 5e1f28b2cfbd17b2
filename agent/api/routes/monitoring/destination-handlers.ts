/** The handlers of the destination routes in notifications.ts. */
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { NOTIFICATIONS_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import { deliver } from "../../../features/monitoring/notifications/deliver.ts";
import {
  deliveryStatus,
  describeDestination,
  findDestination,
  parseDestination,
  planDestination,
} from "../../../features/monitoring/notifications/destinations.ts";
import { clusterNameOf, testMessage } from "../../../features/monitoring/notifications/message.ts";
import type { DestinationInfo, DestinationTest } from "../../../specs/notifications.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { type ApiContext, propose } from "../common/context.ts";

export async function listDestinations({ deps }: ApiContext): Promise<DestinationInfo[]> {
  const destinations = await deps.read((view) => view.destinations());
  return destinations.map(describeDestination).toSorted((a, b) => (a.name < b.name ? -1 : 1));
}

export async function setDestination(
  context: ApiContext,
  name: string,
  body: string,
): Promise<DestinationInfo> {
  const { deps } = context;
  const request = parseDestination(name, body);
  const actions = await deps.read((view) => {
    requireLevel(view, NOTIFICATIONS_LEVEL, "notifications");
    return planDestination(view, request, deps);
  });
  await propose(context, actions);
  return describeDestination(await deps.read((view) => findDestination(view, name)));
}

export async function removeDestination(
  context: ApiContext,
  name: string,
): Promise<DestinationInfo> {
  const destination = await context.deps.read((view) => findDestination(view, name));
  await propose(context, [{ type: "remove", table: "destination", id: destination.id }]);
  return describeDestination(destination);
}

export async function testDestination(
  { deps }: ApiContext,
  name: string,
): Promise<DestinationTest> {
  const { destination, cluster, self } = await deps.read((view) => ({
    destination: findDestination(view, name),
    cluster: clusterNameOf(view),
    self: view.node(deps.localNode().nodeId ?? ""),
  }));
  if (await deps.read((view) => isRehearsal(view.cluster())))
    throw refusal("this cluster is a rehearsal, which sends no notifications");
  const message = testMessage(newId(deps.random), cluster, deps.nowMs());
  const error = await deliver(deps, destination, message);
  // Proposed without a user, because the event log would otherwise report a change of the settings.
  const set = deliveryStatus(error, deps.nowMs());
  try {
    await deps.propose([{ type: "update", table: "destination", id: destination.id, set }]);
  } catch (cause) {
    // The result is valid even if it cannot be stored.
    if (!(cause instanceof ClusterError)) throw cause;
  }
  const result = error === undefined ? { isDelivered: true } : { isDelivered: false, error };
  return { name, ...result, sentBy: self ? nodeName(self) : "" };
}
