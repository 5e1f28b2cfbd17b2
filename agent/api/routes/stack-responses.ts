import type { Stack, StackRevision } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { StackPlan } from "../../stacks/plan.ts";
import { type StackState, stackStatus } from "../../stacks/status.ts";
import { goTime } from "../../specs/request/go-values.ts";

export type StackSummary = {
  ID: string;
  Name: string;
  Revision: number;
  CreatedAt: string;
  UpdatedAt: string;
  State: StackState;
  ServiceCount: number;
  /** Number of services that are running or completed. */
  SettledCount: number;
};

export function summary(view: ClusterView, stack: Stack): StackSummary {
  const { state, services } = stackStatus(view, stack);
  return {
    ID: stack.id,
    Name: stack.spec.Name,
    Revision: stack.revisions.at(-1)?.number ?? 0,
    CreatedAt: goTime(stack.createdAtMs),
    UpdatedAt: goTime(stack.updatedAtMs),
    State: state,
    ServiceCount: services.length,
    SettledCount: services.filter(
      (service) => service.state === "running" || service.state === "completed",
    ).length,
  };
}

export type StackDetails = StackSummary & {
  Services: {
    Name: string;
    ID?: string;
    Image: string;
    State: StackState;
    Reason?: string;
    Running: number;
    Desired: number;
    Completed: number;
  }[];
  Networks: string[];
  Secrets: string[];
  Configs: string[];
  Files: { Name: string; Text: string }[];
  Revisions: RevisionSummary[];
};

export function details(view: ClusterView, stack: Stack): StackDetails {
  const newest = stack.revisions.at(-1);
  const names = (list: readonly { Name: string }[] = []) => list.map(({ Name }) => Name);
  return {
    ...summary(view, stack),
    Services: stackStatus(view, stack).services.map((service) => ({
      Name: service.name,
      ...(service.id === undefined ? {} : { ID: service.id }),
      Image: service.image,
      State: service.state,
      ...(service.reason === undefined ? {} : { Reason: service.reason }),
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

type RevisionSummary = { Number: number; At: string; Services: number; Repeats?: number };

export function summarizeRevision({
  number,
  atMs,
  model,
  repeats,
}: StackRevision): RevisionSummary {
  return {
    Number: number,
    At: goTime(atMs),
    Services: model.services.length,
    ...(repeats === undefined ? {} : { Repeats: repeats }),
  };
}

export function filesOf(files: StackRevision["files"]): StackDetails["Files"] {
  return files.map(({ name, text }) => ({ Name: name, Text: text }));
}

/** The response to a deployment or to its preview. It lists the changes. */
export type PlanResponse = {
  Revision: number;
  IsChange: boolean;
  Token: string;
  Warnings: string[];
  Changes: {
    Kind: string;
    Name: string;
    Action: "create" | "update" | "remove" | "keep";
    Effect?: string;
    Fields?: { Path: string; From?: unknown; To?: unknown }[];
  }[];
};

export function renderPlan(plan: StackPlan): PlanResponse {
  return {
    Revision: plan.revision,
    IsChange: plan.isChange,
    Token: plan.token,
    Warnings: plan.warnings,
    Changes: plan.changes.map(({ kind, name, action, fields, effect }) => ({
      Kind: kind,
      Name: name,
      Action: action,
      ...(effect === "" ? {} : { Effect: effect }),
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
