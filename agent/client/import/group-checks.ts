/** Finds what prevents a group's move or changes with it, beyond shoal's validation of the specs. No I/O. */
import { hasLocalData, localVolumeMounts } from "../../../core/objects/local-data.ts";
import { isJob, replicasOf, type ServiceSpec } from "../../../core/objects/service.ts";
import type { DockerData } from "./docker-objects.ts";
import {
  containerName,
  containersByService,
  dataNames,
  memberOf,
  namedMounts,
  ownerOf,
  volumeNames,
} from "./groups.ts";
import { type Findings, ownSpec, satisfies, targetSpec } from "./nodes.ts";
import { type Group, RECORD_BYTES_MAX, recordText, type SavedService } from "./records.ts";
import { slotPlaces } from "./slots.ts";
import type { Survey } from "./survey.ts";
import {
  acceptsTask,
  constraintsOf,
  hostOf,
  shoalConstraint,
  subnetConflict,
  subnetsOf,
} from "./translate.ts";

/** Swarm's API returns no secret data, and a task receives such a secret only after expansion or from its driver. */
export function isUnreadable({ Spec }: DockerData): boolean {
  return Boolean(Spec.Templating?.Name || Spec.Driver?.Name);
}

export function unreadableSecretText({ Spec }: DockerData): string {
  const origin = Spec.Driver?.Name ? `comes from the driver ${Spec.Driver.Name}` : "is a template";
  return `secret ${Spec.Name} ${origin}, so its stored value cannot be read: create it in shoal under the same name`;
}

export function findData(list: readonly DockerData[], name: string): DockerData | undefined {
  return list.find(({ Spec }) => Spec.Name === name);
}

export function isSameConfig({ Spec: a }: DockerData, { Spec: b }: DockerData): boolean {
  const bytesOf = (data = "") => Buffer.from(data, "base64");
  const isSameKind = (a.Templating?.Name ?? "") === (b.Templating?.Name ?? "");
  return isSameKind && bytesOf(a.Data).equals(bytesOf(b.Data));
}

/** Returns Swarm's secrets and configs that the group's services mount or its stacks own. */
export function dataOfGroup({ swarm }: Survey, group: Group) {
  const select = (list: readonly DockerData[], kind: "Secret" | "Config") => {
    const mounted = new Set(group.Services.flatMap(({ Spec }) => dataNames(Spec, kind)));
    return list.filter(
      ({ Spec }) =>
        mounted.has(Spec.Name) || group.Members.includes(memberOf({ ...Spec, Name: "" })),
    );
  };
  return { secrets: select(swarm.secrets, "Secret"), configs: select(swarm.configs, "Config") };
}

/** Lists the standalone containers that keep one of the group's networks from being removed. */
export function attachedContainers({ hosts }: Survey, group: Group): string[] {
  const names = new Set(group.Networks.map(({ Name }) => Name));
  return hosts.flatMap((host) =>
    host.containers
      .filter((container) => ownerOf(container) === undefined)
      .flatMap((container) =>
        Object.keys(container.NetworkSettings?.Networks ?? {})
          .filter((network) => names.has(network))
          .map((network) => {
            const name = containerName(container);
            return `standalone container ${name} on ${host.name} is attached to network ${network}: run "docker network disconnect ${network} ${name}" there, and connect it again after the move`;
          }),
      ),
  );
}

export function checkGroup(survey: Survey, group: Group): Findings {
  const findings: Findings = { problems: attachedContainers(survey, group), warnings: [] };
  const { problems, warnings } = findings;
  for (const network of group.Networks) {
    const conflict = subnetConflict(survey, network);
    if (conflict !== undefined) {
      warnings.push(
        `network ${network.Name} gets a new subnet, because ${subnetsOf(network).join(", ")} may overlap ${conflict}: if your stack file sets this subnet, remove it there`,
      );
    }
    const clash = survey.hosts.find(({ networks }) =>
      networks.some(({ Name, Scope }) => Name === network.Name && Scope === "local"),
    );
    if (clash) problems.push(`${clash.name} has a local network named ${network.Name}: remove it`);
  }
  const { secrets, configs } = dataOfGroup(survey, group);
  for (const secret of secrets.filter(isUnreadable)) {
    if (!findData(survey.shoal.secrets, secret.Spec.Name))
      problems.push(unreadableSecretText(secret));
  }
  for (const config of configs) {
    const other = findData(survey.shoal.configs, config.Spec.Name);
    if (other && !isSameConfig(config, other))
      problems.push(`shoal has a different config named ${config.Spec.Name}: remove it from shoal`);
  }
  const shoalContainers = containersByService(survey, "shoal");
  for (const { ID, Spec } of survey.shoal.services) {
    const shared = volumeNames(Spec, shoalContainers.get(ID)).find(
      (name) => !name.includes("{{") && group.Volumes.includes(name),
    );
    if (shared !== undefined)
      problems.push(
        `the shoal service ${Spec.Name} also uses volume ${shared}: remove that service`,
      );
  }
  if (Buffer.byteLength(recordText(group)) > RECORD_BYTES_MAX) {
    problems.push(
      `the group's definitions exceed ${RECORD_BYTES_MAX} bytes, so they cannot be saved: detach some stacks from the shared networks`,
    );
  }
  const swarmContainers = containersByService(survey, "Swarm");
  for (const service of group.Services) {
    const own: Findings = { problems: [], warnings: [] };
    if (service.Spec.TaskTemplate.Runtime === "plugin") {
      own.problems.push(
        "a plugin service cannot be moved: remove it, and create it again in shoal",
      );
    } else {
      checkConstraints(survey, service.Spec, own);
      checkData(survey, group, service, own);
      checkBehavior(survey, service, own);
      const mounts = (swarmContainers.get(service.ID) ?? []).flatMap(({ Mounts }) => Mounts ?? []);
      const named = new Set(
        namedMounts(service.Spec).map(({ Target }) => Target.replace(/\/$/, "")),
      );
      const anonymous = mounts.filter(
        (one) => one.Type === "volume" && !named.has(one.Destination),
      );
      for (const path of new Set(anonymous.map(({ Destination }) => Destination))) {
        own.warnings.push(
          `${path} is an anonymous volume, whose data is LOST when its task is replaced: copy out any data that you need`,
        );
      }
    }
    problems.push(...own.problems.map((text) => `service ${service.Spec.Name}: ${text}`));
    warnings.push(...own.warnings.map((text) => `service ${service.Spec.Name}: ${text}`));
  }
  return findings;
}

