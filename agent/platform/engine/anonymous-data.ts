/** Finds data that a task keeps in a volume only because its image declares one, so that its spec does not name it. */
import { readdir } from "node:fs/promises";
import { z } from "zod";
import { TASK_ID_LABEL, TASK_NAME_LABEL, UNLISTED_VOLUMES_LABEL } from "../host/engine-labels.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine } from "./client.ts";
import { unlessMissing } from "./mount-points.ts";
import { isAnonymousVolume } from "./volume-markers.ts";

const listSchema = z.array(
  z.object({ Id: z.string(), State: z.string(), Labels: z.record(z.string(), z.string()) }),
);
const containerSchema = z.object({
  Config: z.object({ Labels: z.record(z.string(), z.string()).nullish() }),
  HostConfig: z.object({
    Mounts: z.array(z.object({ Source: z.string().nullish(), Target: z.string() })).nullish(),
  }),
  Mounts: z.array(
    z.object({
      Name: z.string().nullish(),
      Source: z.string(),
      Destination: z.string(),
      RW: z.boolean(),
    }),
  ),
});

/** Returns the container's writable volumes that its spec does not ask for. */
export function unlistedMounts({ Config, HostConfig, Mounts }: z.input<typeof containerSchema>) {
  const disposable = (HostConfig.Mounts ?? []).filter((it) => !it.Source).map((it) => it.Target);
  const named = Config.Labels?.[UNLISTED_VOLUMES_LABEL]?.split(",") ?? [];
  return Mounts.flatMap(({ Name, Source, Destination, RW }) =>
    Name &&
    RW &&
    (isAnonymousVolume(Name) || named.includes(Name)) &&
    !disposable.includes(Destination)
      ? { Name, Source, Destination }
      : [],
  );
}

/**
 * Returns a path with such data in a task that writes to the volume, or that was the last of its slot to do so. `known`
 * are the volumes that the caller handles anyway.
 */
export async function findAnonymousData(
  engine: Pick<Engine, "request" | "getJson">,
  volume: string,
  { serviceId, known = [] }: { serviceId?: string | undefined; known?: readonly string[] } = {},
): Promise<string | undefined> {
  const label = serviceId ? `com.docker.swarm.service.id=${serviceId}` : TASK_ID_LABEL;
  const filters = encodeURIComponent(JSON.stringify({ volume: [volume], label: [label] }));
  // The engine lists the newest container first.
  const all = checkShape(
    await engine.getJson(`/containers/json?all=1&filters=${filters}`),
    listSchema,
  );
  const bySlot = Map.groupBy(
    all.filter(({ State }) => State !== "created"),
    ({ Labels }) => Labels[TASK_NAME_LABEL]?.replace(/\.[^.]+$/, ""),
  );
  for (const [last] of bySlot.values()) {
    const response = await engine.request(`/containers/${last?.Id}/json`);
    if (response.status === 404) continue;
    const container = checkShape(await response.json(), containerSchema);
    if (!container.Mounts.some(({ Name, RW }) => Name === volume && RW)) continue;
    for (const { Name, Source, Destination } of unlistedMounts(container))
      if (Name !== volume && !known.includes(Name) && (await hasFiles(Source))) return Destination;
  }
  return undefined;
}

/** A mount below the volume leaves only directories in it. */
export async function hasFiles(dir: string): Promise<boolean> {
  const entries = (await readdir(dir, { withFileTypes: true }).catch(unlessMissing)) ?? [];
  if (entries.some((entry) => !entry.isDirectory())) return true;
  for (const { name } of entries) if (await hasFiles(`${dir}/${name}`)) return true;
  return false;
}

export function anonymousDataText(path: string): string {
  return `the task also has data at ${path}, in a volume that only its image declares. Mount a new named volume there, which takes over that data, or an anonymous one if the data may be lost`;
}
