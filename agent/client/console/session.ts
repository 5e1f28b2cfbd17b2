/** Finds out which cluster the console shows, and to whom. */
import { ClusterError } from "../../../core/errors.ts";
import type { Caller } from "../../specs/access.ts";
import { type ClusterApi, messageOf, textOf } from "../api-client.ts";
import type { Session } from "./messages/cluster.ts";

/** Returns a function that reads the session once, so that a tab can also be reloaded during an outage. */
export function createSessionReader(options: {
  api: ClusterApi;
  isReadOnly: boolean;
  name?: string | undefined;
}): () => Promise<Session> {
  const { api, isReadOnly, name } = options;
  let known: Session | undefined;
  return async () => {
    if (known) return known;
    const [caller, cluster] = await Promise.all([callerOf(api), name ?? managerNameOf(api)]);
    known = { ...caller, cluster, endpoint: api.name, isReadOnly };
    return known;
  };
}

async function callerOf(api: ClusterApi): Promise<Caller> {
  const response = await api.call("/shoal/v1/access");
  const text = await textOf(response);
  // Older agents lack this route and have only two roles. The HTTP status reveals the role: a viewer (`look`) gets 403,
  // and an admin (`all`) gets 404.
  if (response.status === 403) return { name: "Unknown user", access: "look" };
  if (response.status === 404) return { name: "Unknown user", access: "all" };
  if (!response.ok) throw new ClusterError("docker", messageOf(text));
  return JSON.parse(text) as Caller;
}

async function managerNameOf(api: ClusterApi): Promise<string> {
  const response = await api.call("/info");
  const text = await textOf(response);
  // The request fails while the manager's engine is down, which must not keep the console from opening.
  return (response.ok && (JSON.parse(text) as { Name?: string }).Name) || api.name;
}
