/** Derives the job of a one-off command from a service (core/orchestrator/DESIGN.md). No I/O. */
import { replicasWithData } from "../../core/backups/slots.ts";
import { ClusterError, invalid, reasonDetails, refusal } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import { writableMountsOf } from "../../core/objects/local-data.ts";
import { ON_CONFLICT_LABEL } from "../../core/objects/project-files.ts";
import {
  ONE_OFF_SERVICE_LABEL,
  type Service,
  type ServiceSpec,
} from "../../core/objects/service.ts";
import { STACK_LABEL } from "../../core/objects/stack.ts";
import type { ContainerSpec, TaskSpec } from "../../core/objects/task.ts";
import { expandTemplate, taskTemplateContext } from "../../core/objects/template.ts";
import { pinnedNodeOf } from "../../core/placement/stateful.ts";
import { replicaWait } from "../../core/scheduler/replica-wait.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { lastingWriters, statefulWriters } from "../../core/volumes/one-off-writers.ts";
import { nextTaskOf } from "../../core/volumes/task-volumes.ts";

const NAME_LENGTH_MAX = 63;
const ID_LENGTH = 6;

export type OneOffRequest = {
  /** Replaces the service's command. */
  Args?: string[] | undefined;
  Entrypoint?: string[] | undefined;
  Env: string[];
  User?: string | undefined;
  Dir?: string | undefined;
  TTY: boolean;
  /** The replica whose volumes the command gets. */
  Slot?: number | undefined;
  /** Mounts even the data that a stateful task is using. */
  WithVolumes: boolean;
};
export type WithheldMount = { Source: string; Target: string; Service: string; IsReadable?: true };

export function oneOffSpec(
  view: ClusterView,
  service: Service,
  { id, nowMs }: { id: string; nowMs: UnixMs },
  request: OneOffRequest,
): { spec: ServiceSpec; withheld: WithheldMount[]; slot: number } {
  const { Name, Labels = {}, TaskTemplate: template } = service.spec;
  if (template.PluginSpec || service.oneOff)
    throw invalid(`Cannot run a command of ${Name}: it is a plugin or a one-off command`);
  const replicas = replicasWithData(view, service);
  const replica = replicas.find(({ slot }) => slot === (request.Slot ?? slot));
  const slot = replica?.slot ?? request.Slot ?? 1;
  // Host directories and network volumes have no records, so only the pin leads to those of a stopped slot.
  const nodeId = replica?.nodeId ?? pinnedNodeOf(view, service, slot, nowMs);
  if (!replica && nodeId === undefined && slot !== 1)
    throw invalid(`Service ${Name} has no replica ${slot}: see "shoal ps"`);
  const { Global, GlobalJob } = service.spec.Mode;
  const ownSlot = (Global ?? GlobalJob) ? 0 : slot || 1;
  requireNoWait(view, service, { slot: ownSlot, nodeId }, nowMs);
  const whole = { ...template, ContainerSpec: withOwnSources(view, service, slot, nodeId) };
  const writers = request.WithVolumes ? undefined : statefulWriters(view);
  const withheld = writableMountsOf(whole).flatMap(
    ({ kind, source: Source, target: Target }): WithheldMount | [] => {
      const Service = writers?.get(Source);
      if (Service === undefined) return [];
      const node = view.node(nodeId ?? "");
      if (node?.status.state === "down" && !lastingWriters(view).has(Source))
        throw refusal(
          `Cannot run a command of ${Name}, because ${Service} may still be using ${Source} on node ${node.description?.Hostname ?? node.id}, which is down: bring the node back`,
        );
      // A user who has stopped the service expects its data, and would archive or import into an empty directory.
      if (!lastingWriters(view).has(Source))
        throw new ClusterError(
          "failed-precondition",
          `${Service} is still using ${Source}: run the command again once it has ended`,
          { details: reasonDetails("data-in-use") },
        );
      // A migration tool would find nothing to do in an empty directory of the project, and succeed.
      return { Source, Target, Service, ...(kind === "project-files" && { IsReadable: true }) };
    },
  );
  const ContainerSpec = commandOf(without(whole.ContainerSpec, withheld), request);
  const { Constraints = [], Platforms } = template.Placement ?? {};
  const { Mounts = [], EngineOptions: { Binds = [] } = {} } = ContainerSpec;
  // Without data, a node that is down must not keep the command from running.
  const hasData = Binds.length > 0 || Mounts.some(({ Type, Source }) => Source && Type !== "image");
  const isPinned = hasData && nodeId !== undefined;
  const { Reservations: _reservations, ...Resources } = template.Resources ?? {};
  const TaskTemplate: TaskSpec = {
    ContainerSpec,
    Resources,
    Networks: (template.Networks ?? []).map(({ Aliases: _aliases, ...network }) => network),
    Placement: {
      Constraints: [...Constraints, ...(isPinned ? [`node.id==${nodeId}`] : [])],
      ...(Platforms && { Platforms }),
    },
    RestartPolicy: { Condition: "none" },
    // The output may be a whole database, or a password.
    LogDriver: { Name: "none" },
  };
  const suffix = `-run-${id.slice(0, ID_LENGTH)}`;
  const spec: ServiceSpec = {
    Name: `${Name.slice(0, NAME_LENGTH_MAX - suffix.length)}${suffix}`,
    Labels: {
      ...Object.fromEntries(
        Object.entries(Labels).filter(([key]) => key === STACK_LABEL || key === ON_CONFLICT_LABEL),
      ),
      [ONE_OFF_SERVICE_LABEL]: service.id,
    },
    TaskTemplate,
    Mode: { ReplicatedJob: { MaxConcurrent: 1, TotalCompletions: 1 } },
  };
  return { spec, withheld, slot: ownSlot };
}

