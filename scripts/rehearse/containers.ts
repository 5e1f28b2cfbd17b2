/** Finds the database's containers by asking the engines. */
import type { Host } from "../lab/host.ts";
import { IMAGE, VOLUME } from "./site.ts";

type Container = { Names: string[]; Image: string; Mounts: { Name?: string }[] };

/** The database takes 2 s to stop, so an overlap lasts for several polls. */
const POLL_MS = 250;

/** Returns the names of the running PostgreSQL containers that mount the volume. A host that is off has none. */
export async function databasesOn(host: Host): Promise<string[]> {
  try {
    const response = await fetch("http://lab/containers/json", { unix: host.engineSocket() });
    return ((await response.json()) as Container[])
      .filter(({ Image, Mounts }) => Image === IMAGE && Mounts.some(({ Name }) => Name === VOLUME))
      .map(({ Names: [name = ""] }) => name.slice(1));
  } catch {
    return [];
  }
}

/** Reports two containers on one volume, until the returned function is called. */
export function watchOverlaps(hosts: readonly Host[], report: (text: string) => void): () => void {
  const look = async (host: Host) => {
    const names = await databasesOn(host);
    if (names.length > 1) report(`${names.join(" and ")} run on one volume on ${host.name}`);
  };
  const timer = setInterval(() => void Promise.all(hosts.map(look)), POLL_MS);
  return () => clearInterval(timer);
}
