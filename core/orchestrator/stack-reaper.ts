/**
 * Removes a stack's leftover objects as soon as they are unused. A deployment can therefore be a single Raft proposal
 * that does not wait for old tasks to stop. The leftover objects are:
 * - networks that are not in the stack's latest revision
 * - secrets and configs that no retained revision refers to
 * - all of the stack's networks, secrets and configs, once the stack is removed
 * Only objects labelled with the stack's ID are removed. Objects created by a user or by `docker stack deploy` are
 * never removed.
 */
import { labelSecretIds } from "../objects/label-secrets.ts";
import { rollbackSpecOf, type ServiceSpec } from "../objects/service.ts";
import { STACK_ID_LABEL, type Stack } from "../objects/stack.ts";
import type { Planner } from "../store/plan.ts";
import { referencesOf } from "../store/claims.ts";
import type { ClusterView } from "../store/view.ts";
import { closeDraft, openDraft } from "../placement/plan-draft.ts";

type Kind = "network" | "secret" | "config";

export const planStackReaping: Planner = (input) => {
  const draft = openDraft(input);
  const { view } = input;
  const left: { kind: Kind; id: string; version: number }[] = [];
  const collect = (kind: Kind, objects: ReturnType<ClusterView["networks" | "secrets"]>) => {
    for (const { id, version, spec } of objects) {
      const stackId = spec.Labels?.[STACK_ID_LABEL];
      if (stackId === undefined || isWanted(view.stack(stackId), kind, spec.Name)) continue;
      left.push({ kind, id, version });
    }
  };
  collect("network", view.networks());
  collect("secret", view.secrets());
  collect("config", view.configs());
  if (left.length === 0) return closeDraft(draft);
  const used = usedKeys(view);
  for (const { kind, id, version } of left) {
    if (used.has(`${kind}/${id}`)) continue;
    draft.actions.push({ type: "remove", table: kind, id, ifVersion: version });
  }
  return closeDraft(draft);
};

function isWanted(stack: Stack | undefined, kind: Kind, name: string): boolean {
  if (!stack) return false;
  if (kind === "network") {
    return stack.revisions.at(-1)?.model.networks.some((one) => one.Name === name) ?? false;
  }
  const list = kind === "secret" ? "secrets" : "configs";
  return stack.revisions.some(({ model }) => model[list].some((one) => one.Name === name));
}

/** Returns the keys (`<table>/<id>`) of the objects that are in use or that a rollback would need. */
function usedKeys(view: ClusterView): Set<string> {
  const used = new Set<string>();
  const add = (keys: readonly string[]) => {
    for (const key of keys) used.add(key);
  };
  for (const service of view.services()) {
    const addSpec = (spec: ServiceSpec) => {
      add(referencesOf("service", { ...service, spec }));
      add(labelSecretIds(view, spec).map((id) => `secret/${id}`));
    };
    addSpec(service.spec);
    // An unfinished update may still be rolled back by a user. Until the spec has converged, this update or the next
    // one may roll back automatically.
    const { previousSpec, updateStatus } = service;
    const isOver = updateStatus?.state === "completed";
    if (previousSpec && !isOver) addSpec(previousSpec);
    const spec = service.lastConverged && rollbackSpecOf(service);
    if (spec) addSpec(spec);
  }
  for (const task of view.tasks()) {
    if (view.service(task.serviceId)) add(referencesOf("task", task));
  }
  for (const attachment of view.attachments()) add(referencesOf("attachment", attachment));
  return used;
}
