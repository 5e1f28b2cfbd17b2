/** Returns one group from shoal to Swarm, with the definitions in its record. */
import { ClusterError } from "../../../core/errors.ts";
import { hasLocalData } from "../../../core/objects/local-data.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { ownValue } from "../../../core/parse-json.ts";
import { hasSamePorts, isSameSpec, isSameTemplate } from "../../../core/placement/task-dirty.ts";
import { remove } from "./calls.ts";
import { attachedContainers, findData } from "./group-checks.ts";
import {
  containersByService,
  dataNames,
  networkNames,
  portableSpec,
  titleOf,
  volumeNames,
  withDataIds,
} from "./groups.ts";
import { type Options, secondsSince, stopGroup, waitUntilRunning } from "./handover.ts";
import { type Findings, ownSpec, satisfies, unreachableHosts } from "./nodes.ts";
import {
  type Group,
  type ImportRecord,
  type Places,
  removeRecord,
  type SavedService,
  setPhase,
} from "./records.ts";
import { restoreInSwarm } from "./restore.ts";
import { slotPlaces } from "./slots.ts";
import { nodeName, type Session, type Survey } from "./survey.ts";
import { constraintsOf, dynamicPorts, shoalSpec } from "./translate.ts";
import { nextTaskOf, volumesOf } from "../../../core/volumes/task-volumes.ts";
import type { OperationInfo, VolumeInfo, VolumeList } from "../../specs/volumes.ts";

/** `OutageSeconds` is absent if an earlier run had stopped the group. */
export type MoveResult = { Members: string[]; OutageSeconds?: number };

export type BackPlan = Findings & {
  record: ImportRecord;
  /** The changes that were made in shoal, which the way back discards. */
  changes: string[];
  places: Places;
};

export async function planBack(session: Session, record: ImportRecord): Promise<BackPlan> {
  if (!isInShoal(record)) return checkBack(session, record);
  const { Volumes } = await session.callShoal<VolumeList>("/shoal/v1/volumes");
  const plan = checkBack(session, record, Volumes);
  const operations = await session.callShoal<OperationInfo[]>("/shoal/v1/operations");
  // Backups, restores and moves mount volumes outside of any task.
  for (const { ID, Title } of operations.filter(({ State }) => State === "running")) {
    plan.problems.push(
      `shoal is running an operation (${Title}): run "shoal operation wait ${ID}"`,
    );
  }
  return plan;
}

function isInShoal({ phase }: ImportRecord): boolean {
  return phase !== "stopping" && phase !== "restoring";
}

/** No I/O. */
export function checkBack(
  survey: Survey,
  record: ImportRecord,
  copies: readonly VolumeInfo[] = [],
): BackPlan {
  const { group } = record;
  const plan: BackPlan = { record, problems: [], warnings: [], changes: [], places: record.places };
  plan.problems.push(...foreignUsers(survey, record));
  if (isInShoal(record)) {
    plan.problems.push(...unreachableHosts(survey), ...attachedContainers(survey, group));
  }
  for (const service of group.Services) {
    const { Name } = service.Spec;
    if (record.phase === "starting" || record.phase === "imported") {
      const current = survey.shoal.services.find(({ Spec }) => Spec.Name === Name);
      const spec = current && portableSpec(current, survey.shoal);
      if (!spec) plan.changes.push(`service ${Name} was removed in shoal`);
      else if (!isSameService(spec, shoalSpec(survey, service.Spec)))
        plan.changes.push(`service ${Name} was changed in shoal`);
      if (hasLocalData(service.Spec.TaskTemplate))
        plan.places = {
          ...plan.places,
          [Name]: currentNodes(survey, service, current?.ID, copies),
        };
      const nodes = ownValue(plan.places, Name) ?? [];
      plan.problems.push(...outdatedCopies(survey, service, nodes, copies));
      if (!current) plan.problems.push(...rivalCopies(survey, service, nodes, copies));
    }
    checkService(survey, service, plan);
  }
  return plan;
}

function isSameService(a: ServiceSpec, b: ServiceSpec): boolean {
  const templateOf = (spec: ServiceSpec) => ({ ...withDataIds(spec).TaskTemplate, ForceUpdate: 0 });
  return (
    isSameTemplate(templateOf(a), templateOf(b)) &&
    hasSamePorts(a, b) &&
    isSameSpec([a.Mode, { Labels: a.Labels }], [b.Mode, { Labels: b.Labels }])
  );
}

/** A host outside the Swarm keeps its shoal ID, which checkService() reports. */
const swarmIdOf = ({ hosts }: Survey, nodeId: string) =>
  hosts.find((host) => host.id === nodeId)?.swarmNode?.ID ?? nodeId;

