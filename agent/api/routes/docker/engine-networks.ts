/** Translates between cluster networks and their local bridges, which have the same name but a different ID. */
import { z } from "zod";
import { NETWORK_ID_LABEL } from "../../../../net/mesh/plan/docker-network.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { isOfEarlierCluster } from "../../../platform/host/engine-labels.ts";
import type { ApiContext } from "../common/context.ts";
import { createRecent } from "../../../platform/host/recent.ts";

const NETWORK_IDS_MAX = 10_000;
/**
 * Matches the NetworkID field of a container's endpoint in the engine's JSON. The lookahead for "EndpointID" avoids
 * matching a user's label named NetworkID: the engine sorts labels alphabetically, so "EndpointID" cannot follow
 * "NetworkID" among the labels.
 */
const NETWORK_ID_FIELD = /"NetworkID":"([0-9a-f]{64})"(?=,"EndpointID":)/g;

export const engineNetworkSchema = z.looseObject({
  Name: z.string(),
  Labels: z.record(z.string(), z.string()).nullish(),
});
const listSchema = z.array(
  z.looseObject({
    Id: z.string(),
    Name: z.string(),
    Labels: z.record(z.string(), z.string()).nullish(),
  }),
);

/** Returns true for the local instance of a network of a cluster that this node has left. */
export function isLeftover(
  { deps }: ApiContext,
  { Labels }: { Labels?: Record<string, string> | null | undefined },
): boolean {
  const { state, clusterId } = deps.localNode();
  // A node that is starting may not know its cluster yet.
  const isKnown = state === "inactive" || clusterId !== undefined;
  return (
    isKnown && Labels?.[NETWORK_ID_LABEL] !== undefined && isOfEarlierCluster(Labels, clusterId)
  );
}

/**
 * Replaces each cluster network ID (or unique prefix) with the name of its local bridge. Other references are returned
 * unchanged.
 */
export async function engineNetworkNames(
  engine: Engine,
  refs: readonly string[],
): Promise<string[]> {
  // Skip the engine request unless a reference has the form of a cluster ID.
  const mayBeId = (ref: string) => /^[0-9a-z]{1,25}$/.test(ref);
  if (!refs.some(mayBeId)) return [...refs];
  const query = encodeURIComponent(JSON.stringify({ label: [NETWORK_ID_LABEL] }));
  const networks = checkShape(await engine.getJson(`/networks?filters=${query}`), listSchema);
  const names = new Set(networks.map(({ Name }) => Name));
  return refs.map((ref) => {
    if (names.has(ref) || !mayBeId(ref)) return ref;
    const matches = networks.filter(({ Labels }) => Labels?.[NETWORK_ID_LABEL]?.startsWith(ref));
    const [only] = matches;
    return only && matches.length === 1 ? only.Name : ref;
  });
}

/**
 * Returns a function that rewrites network IDs in the engine's container list and inspect responses. It replaces each
 * local bridge's ID with the ID of the overlay network that the bridge implements. Otherwise Compose would see
 * mismatching IDs and recreate the container. The function edits the response as text, because parsing the JSON would
 * round 64-bit numbers.
 */
export function createNetworkIdTranslator(engine: Engine): (response: Response) => Promise<string> {
  /** Maps the engine's network IDs to the IDs that clients see. The mapping never changes. */
  const clientIds = createRecent<string>(NETWORK_IDS_MAX);
  return async (response) => {
    const text = await response.text();
    const ids = new Set([...text.matchAll(NETWORK_ID_FIELD)].map(([, id = ""]) => id));
    const unknown = [...ids].filter((id) => clientIds.get(id) === undefined);
    if (unknown.length > 0) {
      const networks = checkShape(await engine.getJson("/networks"), listSchema);
      // Map each unknown ID to itself by default, because a stopped container may refer to a network that no longer
      // exists.
      for (const id of unknown) clientIds.set(id, id);
      for (const { Id, Labels } of networks) clientIds.set(Id, Labels?.[NETWORK_ID_LABEL] ?? Id);
    }
    return text.replace(
      NETWORK_ID_FIELD,
      (_field, id: string) => `"NetworkID":${JSON.stringify(clientIds.get(id) ?? id)}`,
    );
  };
}
