/**
 * Manages the engine plugins of services with the `plugin` runtime. The task state machine (task-step.ts) treats an
 * installed plugin like a container: prepare installs it, start enables it and stop disables it.
 *
 * Invariants:
 * P1. A plugin belongs to one task at a time: the active task whose spec names it, or else the newest such task.
 * P2. Shoal changes or removes only plugins that a task installed. To track this, the plugin's name is stored in the
 * task's record before the installation, and before a previous owner's record is deleted. If a user has installed a
 * plugin with that name, the task is rejected.
 * P3. A plugin is installed only if the spec lists every privilege that the plugin requests.
 *
 * Source: moby daemon/cluster/controllers/plugin/controller.go.
 */
import { ClusterError } from "../../../core/errors.ts";
import {
  isTaskDead,
  type PluginSpec,
  type Task,
  taskStateAtLeast,
} from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import type { TaskRecord } from "./local-store.ts";
import type { ObservedContainer } from "./observed.ts";
import { currentRecord } from "./task-step.ts";

export type EnginePlugin = {
  id: string;
  /** The name including its tag. */
  name: string;
  isEnabled: boolean;
  /** The registry reference that the plugin was installed from. */
  reference: string;
  env: readonly string[];
};
export type Privilege = { Name: string; Description: string; Value: string[] };

/** The engine's plugin operations. Error codes are described in ../../platform/engine/errors.ts. */
export type Plugins = {
  list(): Promise<EnginePlugin[]>;
  privilegesOf(remote: string, registryAuth: string | undefined): Promise<Privilege[]>;
  /** Pulls a plugin under `name`, or upgrades a disabled plugin. Resolves when the pull has finished. */
  install(
    request: { name: string; remote: string; isUpgrade: boolean; privileges: Privilege[] },
    registryAuth: string | undefined,
  ): Promise<void>;
  set(name: string, env: readonly string[]): Promise<void>;
  enable(name: string): Promise<void>;
  disable(name: string): Promise<void>;
  /** Succeeds if the plugin is already removed. */
  remove(name: string): Promise<void>;
};

/** Returns the plugin's local name, including its tag. */
export function pluginName(spec: PluginSpec): string {
  return withTag(spec.name || spec.remote);
}

function withTag(name: string): string {
  return /:[^/]+$/.test(name) || name.includes("@") ? name : `${name}:latest`;
}

/** Returns the names of the plugins that were installed by tasks on this node. */
export function ownPlugins(records: ReadonlyMap<string, TaskRecord>): Set<string> {
  return new Set([...records.values()].flatMap(({ plugin }) => plugin ?? []));
}

/** Returns true if no current or recorded task uses a plugin, so the engine's plugins need not be listed. */
export function hasNoPlugins(
  tasks: ReadonlyMap<string, Task>,
  records: ReadonlyMap<string, TaskRecord>,
): boolean {
  for (const { spec } of tasks.values()) if (spec.PluginSpec) return false;
  for (const { plugin } of records.values()) if (plugin !== undefined) return false;
  return true;
}

/**
 * Finds the tasks that take over an installed plugin from a previous task. Returns the records of those tasks, with the
 * plugin's name filled in.
 */
export function takenOverPlugins(
  plugins: readonly EnginePlugin[],
  tasks: ReadonlyMap<string, Task>,
  records: ReadonlyMap<string, TaskRecord>,
): Map<string, TaskRecord> {
  const ownedNames = ownPlugins(records);
  const taken = new Map<string, TaskRecord>();
  for (const { name } of plugins) {
    const taskId = ownedNames.has(name) ? ownerOf(name, tasks, records) : undefined;
    const task = taskId === undefined ? undefined : tasks.get(taskId);
    if (!task || records.get(task.id)?.plugin === name) continue;
    taken.set(task.id, { ...currentRecord(task, records.get(task.id)), plugin: name });
  }
  return taken;
}

/** Presents each task's plugin as a container, keyed by task ID. */
export function pluginContainers(
  plugins: readonly EnginePlugin[],
  tasks: ReadonlyMap<string, Task>,
  records: ReadonlyMap<string, TaskRecord>,
): Map<string, ObservedContainer> {
  const ownedNames = ownPlugins(records);
  const containers = new Map<string, ObservedContainer>();
  for (const plugin of plugins) {
    if (!ownedNames.has(plugin.name)) continue;
    const taskId = ownerOf(plugin.name, tasks, records);
    if (taskId === undefined) continue;
    const state = stateOf(plugin, tasks.get(taskId), records.get(taskId));
    if (state === undefined) continue;
    containers.set(taskId, {
      id: plugin.id,
      taskId,
      name: plugin.name,
      state,
      pid: 0,
      exitCode: 0,
      stopGraceSeconds: 0,
      dockerNetworks: [],
      hostPorts: [],
    });
  }
  return containers;
}

