/** Lists the named volumes whose data is stored on this host. */
import { z } from "zod";
import { isRemoteFileSystem } from "../../../../core/objects/local-data.ts";
import { PROJECT_PATH_LABEL, STACK_LABEL } from "../../../../core/objects/stack.ts";
import { COMMAND_VOLUME_LABEL, VOLUMES_PER_NODE_MAX } from "../../../../core/objects/volume.ts";
import type { ReportedVolume } from "../../../../core/objects/volume-report.ts";
import { reportedVolume, volumeName } from "../../../../net/rpc/volume-schemas.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import {
  dataPathOf,
  isAnonymousVolume,
  type VolumeLocation,
} from "../../../platform/engine/volume-markers.ts";
import { engineVolume } from "../../../platform/engine/volume-schema.ts";
import { HOLD_LABEL, TASK_ID_LABEL } from "../../../platform/host/engine-labels.ts";
import { checkShape } from "../../../platform/host/shape.ts";

const ANONYMOUS_LABEL = "com.docker.volume.anonymous";

const volumesSchema = z.object({
  Volumes: z.array(engineVolume.extend({ Name: z.string() })).nullish(),
});
const containersSchema = z.array(
  z.object({
    Id: z.string(),
    Names: z.array(z.string()).nullish(),
    State: z.string(),
    Labels: z.record(z.string(), z.string()).nullish(),
    Mounts: z.array(z.object({ Name: z.string().nullish() })).nullish(),
  }),
);

export type LocalVolume = ReportedVolume & {
  /** The directory that holds the data. Absent for a block device, which is mounted only while a container uses it. */
  path?: string;
  location: VolumeLocation;
};
export type VolumeContainer = {
  id: string;
  name: string;
  state: string;
  isTask: boolean;
  volumes: string[];
};

/**
 * Returns all named local volumes, sorted by name.
 * @throws {ClusterError} if the engine is unreachable or returns an error.
 */
export async function listLocalVolumes(engine: Pick<Engine, "getJson">): Promise<LocalVolume[]> {
  return (await listNamedVolumes(engine)).local;
}

/** Like `listLocalVolumes`, but also names the volumes whose data is elsewhere. */
export async function listNamedVolumes(
  engine: Pick<Engine, "getJson">,
): Promise<{ local: LocalVolume[]; remote: string[] }> {
  const { Volumes } = checkShape(await engine.getJson("/volumes"), volumesSchema);
  const named = (Volumes ?? []).filter(
    ({ Name, Labels }) =>
      Labels?.[ANONYMOUS_LABEL] === undefined &&
      !isAnonymousVolume(Name) &&
      volumeName.safeParse(Name).success,
  );
  const { here = [], elsewhere = [] } = Object.groupBy(named, ({ Driver, Options }) =>
    Driver === "local" && !isRemoteFileSystem(Options?.["type"]) ? "here" : "elsewhere",
  );
  const local = here
    .toSorted((a, b) => (a.Name < b.Name ? -1 : 1))
    .map(({ Name, Mountpoint, Labels, Options }) => {
      // The leader would reject the whole report because of one invalid label.
      const stack = reportedVolume.shape.stack.safeParse(Labels?.[STACK_LABEL]).data;
      const projectPath = reportedVolume.shape.projectPath.safeParse(
        Labels?.[PROJECT_PATH_LABEL],
      ).data;
      const location = { Mountpoint, Options };
      const path = dataPathOf(location);
      return {
        name: Name,
        location,
        ...(stack ? { stack } : {}),
        ...(Labels?.[COMMAND_VOLUME_LABEL] && { isOfCommand: true as const }),
        ...(Labels?.["com.docker.compose.project"] && { isOfCompose: true as const }),
        ...(projectPath ? { projectPath } : {}),
        ...(path ? { path } : {}),
        ...(Options?.["device"] === undefined ? {} : { hasDevice: true as const }),
      };
    });
  const remote = elsewhere.map(({ Name }) => Name).toSorted();
  return { local, remote: remote.slice(0, VOLUMES_PER_NODE_MAX) };
}

/** Returns the running and stopped containers that mount a volume, other than holders. */
export async function listVolumeContainers(
  engine: Pick<Engine, "getJson">,
): Promise<VolumeContainer[]> {
  return checkShape(await engine.getJson("/containers/json?all=1"), containersSchema)
    .filter(({ Labels }) => Labels?.[HOLD_LABEL] === undefined)
    .map(({ Id, Names, State, Labels, Mounts }) => ({
      id: Id,
      name: Names?.[0]?.replace(/^\//, "") ?? Id,
      state: State,
      isTask: Labels?.[TASK_ID_LABEL] !== undefined,
      volumes: (Mounts ?? []).flatMap(({ Name }) => Name ?? []),
    }))
    .filter(({ volumes }) => volumes.length > 0);
}

/** Returns the volumes to report. If there are too many, those of tasks are preferred, and then those of stacks. */
export async function selectVolumes(
  engine: Pick<Engine, "getJson">,
  volumes: readonly LocalVolume[],
): Promise<LocalVolume[]> {
  if (volumes.length <= VOLUMES_PER_NODE_MAX) return [...volumes];
  const tasks = (await listVolumeContainers(engine)).filter(({ isTask }) => isTask);
  const mounted = new Set(tasks.flatMap((container) => container.volumes));
  const rank = ({ name, stack }: LocalVolume) => (mounted.has(name) ? 0 : stack ? 1 : 2);
  return volumes.toSorted((a, b) => rank(a) - rank(b)).slice(0, VOLUMES_PER_NODE_MAX);
}
