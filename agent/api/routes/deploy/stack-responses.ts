import { isTaskAlive } from "../../../../core/objects/task.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import type {
  Outcome,
  RevisionSource,
  Stack,
  StackRevision,
} from "../../../../core/objects/stack.ts";
import { awaitsRecovery } from "../../../../core/backups/recovery.ts";
import { standbyPolicyOf } from "../../../../core/objects/standby-copy.ts";
import { moveIntoPool } from "../../../../core/standby/plan.ts";
import { standbySets } from "../../../../core/standby/sets.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { recheckOf } from "../../../features/deploy/probes.ts";
import { failureText } from "../../../features/deploy/verdict.ts";
import { rollbackWarnings, runsLeftAlone } from "../../../specs/stacks/job-runs.ts";
import { undoneProtections } from "../../../specs/stacks/restored-labels.ts";
import {
  isUnprovenWorker,
  portWarnings,
  retryWarnings,
  staleVipWarnings,
} from "../../../specs/stacks/client-warnings.ts";
import type { StackPlan } from "../../../specs/stacks/plan.ts";
import { stackStatus } from "../../../specs/stacks/status.ts";
import { isSettled, type ServiceVerdict, type StackState } from "../../../specs/service-verdict.ts";
import { goTime } from "../../../specs/request/go-values.ts";

export type StackSummary = {
  ID: string;
  Name: string;
  Revision: number;
  CreatedAt: string;
  UpdatedAt: string;
  /** The worst state of the stack's services now. */
  State: StackState;
  /** The outcome of the current revision. Absent if it was deployed below feature level 3. */
  Outcome?: Outcome;
  /** Set if the current revision is the automatic rollback of this failed revision. */
  RollbackOf?: number;
  Source?: RevisionSource;
  ServiceCount: number;
  /** Number of services that are running, completed or waiting for their schedule. */
  SettledCount: number;
};

export function summary(
  stack: Stack,
  { state, services }: ReturnType<typeof stackStatus>,
): StackSummary {
  const { outcome, rollbackOf, source } = stack.revisions.at(-1) ?? {};
  return {
    ID: stack.id,
    Name: stack.spec.Name,
    Revision: stack.revisions.at(-1)?.number ?? 0,
    CreatedAt: goTime(stack.createdAtMs),
    UpdatedAt: goTime(stack.updatedAtMs),
    State: state,
    ...(outcome === undefined ? {} : { Outcome: outcome }),
    ...(rollbackOf === undefined ? {} : { RollbackOf: rollbackOf }),
    ...(source && { Source: source }),
    ServiceCount: services.length,
    SettledCount: services.filter(
      (service) => isSettled(service.state) || service.hasRecovered === true,
    ).length,
  };
}

/** By task ID. */
export type TaskVersions = Record<
  string,
  { Revision: number; Source?: RevisionSource | undefined }
>;

export type StackDetails = StackSummary & {
  Services: {
    Name: string;
    ID?: string;
    Image: string;
    State: StackState;
    Reason?: string;
    /** True if clients get only errors from one of its routes. Set only on request. */
    HasFailingRoute?: true;
    /** True if it is up, except for the broken tunnel that `Reason` describes. */
    IsOnlyCutOff?: true;
    /** Describes the broken tunnel that a new probe has found. Set only on request. */
    CutOff?: string;
    /** Present if it is up, and a probe has been requested. `Unanswered` says what is still awaited. */
    Probe?: { Unanswered?: string };
    /** True if it waits for `shoal cluster recover`. */
    IsHeld?: true;
    /** True if its tasks run, but neither a health check nor an open port shows that they work. */
    IsUnproven?: true;
    /** Present while its volumes are due to move into a pool, which restarts its tasks. */
    PoolMove?: { Error?: string };
    /** What is odd about a service that is up. Each continues "it". */
    Warnings?: string[];
    Running: number;
    Desired: number;
    Completed: number;
  }[];
  /** Names the running jobs and one-off services that a rollback has left out. */
  Warnings?: string[];
  Networks: string[];
  Secrets: string[];
  Configs: string[];
  Files: { Name: string; Text: string }[];
  Revisions: RevisionSummary[];
};