/**
 * Returns the ID of the task that owns a plugin. An active task is preferred over other assigned tasks, and a newer
 * task over an older one.
 */
function ownerOf(
  name: string,
  tasks: ReadonlyMap<string, Task>,
  records: ReadonlyMap<string, TaskRecord>,
): string | undefined {
  let owner: { id: string; rank: number[] } | undefined;
  for (const id of new Set([...tasks.keys(), ...records.keys()])) {
    const task = tasks.get(id);
    const specName = task?.spec.PluginSpec && pluginName(task.spec.PluginSpec);
    if ((specName ?? records.get(id)?.plugin) !== name) continue;
    const rank = [task && isLive(task, records.get(id)) ? 2 : task ? 1 : 0, task?.createdAtMs ?? 0];
    const compareRank = (index: number) => (rank[index] ?? 0) - (owner?.rank[index] ?? -1);
    if ((compareRank(0) || compareRank(1)) >= 0) owner = { id, rank };
  }
  return owner?.id;
}

function isLive(task: Task, record: TaskRecord | undefined): boolean {
  return shouldRun(task) && !isTaskDead(currentRecord(task, record).status.state);
}

/**
 * Returns the container state that corresponds to the plugin's state, or `undefined` if the plugin does not match the
 * spec yet and must be installed or updated.
 */
function stateOf(
  plugin: EnginePlugin,
  task: Task | undefined,
  record: TaskRecord | undefined,
): ObservedContainer["state"] | undefined {
  const spec = task?.spec.PluginSpec;
  if (!task || !spec || !isLive(task, record)) return plugin.isEnabled ? "running" : "exited";
  const { state } = currentRecord(task, record).status;
  if (!taskStateAtLeast(state, "ready")) {
    return !plugin.isEnabled && matchesSpec(plugin, spec) ? "created" : undefined;
  }
  if (plugin.isEnabled) return "running";
  // If the spec asks for a disabled plugin, there is nothing to enable. Treat it as running once its task has reached
  // the starting state.
  if (spec.disabled) return taskStateAtLeast(state, "starting") ? "running" : "created";
  return taskStateAtLeast(state, "running") ? "exited" : "created";
}

function matchesSpec(plugin: EnginePlugin, spec: PluginSpec): boolean {
  return isFrom(plugin, spec) && (spec.env ?? []).every((line) => plugin.env.includes(line));
}

/**
 * Returns true if the plugin was installed from the spec's `remote`. A suffix match is accepted, because the engine
 * returns fully qualified references.
 */
function isFrom({ reference }: EnginePlugin, { remote }: PluginSpec): boolean {
  return reference === withTag(remote) || reference.endsWith(`/${withTag(remote)}`);
}

/**
 * Installs or updates the plugin to match the spec, and leaves it disabled. `isOwn` is true if shoal may modify an
 * existing plugin of that name.
 * @throws {ClusterError} with code `docker` if the engine rejects a call, privileges are missing or the name is taken.
 */
export async function preparePlugin(
  plugins: Plugins,
  spec: PluginSpec,
  { isOwn, registryAuth }: { isOwn: boolean; registryAuth: string | undefined },
): Promise<void> {
  const name = pluginName(spec);
  const { remote } = spec;
  const present = (await plugins.list()).find((plugin) => plugin.name === name);
  if (present && !isOwn) {
    throw new ClusterError(
      "docker",
      `plugin already exists: ${name}: it was not installed by a service; remove it from this node, or use another plugin name in the service`,
    );
  }
  if (present?.isEnabled) await plugins.disable(name);
  if (!present || !isFrom(present, spec)) {
    const privileges = await plugins.privilegesOf(remote, registryAuth);
    checkPrivileges(remote, spec, privileges);
    await plugins.install(
      { name, remote, isUpgrade: present !== undefined, privileges },
      registryAuth,
    );
  }
  if (spec.env?.length) await plugins.set(name, spec.env);
}

/** Rejects a plugin that requests privileges the spec does not grant. The engine's own error would not name them. */
function checkPrivileges(remote: string, spec: PluginSpec, requested: Privilege[]): void {
  const missing = requested.flatMap(({ Name, Value }) => {
    const granted = spec.privileges?.find(({ name }) => name === Name)?.value ?? [];
    const values = Value.filter((value) => !granted.includes(value));
    return values.length > 0 ? [`${Name} [${values.join(" ")}]`] : [];
  });
  if (missing.length === 0) return;
  throw new ClusterError(
    "docker",
    `incorrect privileges: plugin ${remote} also requires ${missing.join(", ")}: to grant them, add them to the privileges in the service's PluginSpec`,
  );
}
