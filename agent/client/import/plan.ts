/** Builds the plan of an import. It changes nothing. */
import { ClusterError } from "../../../core/errors.ts";
import { hasLocalData } from "../../../core/objects/local-data.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { registryOfImage } from "../../specs/images/image-name.ts";
import type { GroupResponse } from "../../features/import/request.ts";
import { mapLimited, postImport } from "./calls.ts";
import type { DockerData } from "./docker-objects.ts";
import {
  checkGroup,
  dataOfGroup,
  findData,
  isUnreadable,
  unreadableSecretText,
} from "./group-checks.ts";
import { findGroups, sharedResources, titleOf, volumeNames } from "./groups.ts";
import { nodeChanges, nodeWarnings, unreachableHosts } from "./nodes.ts";
import type { Group, ImportRecord, Phase } from "./records.ts";
import type { Session, Survey } from "./survey.ts";
import { groupRequest, hostOf, imageOf } from "./translate.ts";

export type GroupPlan = {
  Members: string[];
  /** `swarm` if the group has not started to move. */
  State: "swarm" | Phase;
  /** The networks and volumes that tie the members together. */
  Shared: string[];
  Services: {
    Name: string;
    Stack?: string;
    Running: number;
    Volumes: string[];
    DataOn: string[];
  }[];
  Networks: string[];
  Problems: string[];
  Warnings: string[];
};

export type ImportPlan = {
  Nodes: { Name: string; ID: string; SwarmID?: string; Changes: string[] }[];
  Groups: GroupPlan[];
  /** The secrets and configs that shoal does not have yet. */
  Secrets: string[];
  Configs: string[];
  /** The registries of the images that are still to move. */
  Registries: string[];
  /** Problems that prevent every move. */
  Problems: string[];
  Warnings: string[];
};

/** A group with its record, if it has started to move. `leftovers` are Swarm's groups with the same members. */
export type Entry = { group: Group; record?: ImportRecord; leftovers: Group[] };

export function listEntries(survey: Survey): Entry[] {
  const live = findGroups(survey);
  const recorded = survey.records.map((record) => {
    const { Members, Networks } = record.group;
    const leftovers = live.filter(
      (group) =>
        group.Members.some((member) => Members.includes(member)) ||
        group.Networks.some(({ Id }) => Networks.some((network) => network.Id === Id)),
    );
    return { group: record.group, record, leftovers };
  });
  const taken = new Set(recorded.flatMap(({ leftovers }) => leftovers));
  const fresh = live
    .filter((group) => !taken.has(group))
    .map((group) => ({ group, leftovers: [] }));
  return [...recorded, ...fresh].sort((a, b) => titleOf(a.group).localeCompare(titleOf(b.group)));
}

/**
 * Returns the entries with these members. Unless `isPartial` is set, every member of a group must be named, so that no
 * stack is stopped unexpectedly.
 */
export function selectEntries(
  entries: readonly Entry[],
  names: readonly string[],
  { isPartial = false } = {},
): Entry[] {
  const selected = names.map((name) => {
    const entry = entries.find(({ group }) => group.Members.includes(name));
    if (!entry) {
      const known = entries.flatMap(({ group }) => group.Members).join(", ") || "none";
      throw new ClusterError(
        "not-found",
        `Swarm has no stack or standalone service named ${JSON.stringify(name)}. Known names: ${known}`,
      );
    }
    const { Members } = entry.group;
    if (isPartial || Members.every((member) => names.includes(member))) return entry;
    const shared = sharedResources(entry.group).join(", ") || "a volume";
    throw new ClusterError(
      "failed-precondition",
      `${name} cannot move alone, because its group shares ${shared}. Name all members: ${Members.join(" ")}`,
    );
  });
  return [...new Set(selected)];
}

export async function buildPlan(session: Session, entries: readonly Entry[]): Promise<ImportPlan> {
  const { swarm, shoal, hosts } = session;
  const missing = (list: DockerData[], present: DockerData[]) =>
    list.filter(({ Spec }) => !findData(present, Spec.Name));
  const namesOf = (list: DockerData[]) => list.map(({ Spec }) => Spec.Name).sort();
  const secrets = missing(swarm.secrets, shoal.secrets);
  const images = entries
    .filter(({ record }) => !record || record.phase === "stopping")
    .flatMap(({ group }) => group.Services.map(({ Spec }) => imageOf(Spec)));
  return {
    Nodes: hosts.map((host) => ({
      Name: host.name,
      ID: host.id,
      ...(host.swarmNode ? { SwarmID: host.swarmNode.ID } : {}),
      Changes: nodeChanges(host, session),
    })),
    Groups: await mapLimited(entries, (entry) => planEntry(session, entry)),
    Secrets: namesOf(secrets),
    Configs: namesOf(missing(swarm.configs, shoal.configs)),
    Registries: [...new Set(images.filter(Boolean).map(registryOfImage))].sort(),
    Problems: unreachableHosts(session),
    Warnings: [
      ...nodeWarnings(session),
      ...settingWarnings(session),
      ...secrets.filter(isUnreadable).map(unreadableSecretText),
    ],
  };
}

