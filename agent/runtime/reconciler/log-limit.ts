/** Limits the log of a project's task, unless the project or the engine has a policy of its own. */
import { refusal } from "../../../core/errors.ts";
import type { ContainerBody } from "./container-spec.ts";
import type { Docker } from "./docker.ts";

const LIMIT = { Type: "json-file", Config: { "max-size": "20m", "max-file": "4" } };
const PROBE_NAME = "shoal-log-probe";

type Engine = Pick<Docker, "createContainer" | "inspectContainer" | "removeContainer">;
type Defaults = { isJsonFile: boolean; hasLimit: boolean };
const answers = new WeakMap<Engine, Promise<Defaults>>();

/** An engine reads its log settings only when it starts. */
export const forgetLogDefaults = (docker: Engine): void => void answers.delete(docker);

/** The engine shows its default options only in a container. This one is never started. */
async function probe(docker: Engine, Image: string): Promise<Defaults> {
  await docker.removeContainer(PROBE_NAME);
  const HostConfig = { NetworkMode: "none", RestartPolicy: { Name: "no" as const }, Mounts: [] };
  const id = await docker.createContainer(PROBE_NAME, {
    Image,
    Cmd: ["none"],
    Labels: {},
    StopTimeout: 0,
    HostConfig,
  });
  const container = await docker.inspectContainer(id);
  // A prune can remove it. The step is retried.
  if (!container) throw refusal(`container ${PROBE_NAME} was removed before it could be inspected`);
  const { Type, Config } = container.HostConfig.LogConfig ?? {};
  await docker.removeContainer(id);
  return { isJsonFile: Type === LIMIT.Type, hasLimit: Object.hasOwn(Config ?? {}, "max-size") };
}

export async function limitLog(docker: Engine, body: ContainerBody): Promise<void> {
  const own = body.HostConfig.LogConfig;
  // Options such as `tag` say nothing about the size.
  if (own && ((own.Type || LIMIT.Type) !== LIMIT.Type || "max-size" in own.Config)) return;
  const defaults = answers.getOrInsertComputed(docker, () => probe(docker, body.Image));
  try {
    const { isJsonFile, hasLimit } = await defaults;
    // The engine's options apply only to its own driver.
    if (isJsonFile ? !hasLimit : own?.Type)
      body.HostConfig.LogConfig = { ...LIMIT, Config: { ...LIMIT.Config, ...own?.Config } };
  } catch (error) {
    answers.delete(docker);
    throw error;
  }
}