/** The command would create the missing volume, and the replica would then take that for its data. */
export function requireNoWait(...args: Parameters<typeof replicaWait>): void {
  const wait = replicaWait(...args);
  if (wait)
    throw refusal(
      `Cannot run a command of ${args[1].spec.Name}, because ${wait.text}: ${wait.fix}`,
    );
}

/** Fills in the names of the replica's volumes, which the job's spec is compared by. */
function withOwnSources(view: ClusterView, service: Service, slot: number, nodeId = "") {
  const { Hostname: hostname = "", Platform } = view.node(nodeId)?.description ?? {};
  const { Architecture: architecture = "", OS: os = "" } = Platform ?? {};
  const node = { nodeId, hostname, architecture, os };
  const context = taskTemplateContext(nextTaskOf(service, slot), node);
  const expand = (text: string) => {
    if (nodeId !== "" || !/\{\{.*\.Node\b/.test(text)) return expandTemplate(text, context);
    throw invalid(`Cannot mount ${text}: it depends on the node, and no replica has one yet`);
  };
  const { ContainerSpec: container } = service.spec.TaskTemplate;
  const { Mounts, EngineOptions } = container;
  const withSource = (it: Record<string, unknown>) =>
    typeof it["Source"] === "string" ? { ...it, Source: expand(it["Source"]) } : it;
  return {
    ...container,
    ...(Mounts && { Mounts: Mounts.map(withSource) }),
    ...(EngineOptions?.Binds && {
      EngineOptions: { ...EngineOptions, Binds: EngineOptions.Binds.map(expand) },
    }),
  };
}

/** A withheld path is read-only, so that the command fails instead of writing files that would be lost. */
function without(container: ContainerSpec, withheld: WithheldMount[]): ContainerSpec {
  const isKept = (target: unknown) => !withheld.some(({ Target }) => Target === target);
  const { Mounts = [], EngineOptions: { Binds, VolumesFrom, ...options } = {} } = container;
  const readOnly = withheld.flatMap(({ Target, IsReadable }) => {
    const mount = IsReadable ? Mounts.find((it) => it["Target"] === Target) : { Type: "tmpfs" };
    return Target === "" ? [] : { ...mount, Target, ReadOnly: true };
  });
  return {
    ...container,
    Mounts: [...Mounts.filter(({ Target }) => isKept(Target)), ...readOnly],
    EngineOptions: {
      ...options,
      ...(Binds && { Binds: Binds.filter((it) => isKept(it.split(":")[1])) }),
      ...(VolumesFrom && isKept("") && { VolumesFrom }),
    },
  };
}

/** Leaves out whatever identifies a replica to its clients, including the labels that proxies discover. */
function commandOf(container: ContainerSpec, request: OneOffRequest): ContainerSpec {
  const {
    Labels: _labels,
    Shoal: _shoal,
    Args: own,
    Env = [],
    EngineOptions = {},
    ...rest
  } = container;
  const { Addresses: _ip, MacAddress: _mac, PublishAllPorts: _ports, ...options } = EngineOptions;
  const { Entrypoint: Command, User, Dir, TTY } = request;
  // As with Docker, another entrypoint does not get the default command.
  const Args = request.Args ?? (Command ? undefined : own);
  const variables = new Map(
    [...Env, ...request.Env.map(literal)].map((it) => [it.split("=", 1)[0], it]),
  );
  return {
    ...rest,
    ...(Command && { Command }),
    ...(Args && { Args }),
    ...(User !== undefined && { User }),
    ...(Dir !== undefined && { Dir }),
    Env: [...variables.values()],
    TTY,
    OpenStdin: true,
    Healthcheck: { Test: ["NONE"] },
    EngineOptions: { ...options, OpenStdin: true, StdinOnce: true },
  };
}

/** A node expands templates in the values of variables. */
const literal = (text: string) => text.replaceAll("{{", '{{"{{"}}');
