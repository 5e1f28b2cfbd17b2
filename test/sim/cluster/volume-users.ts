/** The user of the `volumes` profile, who runs services with volumes, and updates and moves them. */
import { newId } from "../../../core/ids.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { newVolumeMove } from "../../../core/operations/move-request.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Random } from "../../../core/random.ts";
import type { Session } from "./clients.ts";

function withVolume(Name: string, Replicas: number, Labels: Record<string, string>): ServiceSpec {
  const Mounts = [{ Type: "volume", Source: `${Name}-{{.Task.Slot}}`, Target: "/data" }];
  return {
    Name,
    Labels,
    Mode: { Replicated: { Replicas } },
    TaskTemplate: { ContainerSpec: { Image: "app:1", Mounts }, RestartPolicy: { Delay: 1e9 } },
  };
}

const SERVICES = [
  withVolume("db", 2, { "shoal.stateful": "true" }),
  withVolume("edge", 1, { "shoal.when-silent": "stay" }),
  withVolume("plain", 1, {}),
];

export async function actOnVolumes({ manager, random }: Session): Promise<void> {
  const action = await manager.read((view) => chooseAction(view, random));
  if (action) await manager.propose([action]);
}

function chooseAction(view: ClusterView, random: Random): StoreAction | undefined {
  const pick = <T>(items: readonly T[]) => items[Math.floor(random.next() * items.length)];
  const missing = SERVICES.find(({ Name }) => !view.serviceByName(Name));
  if (missing)
    return { type: "create", table: "service", object: { id: newId(random), spec: missing } };
  const roll = random.next();
  if (roll < 0.05) {
    const operation = pick(view.operations().filter(({ state }) => state === "running"));
    if (!operation) return undefined;
    const { id, version: ifVersion } = operation;
    return { type: "update", table: "operation", id, ifVersion, set: { isCancelled: true } };
  }
  if (roll < 0.15) {
    const service = pick(view.services());
    if (!service) return undefined;
    const {
      id,
      version: ifVersion,
      spec: previousSpec,
      specVersion: previousSpecVersion,
    } = service;
    const spec = structuredClone(previousSpec);
    spec.TaskTemplate.ContainerSpec.Image = pick(["app:1", "app:2", "app:3"]) ?? "";
    const set = { spec, previousSpec, previousSpecVersion };
    return { type: "update", table: "service", id, ifVersion, set, unset: ["updateStatus"] };
  }
  const [copy, target] = [pick(view.volumes().filter(({ stale }) => !stale)), pick(view.nodes())];
  if (!copy || !target) return undefined;
  const request = { sourceId: copy.nodeId, targetId: target.id, names: [copy.name] };
  const object = newVolumeMove(view, { ...request, id: newId(random), nowMs: Date.now() });
  return { type: "create", table: "operation", object };
}
