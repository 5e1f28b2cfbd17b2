/**
 * Creates a group's networks and services in Swarm again. Swarm's scheduler ignores volumes, so a service with local
 * data grows one slot at a time, while all nodes are paused except the one with that slot's data. A pause does not
 * affect running tasks, and unlike a constraint it leaves the spec unchanged.
 */
import { ClusterError } from "../../../core/errors.ts";
import { hasLocalData } from "../../../core/objects/local-data.ts";
import { replicasOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { ownValue } from "../../../core/parse-json.ts";
import { filterQuery, mapLimited, remove, waitOut } from "./calls.ts";
import type { DockerNetwork, DockerNode, DockerService, DockerTask } from "./docker-objects.ts";
import { withDataIds } from "./groups.ts";
import { failureOf, liveTask, type Options, stopTimeoutMs } from "./handover.ts";
import { ownSpec, PAUSED_LABEL, satisfies } from "./nodes.ts";
import { type ImportRecord, requireUnchanged, type SavedService } from "./records.ts";
import { nodeName, type Session } from "./survey.ts";
import { authOf, constraintsOf, networkRequest, overlaps, subnetsOf } from "./translate.ts";

/** The limit for one change to Swarm, and for its scheduler. */
const STEP_TIMEOUT_MS = 30_000;

/** @throws {ClusterError} if a service could not be restored. The others are restored nevertheless. */
export async function restoreInSwarm(
  session: Session,
  record: ImportRecord,
  options: Options,
): Promise<void> {
  const { group, places } = record;
  await pauseAllExcept(session, undefined);
  await restoreNetworks(session, group.Networks, options);
  const failures: string[] = [];
  const hasData = ({ Spec }: SavedService) => hasLocalData(Spec.TaskTemplate);
  // Databases go first, because the other services tend to need them.
  for (const service of group.Services.toSorted((a, b) => +hasData(b) - +hasData(a))) {
    await requireUnchanged(session.callShoal, record);
    const nodes = hasData(service) ? (ownValue(places, service.Spec.Name) ?? service.Nodes) : [];
    const failure = await failureOf(() =>
      restoreService(session, service, nodes, {
        ...options,
        timeoutMs: stopTimeoutMs(group, options),
      }),
    );
    if (failure !== undefined) failures.push(`service ${service.Spec.Name}: ${failure}`);
  }
  if (failures.length > 0) throw new ClusterError("failed-precondition", failures.join("; "));
}

async function restoreNetworks(
  { callSwarm }: Session,
  networks: readonly DockerNetwork[],
  { progress }: Options,
): Promise<void> {
  for (const network of networks) {
    await waitOut(STEP_TIMEOUT_MS, async () => {
      const all = await callSwarm<DockerNetwork[]>("/networks");
      const present = all.filter(({ Scope }) => Scope === "swarm");
      if (present.some(({ Name }) => Name === network.Name)) return;
      const taker = present.find((other) => subnetsOf(other).some((one) => overlaps(network, one)));
      const body = { ...networkRequest(network, !taker), CheckDuplicate: true };
      await callSwarm("/networks/create", { method: "POST", body });
      if (taker)
        progress.log(
          `Network ${network.Name} has a new subnet, because ${taker.Name} took its own`,
        );
    });
  }
}

async function restoreService(
  session: Session,
  saved: SavedService,
  nodes: readonly string[],
  { auths, timeoutMs }: Options,
): Promise<void> {
  const { callSwarm } = session;
  const spec = withDataIds(saved.Spec, session.swarm);
  const find = async () => {
    const path = `/services?${filterQuery({ name: [spec.Name] })}`;
    return (await callSwarm<DockerService[]>(path)).find(({ Spec }) => Spec.Name === spec.Name);
  };
  /** Creates the service, or changes only its replica count. */
  const scale = (Replicas: number | undefined) =>
    waitOut(STEP_TIMEOUT_MS, async () => {
      const current = await find();
      if (current && replicasOf(current.Spec) === Replicas) return;
      const base = current?.Spec ?? spec;
      const body = Replicas === undefined ? base : { ...base, Mode: { Replicated: { Replicas } } };
      const path = current
        ? `/services/${current.ID}/update?version=${current.Version.Index}`
        : "/services/create";
      await callSwarm(path, { method: "POST", body, auth: authOf(auths, spec) });
    });

  const existing = await find();
  if (existing?.ID === saved.ID) return;
  if (hasLocalData(spec.TaskTemplate)) {
    await waitOut(timeoutMs, async () =>
      (await liveTask(callSwarm, [saved.ID])) ? "its previous task has not stopped" : undefined,
    );
  }
  const replicas = replicasOf(spec);
  const done = existing ? (replicasOf(existing.Spec) ?? nodes.length) : 0;
  if (!needsSteering(session, spec, nodes)) {
    if (!existing || done < (replicas ?? 0)) await scale(replicas);
    return;
  }
  try {
    for (const [index, nodeId] of nodes.entries()) {
      if (index < done) continue;
      await pauseAllExcept(session, nodeId || undefined);
      await scale(replicas === undefined ? undefined : index + 1);
      if (nodeId === "") continue;
      const failure = await failureOf(() => waitUntilAssigned(session, spec, index + 1));
      if (failure === undefined) continue;
      // Otherwise the pending task would start without its data as soon as the other nodes are active.
      if (replicas === undefined) await remove(callSwarm, `/services/${(await find())?.ID}`);
      else await scale(index);
      throw new ClusterError("deadline", failure);
    }
  } finally {
    await pauseAllExcept(session, undefined);
  }
}

/** Returns false if no data is known, or if the constraints already select its only node. */
function needsSteering({ swarm }: Session, spec: ServiceSpec, nodes: readonly string[]): boolean {
  const eligible = swarm.nodes.filter((node) =>
    satisfies(constraintsOf(spec), node, ownSpec(node)),
  );
  return nodes.some((id) => id !== "" && eligible.some(({ ID }) => ID !== id));
}

function waitUntilAssigned({ callSwarm }: Session, spec: ServiceSpec, slot: number): Promise<void> {
  return waitOut(STEP_TIMEOUT_MS, async () => {
    const all = await callSwarm<DockerTask[]>(`/tasks?${filterQuery({ service: [spec.Name] })}`);
    const tasks = all.filter(
      ({ Slot, DesiredState }) =>
        DesiredState !== "remove" && (!spec.Mode.Replicated || Slot === slot),
    );
    if (tasks.some(({ NodeID }) => NodeID)) return undefined;
    return `Swarm has not placed slot ${slot} next to its data: ${tasks[0]?.Status.Err ?? "it has no task"}`;
  });
}

/** Pauses every active Swarm node except `nodeId`. Without a node, it activates the nodes that it has paused. */
async function pauseAllExcept({ callSwarm }: Session, nodeId: string | undefined): Promise<void> {
  await waitOut(STEP_TIMEOUT_MS, async () => {
    const nodes = await callSwarm<DockerNode[]>("/nodes");
    const target = nodes.find(({ ID }) => ID === nodeId);
    const isUsable = target?.Status.State === "ready" && ownSpec(target).Availability === "active";
    if (nodeId !== undefined && !isUsable) {
      return `its data is on ${target ? nodeName(target) : nodeId}, which is not ready and active in Swarm`;
    }
    await mapLimited(nodes, async (node) => {
      const own = ownSpec(node);
      const isPaused = nodeId !== undefined && node.ID !== nodeId && own.Availability === "active";
      if (isPaused === (node.Spec.Labels?.[PAUSED_LABEL] !== undefined)) return;
      const Labels = { ...own.Labels, [PAUSED_LABEL]: "true" };
      const body = isPaused ? { ...own, Labels, Availability: "pause" } : own;
      const path = `/nodes/${node.ID}/update?version=${node.Version.Index}`;
      await callSwarm(path, { method: "POST", body });
    });
    return undefined;
  });
}