export function details(
  view: ClusterView,
  stack: Stack,
  nowMs: number,
  routeAlerts?: ReadonlyMap<string, string>,
  cutOff?: ReadonlyMap<string, string>,
): StackDetails {
  const newest = stack.revisions.at(-1);
  const names = (list: readonly { Name: string }[] = []) => list.map(({ Name }) => Name);
  const status = stackStatus(view, stack, nowMs, routeAlerts);
  const isHeld = (id = "") => {
    const service = view.service(id);
    return service !== undefined && awaitsRecovery(view, service);
  };
  // Each call would otherwise read all of the cluster's services again.
  const services = status.services.flatMap(({ id = "" }) => view.service(id) ?? []);
  const withServices = { ...view, services: () => services };
  const unproven = new Set(
    services.filter((it) => isUnprovenWorker(view, it)).map(({ spec }) => spec.Name),
  );
  const warningsOf = ({ id = "", state }: ServiceVerdict) => {
    const service = isSettled(state) ? view.service(id) : undefined;
    const Warnings = service
      ? [
          ...portWarnings(withServices, service, stack),
          ...staleVipWarnings(withServices, service),
          ...rollbackWarnings(view, stack, service),
          ...(state === "completed" ? retryWarnings(view, service, stack) : []),
          ...taskWarnings(view, id),
          ...hostWarnings(view, id),
        ]
      : [];
    return Warnings.length > 0 && { Warnings };
  };
  const cutOffOf = (id = "") => {
    const CutOff = cutOff?.get(id);
    return CutOff !== undefined && { CutOff };
  };
  const probeOf = ({ id = "", state }: ServiceVerdict) => {
    const service = isSettled(state) ? view.service(id) : undefined;
    const probe = service && recheckOf(view, service);
    return probe && { Probe: probe.unanswered ? { Unanswered: probe.unanswered } : {} };
  };
  const sets = services.some(({ spec }) => standbyPolicyOf(spec.Labels)) ? standbySets(view) : [];
  const poolMoveOf = (id = "") => {
    const moves = sets
      .filter(({ owners }) => owners.some(({ service }) => service.id === id))
      .flatMap((set) => moveIntoPool(view, set) ?? []);
    const move = moves.find(({ error }) => error === undefined) ?? moves[0];
    return move && { PoolMove: move.error === undefined ? {} : { Error: move.error } };
  };
  const Warnings = [...runsLeftAlone(view, stack), ...undoneProtections(view, stack)];
  return {
    ...summary(stack, status),
    ...(Warnings.length > 0 && { Warnings }),
    Services: status.services.map((service) => ({
      Name: service.name,
      ...(service.id === undefined ? {} : { ID: service.id }),
      Image: service.image,
      State: service.state,
      ...(service.reason === undefined ? {} : { Reason: service.reason }),
      ...(routeAlerts?.has(service.id ?? "") && { HasFailingRoute: true as const }),
      ...(service.isOnlyCutOff && { IsOnlyCutOff: true as const }),
      ...(isHeld(service.id) && { IsHeld: true as const }),
      ...(unproven.has(service.name) && { IsUnproven: true as const }),
      ...cutOffOf(service.id),
      ...probeOf(service),
      ...poolMoveOf(service.id),
      ...warningsOf(service),
      Running: service.running,
      Desired: service.desired,
      Completed: service.completed,
    })),
    Networks: names(newest?.model.networks),
    Secrets: names(newest?.model.secrets),
    Configs: names(newest?.model.configs),
    Files: filesOf(newest?.files ?? []),
    Revisions: stack.revisions.map(summarizeRevision),
  };
}

/** A running task's error field has its node's warning, such as for project files that it could not take back. */
function taskWarnings(view: ClusterView, serviceId: string): string[] {
  const tasks = view.tasksByService(serviceId).filter((it) => shouldRun(it) && isTaskAlive(it));
  const text = tasks.find(({ status }) => status.err !== undefined)?.status.err;
  return text === undefined ? [] : [`runs with a warning: ${text}`];
}

