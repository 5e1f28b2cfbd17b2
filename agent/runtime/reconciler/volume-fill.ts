/**
 * Fills a project's new volume from the images of all services that share it (core/dispatcher/project-tasks.ts).
 *
 * The engine copies an image's files, owner and mode whenever a container is created on an empty volume. With Compose,
 * that never follows the start of a job that prepares the volume, so the job's owner and mode are put back here.
 */
import { chmod, chown, readdir, readFile, stat, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { z } from "zod";
import type { VolumeFiller } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { dataPathOf } from "../../platform/engine/volume-markers.ts";
import { imageReference } from "./container-spec.ts";
import type { Docker } from "./docker.ts";

/** Beside the volume's directory: the images that have been copied, and the attributes that they have left. */
const RECORD_FILE = "shoal-filled.json";
const recordSchema = z.object({ images: z.array(z.string()), attributes: z.string() });

type Engine = Pick<Docker, "createContainer" | "removeContainer" | "volumePath" | "createVolume">;
type Fill = {
  docker: Engine;
  fillers: readonly VolumeFiller[];
  ensureImage(filler: VolumeFiller): Promise<void>;
};

const queues = new Map<string, Promise<unknown>>();

/** Call once the volumes exist, and call the result once the task's container has been created. */
export async function fillVolumes(fill: Fill, ownImage: string): Promise<() => Promise<void>> {
  const repairs: (() => Promise<void>)[] = [];
  for (const [volume, fillers] of Map.groupBy(fill.fillers, (it) => it.volume)) {
    const run = () => fillVolume({ ...fill, fillers }, volume, ownImage);
    const done = (queues.get(volume) ?? Promise.resolve()).then(run, run);
    queues.set(volume, done);
    const repair = await done.finally(() => queues.get(volume) === done && queues.delete(volume));
    if (repair) repairs.push(repair);
  }
  return async () => {
    for (const repair of repairs) await repair();
  };
}

async function attributesOf(path: string) {
  const { uid, gid, mode } = await stat(path);
  return { uid, gid, mode, text: `${uid}:${gid}:${mode}` };
}

/** Returns a function that undoes the copy of attributes by the task's own container, if that must not count. */
async function fillVolume(fill: Fill, volume: string, ownImage: string) {
  const { docker, fillers } = fill;
  const Options = await docker.createVolume({ Name: volume });
  const Mountpoint = await docker.volumePath(volume);
  const path = dataPathOf({ Mountpoint, Options });
  // The engine reports a directory that is missing.
  const isEmpty = async () => (await readdir(path ?? "").catch(() => undefined))?.length === 0;
  if (path === undefined || !(await isEmpty())) return undefined;
  const recordPath = join(dirname(Mountpoint), RECORD_FILE);
  let record = recordSchema.safeParse(
    parseJson(await readFile(recordPath, "utf8").catch(() => "")),
  ).data;
  if (!record) {
    for (const filler of fillers) if (await isEmpty()) await copyFrom(fill, filler);
    const images = fillers.map(({ Image }) => imageReference(Image));
    record = { images, attributes: (await attributesOf(path)).text };
    await writeFile(recordPath, JSON.stringify(record));
  }
  const { uid, gid, mode, text } = await attributesOf(path);
  // A new image may bring another user, unless a task has chosen one.
  if (text === record.attributes && !record.images.includes(ownImage)) return undefined;
  return async () => {
    await chown(path, uid, gid);
    await chmod(path, mode);
  };
}

async function copyFrom({ docker, ensureImage }: Fill, filler: VolumeFiller): Promise<void> {
  const { volume, target, serviceName, Image } = filler;
  const name = `shoal-fill-${Bun.SHA256.hash(volume, "hex").slice(0, 12)}`;
  try {
    await ensureImage(filler);
    await docker.removeContainer(name);
    await docker.createContainer(name, {
      Image: imageReference(Image),
      Entrypoint: ["/never-started"],
      Labels: {},
      StopTimeout: 0,
      HostConfig: {
        NetworkMode: "none",
        RestartPolicy: { Name: "no" },
        Mounts: [{ Type: "volume", Source: volume, Target: target }],
      },
    });
    await docker.removeContainer(name);
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "docker") throw error;
    const message = `Cannot fill volume ${volume} from the image of service ${serviceName}, which shares it: ${error.message}`;
    throw new ClusterError(error.code, message, { details: error.details, cause: error });
  }
}
