/** What the engine calls a network of the cluster: the same name, but an id of its own. */
import { z } from "zod";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { checkShape } from "../../host/shape.ts";
import type { Engine } from "../../engine/client.ts";
import { createRecent } from "../../host/recent.ts";

const NETWORK_IDS_MAX = 10_000;
/** The following field tells it from a user's label of the same name: labels are sorted. */
const NETWORK_ID_FIELD = /"NetworkID":"([0-9a-f]{64})"(?=,"EndpointID":)/g;

const listSchema = z.array(
  z.looseObject({
    Id: z.string(),
    Name: z.string(),
    Labels: z.record(z.string(), z.string()).nullish(),
  }),
);

/**
 * In place of each reference the name of the cluster's network whose id begins so, where this node has it; else the
 * reference as it is.
 */
export async function engineNetworkNames(
  engine: Engine,
  refs: readonly string[],
): Promise<string[]> {
  // Names and the engine's own ids are hardly ever the beginning of an id of ours.
  const mayBeId = (ref: string) => /^[0-9a-z]{1,25}$/.test(ref);
  if (!refs.some(mayBeId)) return [...refs];
  const query = encodeURIComponent(JSON.stringify({ label: [NETWORK_ID_LABEL] }));
  const networks = checkShape(await engine.getJson(`/networks?filters=${query}`), listSchema);
  const names = new Set(networks.map(({ Name }) => Name));
  return refs.map((ref) => {
    if (names.has(ref) || !mayBeId(ref)) return ref;
    const found = networks.filter(({ Labels }) => Labels?.[NETWORK_ID_LABEL]?.startsWith(ref));
    const [only] = found;
    return only && found.length === 1 ? only.Name : ref;
  });
}

/**
 * Returns a function that reads a container list or inspection and replaces the engine's IDs of the cluster's
 * networks with the cluster's. Compose recreates a container whose network ID differs from the network's own.
 * The JSON is not parsed, since it holds 64-bit numbers.
 */
export function createNetworkIdTranslator(engine: Engine): (response: Response) => Promise<string> {
  /** The ID to show for each ID of the engine. Neither ever changes. */
  const shown = createRecent<string>(NETWORK_IDS_MAX);
  return async (response) => {
    const text = await response.text();
    const ids = new Set([...text.matchAll(NETWORK_ID_FIELD)].map(([, id = ""]) => id));
    const unknown = [...ids].filter((id) => shown.get(id) === undefined);
    if (unknown.length > 0) {
      const networks = checkShape(await engine.getJson("/networks"), listSchema);
      // A stopped container may name a network that is gone.
      for (const id of unknown) shown.set(id, id);
      for (const { Id, Labels } of networks) shown.set(Id, Labels?.[NETWORK_ID_LABEL] ?? Id);
    }
    return text.replace(
      NETWORK_ID_FIELD,
      (_field, id: string) => `"NetworkID":${JSON.stringify(shown.get(id) ?? id)}`,
    );
  };
}
