/**
 * Runs *holders*: idle containers that keep the engine from pruning volumes. Only a running container does that, because
 * `docker system prune` removes the stopped ones first.
 */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { HOLD_LABEL } from "../host/engine-labels.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine, EngineRequest } from "./client.ts";
import { idleProgram } from "./idle-program.ts";
import { DISK_MARKERS } from "./volume-markers.ts";
import { engineVolume } from "./volume-schema.ts";

const IMAGE = "shoal-hold";

const listSchema = z.array(
  z.object({
    Names: z.array(z.string()),
    State: z.string(),
    Labels: z.record(z.string(), z.string()),
    Mounts: z.array(z.object({ Name: z.string().nullish() })).nullish(),
  }),
);

/** `slot` is the name of a task without its ID, such as `shop_db.1`. */
export type Holder = { slot: string; volumes: string[]; isRunning: boolean };

export type Holders = {
  list(): Promise<Holder[]>;
  /** Returns those of the volumes that a prune would delete, and whose data has not been moved or replaced. */
  atRisk(volumes: readonly string[]): Promise<string[]>;
  start(slot: string, volumes: readonly string[]): Promise<void>;
  remove(slot: string): Promise<void>;
};

const nameOf = (slot: string) => `shoal-hold-${slot}`;

/** The methods throw a ClusterError if the engine fails. Call one at a time, because the holders share an image. */
export function createHolders(engine: Pick<Engine, "getJson" | "request">): Holders {
  const send = async (path: string, request: EngineRequest, allowed: number[] = []) => {
    const response = await engine.request(path, request);
    // An import ends only with its response.
    const text = await response.text().catch(() => "");
    if (response.ok || allowed.includes(response.status)) return text;
    throw new ClusterError(
      "docker",
      `The Docker Engine returned status ${response.status} for ${request.method} ${path}: ${text}`,
    );
  };
  const importImage = async () => {
    if ((await engine.request(`/images/${IMAGE}/json`)).ok) return;
    const { packTar } = await import("modern-tar");
    const program = idleProgram(process.arch);
    const header = { name: "hold", size: program.length, mode: 0o555 };
    const body = new Blob([await packTar([{ header, body: program }])]).stream();
    const headers = { "content-type": "application/x-tar" };
    await send(`/images/create?fromSrc=-&repo=${IMAGE}`, { method: "POST", headers, body });
  };

  return {
    list: async () => {
      const filters = encodeURIComponent(JSON.stringify({ label: [HOLD_LABEL] }));
      const list = await engine.getJson(`/containers/json?all=1&filters=${filters}`);
      return checkShape(list, listSchema).flatMap(({ Names, State, Labels, Mounts }) => {
        const slot = Labels[HOLD_LABEL] ?? "";
        if (!Names.includes(`/${nameOf(slot)}`)) return [];
        const volumes = (Mounts ?? []).flatMap(({ Name }) => Name ?? []);
        return { slot, volumes, isRunning: State === "running" };
      });
    },
    atRisk: async (volumes) => {
      const found: string[] = [];
      for (const name of volumes) {
        const text = await send(`/volumes/${name}`, { method: "GET" }, [404]);
        const volume = engineVolume.safeParse(parseJson(text)).data;
        // A prune skips the volumes of plugins, and those with options.
        if (volume?.Driver !== "local" || Object.keys(volume.Options ?? {}).length > 0) continue;
        // There are markers only once no node can go back to a release that would take a holder for a writer.
        const marker = await DISK_MARKERS.read(volume).catch(() => undefined);
        if (marker && (!marker.isStale || marker.isIncomplete)) found.push(name);
      }
      return found;
    },
    start: async (slot, volumes) => {
      await importImage();
      const name = nameOf(slot);
      const headers = { "content-type": "application/json" };
      const body = JSON.stringify(holderBody(slot, volumes));
      await send(`/containers/create?name=${name}`, { method: "POST", headers, body }, [409]);
      await send(`/containers/${name}/start`, { method: "POST" }, [304]);
    },
    remove: async (slot) => {
      await send(`/containers/${nameOf(slot)}?force=1`, { method: "DELETE" }, [404]);
      // The engine refuses this while another holder runs.
      await send(`/images/${IMAGE}`, { method: "DELETE" }, [404, 409]);
    },
  };
}

function holderBody(slot: string, volumes: readonly string[]) {
  const Mounts = volumes.map((Source, index) => ({
    Type: "volume",
    Source,
    Target: `/${index}`,
    ReadOnly: true,
    VolumeOptions: { NoCopy: true },
  }));
  return {
    Image: IMAGE,
    Entrypoint: ["/hold"],
    User: "65534:65534",
    Labels: { [HOLD_LABEL]: slot },
    StopSignal: "SIGKILL",
    NetworkDisabled: true,
    HostConfig: {
      Mounts,
      // The engine counts the volumes as used, but mounts these instead. A holder therefore keeps no disk busy.
      Tmpfs: Object.fromEntries(Mounts.map(({ Target }) => [Target, "ro"])),
      NetworkMode: "none",
      ReadonlyRootfs: true,
      CapDrop: ["ALL"],
      LogConfig: { Type: "none" },
      RestartPolicy: { Name: "unless-stopped" },
    },
  };
}
