/** Looks up and creates the volumes of a move in this node's engine. */
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import { z } from "zod";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { engineVolume } from "../../../platform/engine/volume-schema.ts";
import { checkShape } from "../../../platform/host/shape.ts";

export type EngineVolume = { dir: string; labels: Labels };

/** @throws {ClusterError} with code `failed-precondition` if the volume's data is not in its directory. */
export async function findVolume(
  engine: Engine,
  name: string,
  { allowsOptions = false } = {},
): Promise<EngineVolume | undefined> {
  const response = await engine.request(`/volumes/${name}`);
  if (response.status === 404) return undefined;
  await requireSuccess(response, `inspect volume ${name}`);
  const { Driver, Mountpoint, Labels, Options } = checkShape(await response.json(), engineVolume);
  if (allowsOptions || (Driver === "local" && Object.keys(Options ?? {}).length === 0)) {
    return { dir: Mountpoint, labels: Labels ?? {} };
  }
  const reason = Driver === "local" ? "has driver options" : `uses the driver ${Driver}`;
  throw refusal(
    `volume ${name} ${reason}, and only plain local volumes can be moved. Copy its data yourself`,
  );
}

export async function createVolume(engine: Engine, name: string, labels: Labels): Promise<void> {
  const response = await engine.request("/volumes/create", {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ Name: name, Driver: "local", Labels: labels }),
  });
  await requireSuccess(response, `create volume ${name}`);
}

/** Returns the free space for a volume, and the engine's `userns-remap` range. */
export async function describeStorage(
  engine: Engine,
  volume: Pick<EngineVolume, "dir"> | undefined,
): Promise<{ freeBytes: number; idMapping: string }> {
  const info = checkShape(await engine.getJson("/info"), z.object({ DockerRootDir: z.string() }));
  const { bavail, bsize } = await statfs(volume?.dir ?? join(info.DockerRootDir, "volumes"));
  // With userns-remap, the engine's directory is named after the first user and group IDs of the range.
  const idMapping = /\/(\d+\.\d+)$/.exec(info.DockerRootDir)?.[1] ?? "";
  return { freeBytes: bavail * bsize, idMapping };
}

async function requireSuccess(response: Response, action: string): Promise<void> {
  if (response.ok) return;
  const reason = (await response.text()).trim();
  throw new ClusterError("docker", `the Docker Engine failed to ${action}: ${reason}`);
}
