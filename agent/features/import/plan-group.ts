/**
 * Validates a group of Swarm's networks and services with shoal's own rules, and builds the proposal that creates them.
 * The proposal also creates the first task of each slot, pinned to the node on which the slot ran in Swarm.
 */
import { ClusterError } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import { hasLocalData } from "../../../core/objects/local-data.ts";
import { replicasOf, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { isSameSlot, VOLUME_USERS_MAX } from "../../../core/objects/volume.ts";
import { newTaskFields } from "../../../core/placement/slot.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { PROPOSAL_BYTES_MAX } from "../../../core/store/proposal.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf, volumesOf } from "../../../core/volumes/task-volumes.ts";
import { checkRequest } from "../../specs/request/body.ts";
import { resolveContainerOptions } from "../../specs/options/container-options.ts";
import { withoutNulls } from "../../specs/request/go-values.ts";
import {
  dataSpecSchema,
  networkCreateSchema,
  serviceSpecSchema,
} from "../../specs/request/spec-schema.ts";
import { checkDataSpec, DATA_KINDS, type DataKind } from "../../specs/validate/data-spec.ts";
import { checkNetworkRequest, planNetwork } from "../../specs/validate/network-plan.ts";
import { networkRequestWarnings } from "../../specs/validate/network-warnings.ts";
import { validateRoutesInStack } from "../../specs/validate/routes.ts";
import { createServiceAction, sealedAuth, withAuth } from "../../specs/validate/service-change.ts";
import { droppedFieldWarnings, specWarnings } from "../../specs/validate/spec-warnings.ts";
import { normaliseServiceSpec, validateServiceSpec } from "../../specs/validate/validate.ts";
import type { PlanTools } from "../../specs/stacks/plan-draft.ts";
import { withResolvedNames } from "../../specs/stacks/plan-services.ts";
import { createScratch, type Scratch } from "../../specs/stacks/scratch.ts";
import type { GroupRequest, GroupResponse } from "./request.ts";

/** Leaves space for the proposal's envelope and the update of the record. */
const ACTIONS_BYTES_MAX = PROPOSAL_BYTES_MAX - 256 * 1_024;

type ServiceRequest = GroupRequest["Services"][number];
type Draft = {
  scratch: Scratch;
  tools: PlanTools;
  actions: StoreAction[];
  /** The first tasks of services without local data. They only save a pull, so a large group goes without them. */
  optional: StoreAction[];
  /** The IDs of the volume records whose users have changed in `scratch`. */
  volumeIds: Set<string>;
};

export function planGroup(
  view: ClusterView,
  request: GroupRequest,
  tools: PlanTools,
): GroupResponse & { actions: StoreAction[] } {
  const scratch = createScratch(view, tools.nowMs);
  const draft: Draft = { scratch, tools, actions: [], optional: [], volumeIds: new Set() };
  const response: GroupResponse = { Problems: [], Warnings: [] };
  const attempt = (subject: string, plan: () => string[]) => {
    try {
      response.Warnings.push(...plan().map((text) => `${subject}: ${text}`));
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      const text = error.message.replace(/^rpc error: code = \w+ desc = /, "");
      response.Problems.push(`${subject}: ${text}`);
    }
  };
  if (!request.Record) {
    for (const spec of request.Secrets)
      attempt(`secret ${spec.Name}`, () => assumeData(draft, DATA_KINDS.secrets, spec));
    for (const spec of request.Configs)
      attempt(`config ${spec.Name}`, () => assumeData(draft, DATA_KINDS.configs, spec));
  }
  for (const spec of request.Networks)
    attempt(`network ${spec.Name}`, () => addNetwork(draft, spec));
  for (const service of request.Services)
    attempt(`service ${service.Spec.Name}`, () => addService(draft, service));

  const required = [...draft.actions, ...volumeActions(view, draft)];
  const all = [...required, ...draft.optional];
  const actions = bytesOf(all) <= ACTIONS_BYTES_MAX ? all : required;
  if (bytesOf(actions) > ACTIONS_BYTES_MAX) {
    response.Problems.push(
      `the group needs ${bytesOf(actions)} bytes, but at most ${ACTIONS_BYTES_MAX} can be created at once: scale its services down for the move`,
    );
  }
  return { ...response, actions };
}

function bytesOf(actions: readonly StoreAction[]): number {
  return Buffer.byteLength(JSON.stringify(actions));
}

function add(draft: Draft, action: StoreAction): void {
  draft.scratch.apply(action);
  draft.actions.push(action);
}

/** Validates a secret or config that has not been copied yet, and lets the services of a dry run refer to it. */
function assumeData({ scratch, tools }: Draft, kind: DataKind, input: { Name: string }): string[] {
  if (kind.byName(scratch.view, input.Name)) return [];
  const parsed = checkRequest(withoutNulls({ Data: "AA==", ...input }), dataSpecSchema);
  const object = { id: newId(tools.random), spec: checkDataSpec(kind, parsed) };
  scratch.apply({ type: "create", table: kind.kind, object });
  return [];
}