/** Checks that each constraint selects the same hosts in both clusters. */
function checkConstraints(survey: Survey, spec: ServiceSpec, { problems, warnings }: Findings) {
  for (const constraint of constraintsOf(spec)) {
    const converted = shoalConstraint(survey, constraint);
    if (converted !== constraint) {
      warnings.push(
        `the constraint ${constraint} becomes ${converted}, the same host's ID in shoal: change it in your stack file too`,
      );
    }
    const differing = survey.hosts.filter(
      (host) =>
        host.swarmNode &&
        satisfies([constraint], host.swarmNode, ownSpec(host.swarmNode)) !==
          satisfies([converted], host.node, targetSpec(host, survey)),
    );
    if (differing.length === 0) continue;
    const remedy = /^\s*node\.role/i.test(constraint)
      ? 'give them the same roles with "docker node promote" or "docker node demote"'
      : "make the nodes equal, or change the constraint";
    problems.push(
      `the constraint ${constraint} gives a different result in shoal for ${differing.map(({ name }) => name).join(", ")}: ${remedy}`,
    );
  }
}

function checkData(survey: Survey, group: Group, service: SavedService, findings: Findings): void {
  const { Spec, Nodes } = service;
  const { problems, warnings } = findings;
  const sources = (Spec.TaskTemplate.ContainerSpec.Mounts ?? []).map(({ Source }) => Source);
  const withField = (field: RegExp) =>
    sources.filter((source): source is string => typeof source === "string" && field.test(source));
  for (const source of withField(/\{\{.*\.(?:Node|Service)\.ID/)) {
    problems.push(
      `the mount ${source} depends on an ID that changes in shoal, so its data would be left behind: give it a fixed name`,
    );
  }
  const tasks = survey.swarm.tasks.filter(({ ServiceID }) => ServiceID === service.ID);
  const { renumbered } = slotPlaces(Spec, tasks);
  const [perSlot] = withField(/\{\{.*\.Task\.Slot/);
  if (renumbered.length > 0 && perSlot !== undefined) {
    problems.push(
      `scaling down has left slot ${renumbered.join(", ")}, but shoal numbers the slots from 1, so ${perSlot} would name other data: scale the service to ${Math.max(...renumbered)} first`,
    );
  }
  if (!hasLocalData(Spec.TaskTemplate)) return;
  for (const id of new Set(Nodes.filter(Boolean))) {
    const host = hostOf(survey, id);
    if (!host && !survey.swarm.nodes.some(({ ID }) => ID === id)) {
      warnings.push(`it last ran on the removed node ${id}, and starts without that node's data`);
    } else if (host && !acceptsTask(survey, host, Spec)) {
      problems.push(
        `its data is on ${host.name}, which is not active in shoal or fails its constraints: change the node in both clusters`,
      );
    }
  }
  if (Spec.Mode.Global || Spec.Mode.GlobalJob || (Nodes.length > 0 && Nodes.every(Boolean))) return;
  for (const { name } of localVolumeMounts(Spec.TaskTemplate)) {
    const holders = survey.hosts.filter(({ volumes }) => volumes.includes(name));
    const isInUse = group.Services.some(
      (other) => other.Nodes.some(Boolean) && volumeNames(other.Spec).includes(name),
    );
    if (holders.length < 2 || isInUse) continue;
    warnings.push(
      `volume ${name} exists on ${holders.map((host) => host.name).join(", ")}, and no task shows which copy is current: delete the outdated copies, or add a constraint`,
    );
  }
}

function checkBehavior(survey: Survey, service: SavedService, findings: Findings): void {
  const { Spec, Running } = service;
  const { problems, warnings } = findings;
  const state = survey.swarm.services.find(({ ID }) => ID === service.ID)?.UpdateStatus?.State;
  if (state === "updating" || state === "rollback_started") {
    problems.push("Swarm is updating it: wait until the update has finished");
  } else if (state === "paused" || state === "rollback_paused") {
    warnings.push("its update is paused, and all tasks will start with the new spec");
  }
  const replicas = replicasOf(Spec) ?? 0;
  if (isJob(Spec)) warnings.push('the job runs again, as it does after "docker stack deploy"');
  else if (Running < replicas) {
    warnings.push(
      `only ${Running} of ${replicas} tasks are running. shoal starts all of them, even those that have finished`,
    );
  }
  const { Mounts = [], Labels } = Spec.TaskTemplate.ContainerSpec;
  if (Mounts.some(({ Source }) => typeof Source === "string" && Source.endsWith("/docker.sock"))) {
    warnings.push("it mounts the Docker socket, and will see only the services that have moved");
  }
  const reserved = Object.keys({ ...Spec.Labels, ...Labels }).filter((key) =>
    key.startsWith("shoal."),
  );
  if (reserved.length > 0)
    warnings.push(`shoal applies the labels ${reserved.join(", ")}, which Swarm ignores`);
}
