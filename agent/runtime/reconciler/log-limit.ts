/** Limits the log of a project's task, unless the engine has a policy of its own. */
import type { ContainerBody } from "./container-spec.ts";
import type { Docker } from "./docker.ts";

const LIMIT = { Type: "json-file", Config: { "max-size": "20m", "max-file": "4" } };
const PROBE_NAME = "shoal-log-probe";
/** The engine may be restarted with other settings. */
const CACHE_MS = 600_000;

type Engine = Pick<Docker, "createContainer" | "inspectContainer" | "removeContainer">;
const answers = new WeakMap<Engine, { atMs: number; isUnlimited: Promise<boolean> }>();

/** The engine shows its default options only in a container. This one is never started. */
async function probe(docker: Engine, Image: string): Promise<boolean> {
  await docker.removeContainer(PROBE_NAME);
  const HostConfig = { NetworkMode: "none", RestartPolicy: { Name: "no" as const }, Mounts: [] };
  const id = await docker.createContainer(PROBE_NAME, {
    Image,
    Cmd: ["none"],
    Labels: {},
    StopTimeout: 0,
    HostConfig,
  });
  const { Type, Config } = (await docker.inspectContainer(id))?.HostConfig.LogConfig ?? {};
  await docker.removeContainer(id);
  return Type === LIMIT.Type && !Object.hasOwn(Config ?? {}, "max-size");
}

export async function limitLog(docker: Engine, body: ContainerBody): Promise<void> {
  if (body.HostConfig.LogConfig) return;
  const atMs = performance.now();
  if (atMs - (answers.get(docker)?.atMs ?? -Infinity) > CACHE_MS) answers.delete(docker);
  const { isUnlimited } = answers.getOrInsertComputed(docker, () => ({
    atMs,
    isUnlimited: probe(docker, body.Image),
  }));
  try {
    if (await isUnlimited) body.HostConfig.LogConfig = LIMIT;
  } catch (error) {
    answers.delete(docker);
    throw error;
  }
}