const copiesOf = (Spec: ServiceSpec, slot: number, copies: readonly VolumeInfo[]) => {
  const names = volumesOf(nextTaskOf({ id: "", spec: Spec }, slot)).map(({ name }) => name);
  return copies.filter(({ Name }) => names.includes(Name));
};

/** Returns the Swarm IDs of the nodes that have the slots' data, or else on which they last ran. */
function currentNodes(
  survey: Survey,
  { Spec, Nodes }: SavedService,
  id: string | undefined,
  copies: readonly VolumeInfo[],
): string[] {
  const tasks = survey.shoal.tasks.filter(({ ServiceID }) => ServiceID === id);
  return slotPlaces(Spec, tasks).nodes.map((last, index) => {
    const current = copiesOf(Spec, index + 1, copies).filter(({ Stale }) => !Stale);
    const isOwn = ({ Service, Slot, HasLeft }: VolumeInfo["Users"][number]) =>
      Service === Spec.Name && Slot === index + 1 && !HasLeft;
    // A removed service is no longer listed as a user.
    const isOnly = id === undefined && new Set(current.map(({ Node }) => Node.ID)).size === 1;
    const nodeId = current.find(({ Users }) => isOnly || Users.some(isOwn))?.Node.ID ?? last;
    return nodeId === "" ? (Nodes[index] ?? "") : swarmIdOf(survey, nodeId);
  });
}

/** Nothing shows any more which copy a removed service wrote last, unless each is where one of its slots returns. */
function rivalCopies(
  survey: Survey,
  { Spec }: SavedService,
  nodes: readonly string[],
  copies: readonly VolumeInfo[],
): string[] {
  const slots = nodes.map((nodeId, index) => {
    const mounts = volumesOf(nextTaskOf({ id: "", spec: Spec }, index + 1));
    const names = mounts.flatMap(({ name, isWritable }) => (isWritable ? name : []));
    return { nodeId, written: copies.filter(({ Name, Stale }) => !Stale && names.includes(Name)) };
  });
  const isTaken = (copy: VolumeInfo) =>
    slots.some((it) => it.nodeId === swarmIdOf(survey, copy.Node.ID) && it.written.includes(copy));
  const problems = slots.flatMap(({ written }) => {
    if (new Set(written.map(({ Node }) => Node.ID)).size < 2 || written.every(isTaken)) return [];
    const places = [...Map.groupBy(written, ({ Name }) => Name)].map(
      ([name, list]) => `volume ${name} on ${list.map(({ Node }) => Node.Hostname).join(", ")}`,
    );
    return `service ${Spec.Name} was removed in shoal, and nothing shows which node has its current data (${places.join("; ")}): deploy it in shoal again, or delete the outdated copies with "shoal volume rm NAME --node NODE --force"`;
  });
  return [...new Set(problems)];
}

/** Swarm would start on any copy that it finds. */
function outdatedCopies(
  survey: Survey,
  { Spec }: SavedService,
  nodes: readonly string[],
  copies: readonly VolumeInfo[],
): string[] {
  return nodes.flatMap((nodeId, index) =>
    copiesOf(Spec, index + 1, copies)
      .filter(({ Node, Stale, Loss }) => (Stale ?? Loss) && swarmIdOf(survey, Node.ID) === nodeId)
      .map(
        ({ Name, Node, Status }) =>
          `service ${Spec.Name}: volume ${Name} on ${Node.Hostname} is ${Status}: bring the data there, or accept that copy (see shoal volume ls ${Name})`,
      ),
  );
}

/** Finds the services that the way back would cut off, or leave on a volume that Swarm mounts. */
function foreignUsers(survey: Survey, record: ImportRecord): string[] {
  const { group } = record;
  const containers = containersByService(survey, "shoal");
  const own = new Set(isInShoal(record) ? group.Services.map(({ Spec }) => Spec.Name) : []);
  return survey.shoal.services.flatMap((service) => {
    const spec = portableSpec(service, survey.shoal);
    if (own.has(spec.Name)) return [];
    const stack = spec.Labels?.[STACK_LABEL];
    const [shared] = [
      ...(stack !== undefined && group.Members.includes(stack) ? [`is in stack ${stack}`] : []),
      ...networkNames(spec)
        .filter((name) => group.Networks.some(({ Name }) => Name === name))
        .map((name) => `uses network ${name}`),
      ...volumeNames(spec, containers.get(service.ID))
        .filter((name) => !name.includes("{{") && group.Volumes.includes(name))
        .map((name) => `uses volume ${name}`),
    ];
    if (shared === undefined) return [];
    return `the shoal service ${spec.Name} ${shared}, but was not imported with this group: remove it first`;
  });
}

