/**
 * Fills a project's new volume from the images of all services that share it (core/dispatcher/project-tasks.ts).
 *
 * The engine copies an image's files, owner and mode whenever a container is created on an empty volume. With Compose,
 * that never follows the start of a job that prepares the volume, so later containers here get no such copy.
 */
import { readdir, readFile, stat, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { z } from "zod";
import type { VolumeFiller } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { dataPathOf } from "../../platform/engine/volume-markers.ts";
import { type ContainerBody, imageReference } from "./container-spec.ts";
import type { Docker } from "./docker.ts";

/** Beside the volume's directory: the copies that brought no files, and the attributes they left. Empty at first. */
const RECORD_FILE = "shoal-filled.json";
const recordSchema = z.object({ copies: z.array(z.string()), attributes: z.string() });

export type Fill = {
  docker: Pick<
    Docker,
    "createContainer" | "removeContainer" | "findVolume" | "volumePath" | "createVolume"
  >;
  fillers: readonly VolumeFiller[];
  ensureImage(filler: VolumeFiller): Promise<void>;
};

const inTurn = oneAtATimeByKey();

const recordPathOf = (mountpoint: string) => join(dirname(mountpoint), RECORD_FILE);

/** Runs `create`, and notes that the volume is yet to be filled if no task has used it. */
export function createUnfilled<T>(
  { docker, fillers }: Fill,
  volume: string,
  create: () => Promise<T>,
): Promise<T> {
  if (!fillers.some((it) => it.volume === volume)) return create();
  return inTurn(volume, async () => {
    const isNew = !(await docker.findVolume(volume))?.marker;
    const result = await create();
    if (isNew) await writeFile(recordPathOf(await docker.volumePath(volume)), "", { flag: "a" });
    return result;
  });
}

/** Fills the new volumes, and turns off the copy from the task's own image where it would undo something. */
export async function fillVolumes(fill: Fill, body: ContainerBody): Promise<void> {
  for (const [volume, fillers] of Map.groupBy(fill.fillers, (it) => it.volume)) {
    const own = body.HostConfig.Mounts.find((mount) => mount["Source"] === volume);
    const ownCopy = `${body.Image} ${String(own?.["Target"])}`;
    if (!(await inTurn(volume, () => fillVolume({ ...fill, fillers }, volume, ownCopy)))) continue;
    body.HostConfig.Mounts = body.HostConfig.Mounts.map((mount) =>
      mount["Type"] === "volume" && mount["Source"] === volume
        ? { ...mount, VolumeOptions: Object.assign({}, mount["VolumeOptions"], { NoCopy: true }) }
        : mount,
    );
  }
}

async function attributesOf(path: string): Promise<string> {
  const { uid, gid, mode } = await stat(path);
  return `${uid}:${gid}:${mode}`;
}

/** Returns true if the volume must stay as it is. */
async function fillVolume(fill: Fill, volume: string, ownCopy: string): Promise<boolean> {
  const { docker } = fill;
  const Mountpoint = await docker.volumePath(volume);
  const text = await readFile(recordPathOf(Mountpoint), "utf8").catch(() => undefined);
  if (text === undefined) return false;
  const path = dataPathOf({ Mountpoint, Options: await docker.createVolume({ Name: volume }) });
  // The engine reports a directory that is missing.
  const isEmpty = async () => (await readdir(path ?? "").catch(() => undefined))?.length === 0;
  if (path === undefined || !(await isEmpty())) return false;
  let record = recordSchema.safeParse(parseJson(text)).data;
  if (!record) {
    const fillers = fill.fillers.filter(({ isDirectory }) => !isDirectory);
    for (const filler of fillers) if (await isEmpty()) await copyFrom(fill, filler);
    const copies = (await isEmpty())
      ? fillers.map((it) => `${imageReference(it.Image)} ${it.target}`)
      : [];
    record = { copies, attributes: await attributesOf(path) };
    await writeFile(recordPathOf(Mountpoint), JSON.stringify(record));
  }
  // A new image may bring another user, unless a task has chosen one.
  return record.copies.includes(ownCopy) || record.attributes !== (await attributesOf(path));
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
