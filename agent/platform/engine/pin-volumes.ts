/**
 * Keeps a running container on the directories that it has started with. The engine lets later mounts of the host
 * appear in volumes, so a database would write its files into those of a disk that has just returned. Source:
 * mount_namespaces(7).
 */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { commandRunner, errorSummary } from "../../../net/mesh/backends/backend.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine } from "./client.ts";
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