function checkService({ swarm, hosts }: Survey, service: SavedService, plan: BackPlan): void {
  const { Spec } = service;
  const fail = (text: string) => plan.problems.push(`service ${Spec.Name}: ${text}`);
  for (const kind of ["Secret", "Config"] as const) {
    const list = kind === "Secret" ? swarm.secrets : swarm.configs;
    for (const name of dataNames(Spec, kind).filter((one) => !findData(list, one)))
      fail(`Swarm no longer has ${kind.toLowerCase()} ${name}: create it there again`);
  }
  for (const { PublishedPort } of dynamicPorts(service)) {
    plan.warnings.push(`service ${Spec.Name}: Swarm will choose a new port for ${PublishedPort}`);
  }
  // Once the group has stopped, every service that can return should do so.
  if (!isInShoal(plan.record)) return;
  if (swarm.services.some((other) => other.Spec.Name === Spec.Name)) {
    fail("Swarm has a service of this name: remove it from Swarm");
  }
  for (const other of swarm.services) {
    const taken = (other.Endpoint?.Ports ?? []).find((port) =>
      (Spec.EndpointSpec?.Ports ?? []).some(
        (own) =>
          own.PublishedPort === port.PublishedPort &&
          own.Protocol === port.Protocol &&
          (own.PublishMode !== "host" || port.PublishMode !== "host"),
      ),
    );
    if (taken) fail(`the Swarm service ${other.Spec.Name} publishes port ${taken.PublishedPort}`);
  }
  for (const id of new Set(ownValue(plan.places, Spec.Name)?.filter(Boolean))) {
    const node = swarm.nodes.find(({ ID }) => ID === id);
    const spec = node && ownSpec(node);
    if (node && spec?.Availability === "active" && satisfies(constraintsOf(Spec), node, spec))
      continue;
    const name = node ? nodeName(node) : (hosts.find((host) => host.id === id)?.name ?? id);
    fail(
      `its data is on ${name}, where Swarm cannot run it: make that host an active Swarm node that meets the constraints, or move the data (shoal volume move)`,
    );
  }
}

/** Carries out a plan that has no problems. */
export async function moveBack(
  session: Session,
  { record: planned, places }: BackPlan,
  options: Options,
): Promise<MoveResult> {
  const { group, phase } = planned;
  const title = titleOf(group);
  const startMs = performance.now();
  let record = planned;
  if (isInShoal(record)) {
    options.progress.log(`${title}: stopping in shoal`);
    record = await setPhase(session.callShoal, record, "returning", places);
    await stopInShoal(session, group, options);
  }
  record = await setPhase(session.callShoal, record, "restoring");
  options.progress.log(`${title}: starting in Swarm`);
  await restoreInSwarm(session, record, options);
  await removeRecord(session.callShoal, record);
  const upMs = await waitUntilRunning(session.callSwarm, group.Services, options).catch(
    (error: unknown) => {
      if (!(error instanceof ClusterError)) throw error;
      const message = `Swarm has all definitions of ${title} again, but ${error.message}`;
      throw new ClusterError(error.code, message, { cause: error });
    },
  );
  const wasRunning = phase === "imported" || phase === "starting";
  const outage = wasRunning ? { OutageSeconds: secondsSince(startMs, upMs) } : {};
  return { Members: group.Members, ...outage };
}

async function stopInShoal(session: Session, group: Group, options: Options): Promise<void> {
  const { services, networks } = session.shoal;
  // A stack object could create the services again, in an automatic rollback.
  const stacks = new Set(group.Services.flatMap(({ Spec }) => Spec.Labels?.[STACK_LABEL] ?? []));
  for (const name of stacks) {
    await remove(session.callShoal, `/shoal/v1/stacks/${encodeURIComponent(name)}`);
  }
  const serviceIds = services
    .filter(({ Spec }) => group.Services.some((own) => own.Spec.Name === Spec.Name))
    .map(({ ID }) => ID);
  // An interrupted run has removed services whose tasks may still be starting or stopping.
  const existing = new Set(services.map(({ ID }) => ID));
  const removed = session.shoal.tasks
    .filter(({ ServiceID }) => ServiceID && !existing.has(ServiceID))
    .map(({ ServiceID }) => ServiceID);
  const networkIds = networks
    .filter(({ Name }) => group.Networks.some((own) => own.Name === Name))
    .map(({ Id }) => Id);
  const from = { serviceIds: [...new Set([...serviceIds, ...removed])], networkIds };
  await stopGroup(session, group, { cluster: "shoal", ...from }, options);
}