function settingWarnings({ swarm, shoal }: Survey): string[] {
  const warnings: string[] = [];
  const driver = swarm.settings.TaskDefaults?.LogDriver?.Name;
  if (driver && driver !== shoal.settings.TaskDefaults?.LogDriver?.Name) {
    warnings.push(`Swarm's default log driver ${driver} is not copied: set it on each service`);
  }
  const isLocked = ({ settings }: typeof swarm) => settings.EncryptionConfig?.AutoLockManagers;
  if (isLocked(swarm) && !isLocked(shoal)) {
    warnings.push(
      'Swarm uses autolock and shoal does not: run "docker swarm update --autolock" on shoal before it receives the secrets',
    );
  }
  return warnings;
}

export async function planEntry(session: Session, entry: Entry): Promise<GroupPlan> {
  const { group, record } = entry;
  const plan: GroupPlan = {
    Members: group.Members,
    State: record?.phase ?? "swarm",
    Shared: sharedResources(group),
    Services: group.Services.map(({ Spec, Nodes, Running }) => ({
      Name: Spec.Name,
      ...(Spec.Labels?.[STACK_LABEL] ? { Stack: Spec.Labels[STACK_LABEL] } : {}),
      Running,
      Volumes: volumeNames(Spec),
      DataOn: (hasLocalData(Spec.TaskTemplate) ? Nodes : []).map(
        (id) => hostOf(session, id)?.name ?? "unknown",
      ),
    })),
    Networks: group.Networks.map(({ Name }) => Name),
    Problems: recordProblems(entry),
    Warnings: [],
  };
  if (record && record.phase !== "stopping") return plan;
  const { problems, warnings } = checkGroup(session, group);
  const { Problems, Warnings } = await dryRun(session, group);
  plan.Problems.push(...problems, ...Problems);
  plan.Warnings.push(...warnings, ...Warnings);
  return plan;
}

function recordProblems({ group, record, leftovers }: Entry): string[] {
  if (!record) return [];
  const back = `"shoal import back ${group.Members.join(" ")}"`;
  if (record.phase === "returning" || record.phase === "restoring") {
    return [`its way back to Swarm was interrupted: complete it with ${back}`];
  }
  const inSwarm = leftovers.flatMap(({ Services }) => Services);
  if (record.phase !== "stopping") {
    const names = [
      ...inSwarm.map(({ Spec }) => `service ${Spec.Name}`),
      ...leftovers.flatMap(({ Networks }) => Networks.map(({ Name }) => `network ${Name}`)),
    ];
    if (names.length === 0) return [];
    return [
      `it has moved to shoal, but Swarm has ${names.join(", ")}: remove these from Swarm, and deploy to shoal instead`,
    ];
  }
  return inSwarm
    .filter(({ ID, Spec, Nodes }) => {
      const saved = group.Services.find((service) => service.ID === ID);
      const hasMoved = hasLocalData(Spec.TaskTemplate) && !Bun.deepEquals(Nodes, saved?.Nodes);
      return hasMoved || !Bun.deepEquals(Spec, saved?.Spec);
    })
    .map(
      ({ Spec }) =>
        `service ${Spec.Name} has changed in Swarm since the move was interrupted: run ${back}, and move the group again`,
    );
}

/** Has shoal validate the group. Only templates are sent with their data, because only they can be invalid. */
function dryRun(session: Session, group: Group): Promise<GroupResponse> {
  const { secrets, configs } = dataOfGroup(session, group);
  const Services = group.Services.filter(({ Spec }) => Spec.TaskTemplate.Runtime !== "plugin");
  return postImport(session.api, "group", {
    ...groupRequest(session, { ...group, Services }),
    Secrets: secrets.map(({ Spec }) => ({ Name: Spec.Name })),
    Configs: configs.map(({ Spec }) => (Spec.Templating?.Name ? Spec : { Name: Spec.Name })),
  });
}
