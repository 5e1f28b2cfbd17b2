/**
 * Runs *holders*: idle containers that keep the engine from pruning volumes. Only a running container does that,
 * because `docker system prune` removes the stopped ones first.
 */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { waitUntil } from "../../../net/wait.ts";
import { HOLD_LABEL } from "../host/engine-labels.ts";
import { checkShape } from "../host/shape.ts";
import type { Engine, EngineRequest } from "./client.ts";
import { idleProgram } from "./idle-program.ts";
import { createReserve } from "./reserve.ts";
import { engineVolume } from "./volume-schema.ts";

const IMAGE = "shoal-hold";
const REMOVAL_WAIT = { periodMs: 100, timeoutMs: 10_000 };

const listSchema = z.array(
  z.object({
    Names: z.array(z.string()),
    State: z.string(),
    Labels: z.record(z.string(), z.string()),
  }),
);

export type Holder = { volume: string; state: "running" | "stopped" | "unusable" };

const STATES = new Map<string, Holder["state"]>([
  ["running", "running"],
  ["created", "stopped"],
  ["exited", "stopped"],
]);

export type Holders = {
  list(): Promise<Holder[]>;
  /** Reports whether a prune would delete the volume. Returns undefined if it does not exist. */
  isAtRisk(volume: string): Promise<boolean | undefined>;
  start(volume: string): Promise<void>;
  remove(volume: string): Promise<void>;
  /** Sets room aside for starting a holder on a full disk. It goes with the last holder. */
  keepReserve(): Promise<void>;
};

/** Scripts find a service's container by a part of its name, which its volumes commonly have too. */
export const holderName = (volume: string) =>
  `shoal-hold-${Bun.SHA256.hash(volume, "hex").slice(0, 16)}`;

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
  const start = async (volume: string) => {
    await importImage();
    const name = holderName(volume);
    const headers = { "content-type": "application/json" };
    const body = JSON.stringify(holderBody(volume));
    await send(`/containers/create?name=${name}`, { method: "POST", headers, body }, [409]);
    await send(`/containers/${name}/start`, { method: "POST" }, [304]);
  };
  const reserve = createReserve(engine);

  return {
    list: async () => {
      const filters = encodeURIComponent(JSON.stringify({ label: [HOLD_LABEL] }));
      const list = await engine.getJson(`/containers/json?all=1&filters=${filters}`);
      return checkShape(list, listSchema).flatMap(({ Names, State, Labels }) => {
        const volume = Labels[HOLD_LABEL] ?? "";
        const isOwn = Names.includes(`/${holderName(volume)}`);
        return isOwn ? { volume, state: STATES.get(State) ?? "unusable" } : [];
      });
    },
    isAtRisk: async (name) => {
      const text = await send(`/volumes/${name}`, { method: "GET" }, [404]);
      const volume = engineVolume.safeParse(parseJson(text)).data;
      // A prune skips the volumes of plugins, and those with options.
      return volume && volume.Driver === "local" && Object.keys(volume.Options ?? {}).length === 0;
    },
    start: (volume) =>
      start(volume).catch(async (error: unknown) => {
        if (!(await reserve.spend())) throw error;
        await start(volume);
      }),
    keepReserve: () => reserve.keep(),
    remove: async (volume) => {
      const path = `/containers/${holderName(volume)}`;
      // Status 409 means that another removal is in progress, and the volume is in use until that ends.
      const isGone = async () =>
        (await send(`${path}?force=1`, { method: "DELETE" }, [404, 409])) === "" ||
        !(await engine.request(`${path}/json`)).ok;
      if (!(await waitUntil(REMOVAL_WAIT, isGone)))
        throw new ClusterError(
          "docker",
          `The Docker Engine has not removed container ${holderName(volume)}`,
        );
      // The engine refuses this while another holder runs.
      await send(`/images/${IMAGE}`, { method: "DELETE" }, [404, 409]);
      if (!(await engine.request(`/images/${IMAGE}/json`)).ok) await reserve.remove();
    },
  };
}

function holderBody(volume: string) {
  const Target = "/held";
  return {
    Image: IMAGE,
    Entrypoint: ["/hold"],
    User: "65534:65534",
    Labels: { [HOLD_LABEL]: volume },
    StopSignal: "SIGKILL",
    NetworkDisabled: true,
    HostConfig: {
      Mounts: [{ Type: "volume", Source: volume, Target, VolumeOptions: { NoCopy: true } }],
      // The engine counts the volume as used, but mounts this instead. A holder therefore keeps no disk busy.
      Tmpfs: { [Target]: "ro" },
      NetworkMode: "none",
      ReadonlyRootfs: true,
      CapDrop: ["ALL"],
      LogConfig: { Type: "none" },
      // An engine that has crashed stops its containers when it returns, and counts that as a stop by hand.
      RestartPolicy: { Name: "always" },
    },
  };
}
