/** Checks that no container uses a volume, before its content is copied or replaced. */
import { z } from "zod";
import { ClusterError, refusal } from "../../../core/errors.ts";
import {
  CLUSTER_ID_LABEL,
  HOLD_LABEL,
  TASK_ID_LABEL,
  TASK_NAME_LABEL,
} from "../host/engine-labels.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine } from "./client.ts";
import { isSwarmTask } from "./swarm.ts";
import { isAnonymousVolume } from "./volume-markers.ts";
import { programOf } from "../../../core/volumes/task-volumes.ts";

const containersSchema = z.array(
  z.object({
    Image: z.string().default(""),
    Command: z.string().nullish(),
    Names: z.array(z.string()),
    Labels: z.record(z.string(), z.string()).nullish(),
    Mounts: z
      .array(
        z.object({
          Name: z.string().nullish(),
          Source: z.string().nullish(),
          Destination: z.string().nullish(),
          RW: z.boolean(),
        }),
      )
      .nullish(),
  }),
);

/**
 * Throws if a running, paused or restarting container mounts the volume, other than the one named `except`. A task's
 * container causes an error that a move retries, because the fence stops it.
 */
export async function requireUnmounted(
  engine: Engine,
  name: string,
  {
    allowsTasks,
    allowsReaders,
    except,
  }: { allowsTasks: boolean; allowsReaders?: true; except?: string },
): Promise<void> {
  const filters = encodeURIComponent(JSON.stringify({ volume: [name] }));
  const list = await engine.getJson(`/containers/json?filters=${filters}`);
  const containers = checkShape(list, containersSchema)
    .filter(({ Labels }) => Labels?.[HOLD_LABEL] === undefined)
    .filter(({ Mounts }) => !allowsReaders || Mounts?.some(({ Name, RW }) => Name === name && RW))
    .map(({ Names, Labels }) => ({
      name: Names[0]?.slice(1),
      isTask: Labels?.[TASK_ID_LABEL] !== undefined,
      isSwarms: isSwarmTask(Labels),
    }))
    .filter((container) => container.name !== except);
  if (containers.some(({ isSwarms }) => isSwarms)) {
    throw refusal(
      `a Docker Swarm task uses volume ${name}: move its stack with "shoal import" first`,
    );
  }
  if (containers.some(({ isTask }) => !isTask)) {
    // Only administrators may see standalone containers, so the message does not name it.
    throw refusal(
      `a standalone container uses volume ${name}: find it with "docker ps --filter volume=${name}" on that node, and stop it; shoal-hold-… may stay`,
    );
  }
  const [task] = allowsTasks ? [] : containers;
  if (task) throw new ClusterError("busy", `task ${task.name} still uses volume ${name}`);
}

type Listed = z.infer<typeof containersSchema>[number];

/** Two servers of one image that have their own data at some path merely share the rest. */
function runsSameProgram(a: Listed, b: Listed): boolean {
  // The engine lists only the image's ID once its tag has moved, and a name may come with or without its registry.
  const imageOf = ({ Image }: Listed) =>
    /^(sha256:)?[0-9a-f]{12,64}$/.test(Image)
      ? undefined
      : programOf({ ContainerSpec: { Image: Image.replace(/^(docker\.io\/)?(library\/)?/, "") } });
  const images = [imageOf(a), imageOf(b)];
  const isSameImage = images.includes(undefined) || images[0] === images[1];
  const named = ({ Mounts }: Listed) =>
    (Mounts ?? []).filter(({ Name, RW }) => RW && !isAnonymousVolume(Name ?? ""));
  const hasOwnData = named(a).some((own) =>
    named(b).some(
      (it) =>
        it.Destination === own.Destination && (it.Name ?? it.Source) !== (own.Name ?? own.Source),
    ),
  );
  return isSameImage && a.Command === b.Command && !hasOwnData;
}

/**
 * Keeps a service's container from starting beside the standalone one that it replaces, as after `docker compose up`.
 * @throws {ClusterError} if one with its program or its name in the project writes to the same data at the same path.
 */
export async function requireNoTwin(
  engine: Pick<Engine, "getJson">,
  containerId: string,
  serviceName: string,
  directories: readonly string[],
): Promise<void> {
  const list = async (query = "") =>
    checkShape(await engine.getJson(`/containers/json${query}`), containersSchema);
  const others = (await list()).filter(
    ({ Labels }) => (Labels?.[TASK_ID_LABEL] ?? Labels?.[HOLD_LABEL]) === undefined,
  );
  const filters = encodeURIComponent(JSON.stringify({ id: [containerId] }));
  const [own] = others.length > 0 ? await list(`?all=true&filters=${filters}`) : [];
  for (const { Name, Source, Destination, RW } of own?.Mounts ?? []) {
    const source = Name ?? Source ?? "";
    if (!RW || !(Name ?? directories.includes(source))) continue;
    const isTwin = others.some((other) => {
      const { Labels, Mounts } = other;
      const [project, service, oneOff] = ["project", "service", "oneoff"].map(
        (it) => Labels?.[`com.docker.compose.${it}`],
      );
      const isAlike =
        (own && runsSameProgram(own, other)) ||
        (`${project}_${service}` === serviceName && oneOff !== "True");
      return (
        isAlike &&
        Mounts?.some(
          (it) => it.RW && (it.Name ?? it.Source) === source && it.Destination === Destination,
        )
      );
    });
    if (isTwin)
      throw refusal(
        `a standalone container runs the same service on ${source}: stop it with "docker compose stop", or find it with "docker ps --filter volume=${Destination}" on this node`,
      );
  }
}

/** Returns the running containers of tasks, with the volumes and host directories to which each can write. */
export async function listRunningTasks(engine: Pick<Engine, "getJson">, label = CLUSTER_ID_LABEL) {
  const filters = encodeURIComponent(JSON.stringify({ label: [label] }));
  const list = await engine.getJson(`/containers/json?filters=${filters}`);
  return checkShape(list, containersSchema).flatMap(({ Names, Labels, Mounts }) => {
    const {
      [TASK_ID_LABEL]: id,
      [TASK_NAME_LABEL]: name,
      [CLUSTER_ID_LABEL]: clusterId,
    } = Labels ?? {};
    // An image that was committed from a task's container has its labels too, and no node stops such a container.
    if (id === undefined || name === undefined || !Names.includes(`/${name}`)) return [];
    const written = (Mounts ?? []).filter(({ RW }) => RW).map((it) => it.Name ?? it.Source ?? "");
    return { id, name, clusterId, written };
  });
}

/** Returns the IDs of the cluster's tasks whose containers are running with a writable mount. */
export async function listWritingTasks(
  engine: Pick<Engine, "getJson">,
  clusterId: string,
): Promise<string[]> {
  const tasks = await listRunningTasks(engine, `${CLUSTER_ID_LABEL}=${clusterId}`);
  return tasks.flatMap(({ id, written }) => (written.length > 0 ? id : []));
}
