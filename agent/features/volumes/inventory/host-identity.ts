/** Collects the facts by which the leader recognizes a host that was a node before (core/inventory/adoption.ts). */
import { opendir } from "node:fs/promises";
import { z } from "zod";
import type { HostIdentity } from "../../../../core/objects/volume-report.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import type { LocalVolume } from "./local-volumes.ts";

const TEXT_LENGTH_MAX = 255;
const infoSchema = z.object({ ID: z.string().default(""), Name: z.string().default("") });

/** @throws {ClusterError} if the engine is unreachable or returns an error. */
export async function identifyHost(
  engine: Pick<Engine, "getJson">,
  volumes: readonly LocalVolume[],
  unreadable: ReadonlySet<string> = new Set(),
): Promise<HostIdentity> {
  const { ID, Name } = checkShape(await engine.getJson("/info"), infoSchema);
  const emptyVolumes: string[] = [];
  for (const { name, path } of volumes) {
    if (path !== undefined && (unreadable.has(name) || (await isEmpty(path))))
      emptyVolumes.push(name);
  }
  const hostname = Name.slice(0, TEXT_LENGTH_MAX);
  return { hostname, engineId: ID.slice(0, TEXT_LENGTH_MAX), emptyVolumes };
}

export async function isEmpty(path: string): Promise<boolean> {
  try {
    // A new file system contains only lost+found.
    for await (const { name } of await opendir(path)) if (name !== "lost+found") return false;
    return true;
  } catch {
    // A directory that is missing or unreadable is no evidence of data.
    return true;
  }
}
