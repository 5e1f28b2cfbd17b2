/** The user of the `canaries` profile, who deploys good and bad versions with and without canaries. */
import { promoteAction } from "../../../agent/specs/stacks/plan-canary.ts";
import { newId } from "../../../core/ids.ts";
import { convergedVersionOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { specChange } from "../../../core/orchestrator/spec-change.ts";
import type { Random } from "../../../core/random.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { START_FIRST_LABEL } from "./checkers/slots.ts";
import { MARK_LABEL } from "./checkers/versions.ts";
import type { Session } from "./clients.ts";

const IMAGES = ["app:1", "app:2", "app:3", "missing:1", "flaky:1"];

function firstSpec(Name: string, Mode: ServiceSpec["Mode"], label?: string): ServiceSpec {
  const config = {
    Monitor: 1e9,
    Order: label === START_FIRST_LABEL ? "start-first" : "stop-first",
    FailureAction: Mode.Global ? "pause" : "rollback",
  } as const;
  return {
    Name,
    Labels: { [STACK_LABEL]: Name, [MARK_LABEL]: "0", ...(label ? { [label]: "true" } : {}) },
    Mode,
    TaskTemplate: {
      ContainerSpec: { Image: "app:1", StopGracePeriod: 1e9 },
      RestartPolicy: { Delay: 5e8 },
    },
    UpdateConfig: config,
    RollbackConfig: config,
  };
}

const SERVICES = [
  firstSpec("web", { Replicated: { Replicas: 4 } }),
  firstSpec("api", { Replicated: { Replicas: 3 } }, START_FIRST_LABEL),
  firstSpec("db", { Replicated: { Replicas: 3 } }, STATEFUL_LABEL),
  firstSpec("probe", { Global: {} }),
];

export async function actOnCanaries({ manager, random }: Session): Promise<void> {
  const actions = await manager.read((view) => chooseActions(view, random));
  if (actions.length > 0) await manager.propose(actions);
}

function chooseActions(view: ClusterView, random: Random): StoreAction[] {
  const pick = <T>(items: readonly T[]) => items[Math.floor(random.next() * items.length)];
  const missing = SERVICES.filter(({ Name }) => !view.serviceByName(Name));
  const service = pick(view.services());
  if (missing.length > 0 || !service) {
    return missing.map((spec) => ({
      type: "create",
      table: "service",
      object: { id: newId(random), spec, lastConverged: "none" },
    }));
  }
  const { id, version: ifVersion, canary } = service;
  const nowMs = Date.now();
  const update = (spec: ServiceSpec, canaryTasks?: number | "all"): StoreAction[] => {
    const fields = specChange(view, service, spec, { nowMs, canaryTasks });
    return [{ type: "update", table: "service", id, ifVersion, ...fields }];
  };
  const spec = structuredClone(service.spec);
  const roll = random.next();
  if (roll < 0.2 && spec.Mode.Replicated) {
    return update({ ...spec, Mode: { Replicated: { Replicas: pick([1, 2, 3, 4, 5]) ?? 1 } } });
  }
  if (roll < 0.3) {
    return update({ ...spec, Labels: { ...spec.Labels, [MARK_LABEL]: newId(random) } });
  }
  if (canary && roll < 0.5) {
    const isFailed = service.updateStatus?.state === "paused";
    return isFailed ? [] : [promoteAction(service, nowMs)];
  }
  const stable = convergedVersionOf(service);
  if (stable && roll < 0.6) return update(stable.spec, "all");
  // Often let the current version converge, or the canary wait.
  if (service.lastConverged && random.next() < 0.7) return [];
  spec.TaskTemplate.ContainerSpec.Image = pick(IMAGES) ?? "";
  spec.TaskTemplate.ContainerSpec.Env = [`VERSION=${newId(random)}`];
  // A canary on top of an unfinished update also covers that update's slots, so its size could not be checked.
  if (service.lastConverged && !canary) return update(spec, "all");
  return update(spec, canary?.tasks ?? pick([1, 1, 2, "all"] as const));
}
