/**
 * Creates a *sandbox*: a container with a task's image, variables, secrets and configs, but without a network, and
 * without write access to any data except the volumes that it is given. It is no task, so the loop ignores it, and
 * agent/features/volumes/backups/sandbox.ts ends it.
 */
import { readdir, stat } from "node:fs/promises";
import type { AssignedTask, NodeSettings } from "../../../core/dispatcher/assignment.ts";
import { refusal } from "../../../core/errors.ts";
import type { Mount } from "../../../core/objects/local-data.ts";
import { bundleOf } from "../../../core/objects/project-files.ts";
import { expandTemplate, taskTemplateContext } from "../../../core/objects/template.ts";
import type { Sandbox } from "../../../net/rpc/backup-schemas.ts";
import { SANDBOX_LABEL } from "../../platform/host/engine-labels.ts";
import { SINGLE_FILE } from "../../specs/images/bundle.ts";
import { type ContainerInput, containerPlan, type HostConfig } from "./container-spec.ts";
import { mountOfBind } from "./directory-uses.ts";
import type { ExecuteDeps } from "./execute.ts";

export type SandboxStep = {
  step: "create" | "forget";
  sandbox: Sandbox;
  /** The engine's volume for each of the task's volumes that holds data. The others are replaced by empty ones. */
  volumes: Record<string, string>;
};
type Host = { settings: NodeSettings | undefined; platform: ContainerInput["platform"] };
/** The inventory ignores such a name, and `docker volume prune` removes it. */
export const temporaryVolume = (sandbox: string, name: string) =>
  Bun.SHA256.hash(`${sandbox}/${name}`, "hex");

/** `create` leaves a container that is ready to start. `forget` deletes its secrets. */
export async function runSandboxStep(
  { docker, images, files, projectFiles }: ExecuteDeps,
  { settings, platform }: Host,
  input: SandboxStep,
): Promise<void> {
  const { name, task, secrets, configs } = input.sandbox;
  if (input.step === "forget") return files.remove(name);
  if (!settings) throw refusal("the node has not received its settings yet: try again");
  const context = taskTemplateContext(task, { ...settings, ...platform });
  const mounts: Mount[] = [];
  for (const mount of mountsOf(task)) {
    const Source = expandTemplate(mount.Source ?? "", context);
    if (mount.Type === "volume" && Source !== "") {
      const isShared = mount.ReadOnly && !bundleOf(mount) && (await docker.findVolume(Source));
      const isKept = isShared && !(await hasSocket(await docker.volumePath(Source)));
      mounts.push(isKept ? mount : replaceVolume({ ...mount, Source }, input));
    } else if ((mount.Type ?? "bind") !== "bind") mounts.push(mount);
    else if (!(await hasSocket(Source))) mounts.push({ ...mount, ReadOnly: true });
  }
  const { ContainerSpec } = task.spec;
  const {
    Binds: _binds,
    VolumesFrom: _from,
    Devices: _devices,
    ...EngineOptions
  } = ContainerSpec.EngineOptions ?? {};
  const plan = containerPlan({
    task: {
      ...task,
      spec: { ...task.spec, ContainerSpec: { ...ContainerSpec, Mounts: mounts, EngineOptions } },
    },
    settings,
    platform,
    networks: new Map(),
    secrets: new Map(secrets.map((it) => [it.id, it])),
    configs: new Map(configs.map((it) => [it.id, it])),
    dockerNetworkName: () => "",
    filesDir: files.dirOf(name),
    projectFilesDir: projectFiles?.dir,
  });
  await images.ensure(ContainerSpec);
  files.write(name, plan.files);
  for (const volume of plan.volumes) await docker.createVolume(volume);
  const { body } = plan;
  body.HostConfig.Mounts.push(...((await projectFiles?.prepare(plan.projectMounts)) ?? []));
  const Hostname = body.Hostname ?? "sandbox";
  const HostConfig: HostConfig = {
    ...body.HostConfig,
    NetworkMode: "none",
    ExtraHosts: [Hostname, task.serviceName].map((host) => `${host}:127.0.0.1`),
    LogConfig: { Type: "json-file", Config: { "max-size": "1m" } },
  };
  const id = await docker.createContainer(name, {
    ...body,
    ...(EngineOptions.UTSMode !== "host" && { Hostname }),
    Labels: { [SANDBOX_LABEL]: name },
    HostConfig,
  });
  await projectFiles?.apply(plan.projectMounts, id);
}

/** A socket is a way out, even in a read-only mount. */
async function hasSocket(path: string): Promise<boolean> {
  if (/^(\/var)?\/run(\/|$)/.test(path) || (await stat(path).catch(() => undefined))?.isSocket())
    return true;
  return (await readdir(path, { withFileTypes: true }).catch(() => [])).some((it) => it.isSocket());
}

function mountsOf({ spec: { ContainerSpec } }: AssignedTask): Mount[] {
  const binds = (ContainerSpec.EngineOptions?.Binds ?? []).map(mountOfBind);
  return [...(ContainerSpec.Mounts ?? []), ...binds];
}

function replaceVolume(mount: Mount, { sandbox, volumes }: SandboxStep): Mount {
  const { Source = "", VolumeOptions: { Labels, Subpath, NoCopy } = {} } = mount;
  const given = Object.hasOwn(volumes, Source) ? volumes[Source] : undefined;
  if (given === Source) return mount;
  const VolumeOptions = {
    Labels: { ...Labels, [SANDBOX_LABEL]: sandbox.name },
    ...(Subpath && (given !== undefined || Subpath === SINGLE_FILE) && { Subpath }),
    ...(NoCopy && { NoCopy }),
  };
  return { ...mount, Source: given ?? temporaryVolume(sandbox.name, Source), VolumeOptions };
}
