/** Finds the hosts that a stack's services use, and would no longer resolve. No later check sees their failed calls. */
import { refusal } from "../../../core/errors.ts";
import { LISTEN_LABEL, listenMsOf } from "../../../core/objects/listen.ts";
import { endpointsOf, hostNamesOf } from "../../../core/objects/named-hosts.ts";
import { replicasOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { endpointsInFiles } from "../../../core/placement/named-ports.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { runsOnce } from "../../../core/placement/copy-jobs.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import { updateAction } from "../validate/service-change.ts";
import { type Draft, propose } from "./plan-draft.ts";
import { forced } from "./reruns.ts";

const networksOf = (spec: ServiceSpec) => (spec.TaskTemplate.Networks ?? []).map((it) => it.Target);
const isRunning = (spec: ServiceSpec) => replicasOf(spec) !== 0;

/** Returns a function that finds the services to which a name leads the client. */
function resolverOf(view: ClusterView) {
  const named = view
    .services()
    .flatMap(({ spec }) => hostNamesOf(spec).map((host) => ({ host, spec })));
  const byHost = Map.groupBy(named, ({ host }) => host);
  return (client: ServiceSpec, host: string) =>
    (byHost.get(host) ?? [])
      .map(({ spec }) => spec)
      .filter((spec) => networksOf(spec).some((it) => networksOf(client).includes(it)));
}

/** Reports whether the client does without the name, or may get it from elsewhere, such as public DNS. */
function isOptional({ Labels = {}, TaskTemplate }: ServiceSpec, host: string): boolean {
  const { Hosts = [], EngineOptions } = TaskTemplate.ContainerSpec;
  return (
    listenMsOf(Labels) === 0 ||
    host.includes(".") ||
    Hosts.some((it) => it.split(" ").includes(host)) ||
    /^(?:container|service):/.test(EngineOptions?.NetworkMode ?? "")
  );
}

/** A server that leaves a network leaves its address there, which programs such as nginx resolve only once. */
function restartClient(draft: Draft, id: string, host: string): void {
  const { scratch, tools, deployment } = draft;
  const client = scratch.view.service(id);
  const change = draft.changes.find((it) => it.kind === "service" && it.name === client?.spec.Name);
  if (!client || !change || runsOnce(client.spec)) return;
  const { spec, specVersion: version } = client;
  if (
    change.action !== "keep" ||
    isStateful(spec) ||
    client.canary ||
    deployment.canaryTasks !== undefined
  ) {
    draft.warnings.push(
      `service ${spec.Name} may go on using the former address of ${host}: if it resolves names only once, run "docker service update --force ${spec.Name}" afterwards`,
    );
    return;
  }
  propose(draft, updateAction(scratch.view, client, forced(spec), { version, nowMs: tools.nowMs }));
  Object.assign(change, { action: "update", effect: `restarts, because ${host} leaves a network` });
}

/**
 * `view` is the state before the plan. A rollback, a scale to 0 and a mere dependency get only a warning.
 * @throws {ClusterError} if a service would lose a name that its settings or files have.
 */
export function checkLostNames(draft: Draft, view: ClusterView): void {
  const { scratch, deployment, warnings } = draft;
  const [before, after] = [resolverOf(view), resolverOf(scratch.view)];
  // A model lists only its own services' names, so the previous one speaks for the bundles that have not changed.
  const former = view.stackByName(deployment.name)?.revisions.at(-1)?.model;
  const model = { namedPorts: { ...deployment.model.namedPorts, ...former?.namedPorts } };
  const files = { ...scratch.view, stackByName: () => ({ revisions: [{ model }] }) };
  for (const { id, spec } of scratch.view.services()) {
    const old = view.service(id)?.spec;
    if (!old || !isRunning(spec) || spec.Labels?.[STACK_LABEL] !== deployment.name) continue;
    const isLost = (host: string) =>
      before(old, host).some(isRunning) && !after(spec, host).some(isRunning);
    const hosts = [...endpointsOf(spec), ...endpointsInFiles(files, spec)].map(({ host }) =>
      host.replace(/^tasks\./, ""),
    );
    const moved = hosts.find((host) => {
      const now = after(spec, host).flatMap(networksOf);
      const had = before(old, host)
        .filter(({ Name }) => Name !== spec.Name)
        .flatMap(networksOf);
      return now[0] && had.some((it) => networksOf(spec).includes(it) && !now.includes(it));
    });
    // Another placement need not replace a task.
    const [was, is] = [old, spec].map((it) => ({ ...it.TaskTemplate, Placement: {} }));
    if (moved !== undefined && isSameSpec(was, is)) restartClient(draft, id, moved);
    const named = hosts.filter(isLost);
    const needed = named.find((it) => after(spec, it).length === 0 && !isOptional(spec, it));
    const awaited = dependenciesOf(spec.Labels).filter((it) => it.condition !== "completed");
    const host = needed ?? named[0] ?? awaited.map((it) => it.serviceName).find(isLost);
    if (host === undefined) continue;
    const text = `service ${spec.Name} names the host ${host}, which it can no longer reach: no running service on its networks will have that name`;
    if (needed !== undefined && deployment.repeats === undefined)
      throw refusal(
        `${text}. Correct the name or the networks, or, if it does not need that host, set ${LISTEN_LABEL}=none under its deploy.labels for this deployment`,
      );
    warnings.push(text);
  }
}
