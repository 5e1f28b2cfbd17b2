/**
 * Tracks the owner of each task address, so that an address's conntrack entries are deleted when it passes to another
 * task. A *leg* is the text `<address>@<node ID>@<owner>`.
 *
 * The owner is normally the task ID. An unnamed endpoint has none, so its owner is its service and whether the task
 * holds its slot. A task takes its slot before it starts and never takes it again, so that step reveals a new task even
 * if it has the same address, node and service as the previous task.
 */
import type { EndpointEntry } from "../../../core/dispatcher/assignment.ts";
import { differenceOf } from "./lists.ts";

const UNNAMED = "service:";
const OUT_OF_SLOT = ":out";

/** Returns one leg for each of the endpoint's addresses. */
export function legsOf(endpoint: EndpointEntry): string[] {
  const { nodeId, taskId, serviceId, isUnnamed, isOutOfSlot } = endpoint;
  const owner = isUnnamed ? `${UNNAMED}${serviceId}${isOutOfSlot ? OUT_OF_SLOT : ""}` : taskId;
  return endpoint.addresses.map(({ address }) => `${address}@${nodeId}@${owner}`);
}

/** Returns the legs that ended and began. A leg whose text changed while its task kept running is in neither list. */
export function changedLegs(
  before: readonly string[],
  after: readonly string[],
): { removed: string[]; added: string[] } {
  const [removed, added] = differenceOf(before, after);
  if (removed.length === 0 || added.length === 0) return { removed, added };
  const successors = new Map(added.map((leg) => [placeOf(leg), leg]));
  const continued = new Set<string>();
  for (const leg of removed) {
    const next = successors.get(placeOf(leg));
    if (next !== undefined && isSameTask(ownerOf(leg), ownerOf(next))) continued.add(leg).add(next);
  }
  const isChanged = (leg: string) => !continued.has(leg);
  return { removed: removed.filter(isChanged), added: added.filter(isChanged) };
}

function isSameTask(owner: string, next: string): boolean {
  // All tasks of a service lose or regain their IDs when it becomes large or small.
  if (owner.startsWith(UNNAMED) !== next.startsWith(UNNAMED)) return true;
  return next === `${owner}${OUT_OF_SLOT}`;
}

function placeOf(leg: string): string {
  return leg.slice(0, leg.lastIndexOf("@"));
}

function ownerOf(leg: string): string {
  return leg.slice(leg.lastIndexOf("@") + 1);
}