function addNetwork(draft: Draft, input: unknown): string[] {
  const request = checkRequest(withoutNulls(input), networkCreateSchema);
  checkNetworkRequest(request);
  const object = planNetwork(draft.scratch.view, request, newId(draft.tools.random));
  add(draft, { type: "create", table: "network", object });
  return networkRequestWarnings(request);
}

function addService(draft: Draft, request: ServiceRequest): string[] {
  const { view } = draft.scratch;
  const { random, nowMs, vault } = draft.tools;
  const parsed = checkRequest(withoutNulls(request.Spec), serviceSpecSchema);
  const resolved = withResolvedNames(view, normaliseServiceSpec(parsed));
  const spec = resolveContainerOptions(withAuth(resolved, sealedAuth(vault, request.RegistryAuth)));
  if (view.serviceByName(spec.Name)) {
    throw new ClusterError("name-conflict", "shoal has a service of this name: remove one of them");
  }
  validateServiceSpec(view, spec);
  validateRoutesInStack(view, vault, spec);
  const id = newId(random);
  const action = createServiceAction(view, id, spec, nowMs);
  if (action.type === "create" && action.table === "service" && request.Ports.length > 0) {
    // The allocator keeps the dynamic ports of an outdated endpoint.
    action.object.endpoint = { specVersion: 0, mode: "vip", ports: request.Ports, virtualIps: [] };
  }
  if (action.type === "create" && action.table === "service" && isStateful(spec)) {
    // No volume record leads a slot to a host directory. `isNew` keeps the start order.
    const pins = request.Nodes.slice(0, replicasOf(spec) ?? 0).flatMap((nodeId, index) =>
      nodeId === "" ? [] : [[index + 1, { nodeId, isNew: true }] as const],
    );
    if (pins.length > 0) action.object.slots = Object.fromEntries(pins);
  }
  add(draft, action);
  const service = view.service(id);
  for (const [index, nodeId] of request.Nodes.entries()) {
    if (service && nodeId !== "") placeSlot(draft, service, index + 1, nodeId);
  }
  return [
    ...droppedFieldWarnings(parsed),
    ...unknownFields(request.Spec, parsed).map((path) => `shoal ignores the setting ${path}`),
    ...specWarnings(view, spec),
  ];
}

/** Returns the paths of the settings that parsing has dropped, such as those of a newer Docker Engine. */
function unknownFields(input: unknown, parsed: unknown, path: string[] = []): string[] {
  if (typeof input !== "object" || input === null)
    return input && parsed === undefined ? [path.join(".")] : [];
  return Object.entries(input).flatMap(([key, field]) =>
    unknownFields(field, (parsed as Record<string, unknown> | undefined)?.[key], [...path, key]),
  );
}

function placeSlot(draft: Draft, service: Service, slot: number, nodeId: string): void {
  const { scratch, tools } = draft;
  const node = scratch.view.node(nodeId);
  if (!node) throw new ClusterError("not-found", `node ${nodeId} not found`);
  const user = { serviceName: service.spec.Name, slot };
  for (const { name } of volumesOf(nextTaskOf(service, slot), node)) {
    for (const copy of scratch.view.volumesByName(name)) {
      const isHere = copy.nodeId === nodeId;
      if (isHere && copy.stale) {
        throw new ClusterError(
          "failed-precondition",
          `Swarm uses the copy of volume ${name} on ${copy.hostname}, which shoal has marked as stale: see shoal volume ls`,
        );
      }
      const others = copy.users.filter((other) => !isSameSlot(other, user));
      if (isHere ? others.length >= VOLUME_USERS_MAX : others.length === copy.users.length)
        continue;
      const users = [...others, isHere ? user : { ...user, hasLeft: true as const }];
      scratch.apply({ type: "update", table: "volume", id: copy.id, set: { users } });
      draft.volumeIds.add(copy.id);
    }
  }
  if (!needsFirstTask(service.spec, slot)) return;
  const object = {
    id: newId(tools.random),
    ...newTaskFields({ view: scratch.view, nowMs: tools.nowMs }, service),
    // The service's version is assigned when the proposal is applied. As after scaling, the specs are compared instead.
    specVersion: 0,
    slot,
    nodeId,
    isPinned: true,
    desiredState: "running",
  } as const;
  const list = hasLocalData(service.spec.TaskTemplate) ? draft.actions : draft.optional;
  list.push({ type: "create", table: "task", object });
}

/** Jobs and stateful slots have their own start order, and follow the volume records or their pins instead. */
function needsFirstTask(spec: ServiceSpec, slot: number): boolean {
  return slot <= (replicasOf(spec) ?? 0) && !isStateful(spec);
}

function volumeActions(view: ClusterView, { scratch, volumeIds }: Draft): StoreAction[] {
  return [...volumeIds].map((id) => ({
    type: "update",
    table: "volume",
    id,
    ifVersion: view.volume(id)?.version ?? 0,
    set: { users: scratch.view.volume(id)?.users ?? [] },
  }));
}
