/**
 * Keeps a running container on the directories that it has started with. The engine lets later mounts of the host
 * appear in volumes, so a database would write its files into those of a disk that has just returned. Source:
 * mount_namespaces(7).
 */
import { stat } from "node:fs/promises";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { commandRunner, errorSummary } from "../../../net/mesh/backends/backend.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine } from "./client.ts";
import { mountsOf } from "./mount-points.ts";
import { dataPathOf, isAnonymousVolume, wantsLaterMounts } from "./volume-markers.ts";

const containerSchema = z.object({
  State: z.object({ Pid: z.number() }),
  Mounts: z
    .array(
      z.object({
        Name: z.string().nullish(),
        Driver: z.string().nullish(),
        Destination: z.string(),
        RW: z.boolean(),
      }),
    )
    .nullish(),
  HostConfig: z.object({
    Mounts: z
      .array(
        z.object({
          Target: z.string(),
          VolumeOptions: z.object({ Subpath: z.string().optional() }).nullish(),
        }),
      )
      .nullish(),
  }),
});
const volumeSchema = z.object({
  Mountpoint: z.string(),
  Options: z.record(z.string(), z.string()).nullish(),
});

const MAKE_PRIVATE = [
  "mount",
  "--internal-only",
  "--no-canonicalize",
  "--no-mtab",
  "--make-private",
];

/** The exit code of mount(8) before util-linux 2.33, which must not keep such a host from restoring its data. */
const UNKNOWN_OPTION = 1;

/** @throws {ClusterError} if the container is still running, and can write to a disk that is mounted later. */
export async function pinVolumes(engine: Pick<Engine, "getJson">, id: string): Promise<void> {
  const run = commandRunner();
  const inspect = async () =>
    checkShape(await engine.getJson(`/containers/${id}/json`), containerSchema);
  const { State, Mounts } = await inspect();
  if (State.Pid === 0) return;
  for (const { Name, Driver, Destination, RW } of Mounts ?? []) {
    if (!Name || Driver !== "local" || isAnonymousVolume(Name)) continue;
    const volume = checkShape(await engine.getJson(`/volumes/${Name}`), volumeSchema);
    const path = dataPathOf(volume);
    if (path === undefined || wantsLaterMounts(volume)) continue;
    // Otherwise the engine would unmount the new disk instead of its own bind, when the last container stops.
    if (path !== volume.Mountpoint) await run([...MAKE_PRIVATE, volume.Mountpoint]);
    if (!RW) continue;
    const result = await run([...MAKE_PRIVATE, `--namespace=${State.Pid}`, "--", Destination]);
    const hasFailed = result.code !== 0 && result.code !== UNKNOWN_OPTION;
    if (hasFailed && (await inspect()).State.Pid === State.Pid)
      throw new ClusterError(
        "docker",
        `cannot protect volume ${Name} from later mounts: ${errorSummary(result)}: check that "mount" works on this host`,
      );
  }
}

/** Reports whether a running container has another directory than the one that is at the volume's `path` by now. */
export async function usesOtherDirectory(
  engine: Pick<Engine, "getJson">,
  id: string,
  { name, path }: { name: string; path: string },
): Promise<boolean> {
  const { State, Mounts, HostConfig } = checkShape(
    await engine.getJson(`/containers/${id}/json`),
    containerSchema,
  );
  const target = Mounts?.find(({ Name, RW }) => Name === name && RW)?.Destination;
  const mounts = await mountsOf(String(State.Pid)).catch(() => []);
  // A link on the way to the target would lead to the host's files.
  if (!mounts.some((it) => it.path === target)) return false;
  const [used, present] = await Promise.all([stat(`/proc/${State.Pid}/root${target}`), stat(path)]);
  const isPart = HostConfig.Mounts?.some((it) => it.Target === target && it.VolumeOptions?.Subpath);
  return used.dev !== present.dev || (!isPart && used.ino !== present.ino);
}