/** Tasks on such a host may reach nothing outside the cluster. That is no failure, because many do not need to. */
function hostWarnings(view: ClusterView, serviceId: string): string[] {
  const nodes = view
    .tasksByService(serviceId)
    .filter(isTaskAlive)
    .map(({ nodeId = "" }) => view.node(nodeId)?.description);
  const node = nodes.find((it) => it?.firewall !== undefined);
  return node ? [`runs on ${node.Hostname}, where ${node.firewall}`] : [];
}

export type RevisionSummary = {
  Number: number;
  At: string;
  /** Absent for an automatic rollback, and for revisions of older versions. */
  Author?: string;
  Source?: RevisionSource;
  Services: number;
  Repeats?: number;
  /** True if some services run with other settings than the revision's. */
  IsAmended?: true;
  RollbackOf?: number;
  Outcome?: Outcome;
  Failure?: { Message: string; Service: string; TaskID?: string; RollbackError?: string };
  /** Present while the leader watches the revision, or is about to roll it back. */
  Supervision?: { OnFailure: "keep" | "rollback"; StableSeconds?: number; TimeoutSeconds?: number };
};

export function summarizeRevision(revision: StackRevision): RevisionSummary {
  const { number, atMs, model, repeats, rollbackOf, outcome, failure, supervision } = revision;
  const { stableMs, timeoutMs } = supervision ?? {};
  return {
    Number: number,
    At: goTime(atMs),
    ...(revision.author === undefined ? {} : { Author: revision.author }),
    ...(revision.source && { Source: revision.source }),
    Services: model.services.length,
    ...(repeats === undefined ? {} : { Repeats: repeats }),
    ...(revision.isAmended && { IsAmended: true }),
    ...(rollbackOf === undefined ? {} : { RollbackOf: rollbackOf }),
    ...(outcome === undefined ? {} : { Outcome: outcome }),
    ...(failure && {
      Failure: {
        Message: failureText(failure),
        Service: failure.service,
        ...(failure.taskId === undefined ? {} : { TaskID: failure.taskId }),
        ...(failure.rollbackError === undefined ? {} : { RollbackError: failure.rollbackError }),
      },
    }),
    ...(supervision && {
      Supervision: {
        OnFailure: supervision.onFailure,
        ...(stableMs === undefined ? {} : { StableSeconds: stableMs / 1_000 }),
        ...(timeoutMs === undefined ? {} : { TimeoutSeconds: timeoutMs / 1_000 }),
      },
    }),
  };
}

export function filesOf(files: StackRevision["files"]): StackDetails["Files"] {
  return files.map(({ name, text }) => ({ Name: name, Text: text }));
}

/** The response to a deployment or to its preview. It lists the changes. */
export type PlanResponse = {
  Revision: number;
  IsChange: boolean;
  /** The changes apply the current revision again. */
  IsRepetition?: true;
  Token: string;
  /** The revision to which a rollback returns. */
  Restores?: { Number: number; Source?: RevisionSource | undefined };
  Warnings: string[];
  /** A project's services with neither a health check nor a route. */
  Unchecked?: string[];
  /** What the sources of a project's relative bind mounts became. */
  Paths?: StackPlan["paths"];
  Changes: {
    Kind: string;
    Name: string;
    Action: "create" | "update" | "remove" | "keep";
    Effect?: string;
    DropsProtection?: true;
    Fields?: { Path: string; From?: unknown; To?: unknown }[];
  }[];
};

export function renderPlan(plan: StackPlan): PlanResponse {
  return {
    Revision: plan.revision,
    IsChange: plan.isChange,
    ...(plan.isRepetition && { IsRepetition: true }),
    Token: plan.token,
    Warnings: plan.warnings,
    ...(plan.unchecked?.length ? { Unchecked: plan.unchecked } : {}),
    ...(plan.paths?.length ? { Paths: plan.paths } : {}),
    Changes: plan.changes.map(({ kind, name, action, fields, effect, dropsProtection }) => ({
      Kind: kind,
      Name: name,
      Action: action,
      ...(effect === "" ? {} : { Effect: effect }),
      ...(dropsProtection && { DropsProtection: true }),
      ...(fields.length === 0
        ? {}
        : {
            Fields: fields.map(({ path, from, to }) => ({
              Path: path,
              ...(from === undefined ? {} : { From: from }),
              ...(to === undefined ? {} : { To: to }),
            })),
          }),
    })),
  };
}
