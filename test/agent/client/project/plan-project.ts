/** Takes a loaded project through the manager's converter and planner, against a cluster in memory. */
import type { Project } from "../../../../agent/client/project/load.ts";
import { composeToModel } from "../../../../agent/specs/stacks/compose/compose.ts";
import type { ComposeResult, DataModel } from "../../../../agent/specs/stacks/compose/model.ts";
import { planStack, type StackPlan } from "../../../../agent/specs/stacks/plan.ts";
import type { FakePorts } from "../../api/fake-ports.ts";

/** Converts the project from its request alone, as a manager does. */
export function convertProject({
  name,
  request,
}: Pick<Project, "name" | "request">): ComposeResult {
  const { Files, Env = {}, Contents = {}, Project } = request;
  const files = Files.map(({ Name, Text }) => ({ name: Name, text: Text }));
  const project = Project && {
    Files: Project.Files ?? [],
    Profiles: Project.Profiles ?? [],
    Paths: Project.Paths ?? {},
  };
  return composeToModel({
    stack: name,
    files,
    env: Env,
    contents: Contents,
    ...(project ? { project } : {}),
  });
}

export function planModel(
  ports: FakePorts,
  name: string,
  model: ComposeResult["model"],
  paths: ComposeResult["paths"] = [],
  callerStacks?: string[],
): StackPlan {
  const withoutData = ({ Data: _data, ...rest }: DataModel) => rest;
  const dataOf = (list: DataModel[]) => new Map(list.map(({ Name, Data }) => [Name, Data]));
  const deployment = {
    name,
    files: [],
    model: {
      ...model,
      secrets: model.secrets.map(withoutData),
      configs: model.configs.map(withoutData),
    },
    data: { secrets: dataOf(model.secrets), configs: dataOf(model.configs) },
    paths,
    callerStacks,
    prune: true,
    images: new Map(),
    authOf: () => undefined,
  };
  const { random, vault } = ports;
  return planStack(ports.rows, deployment, { random, vault, nowMs: ports.nowMs() });
}
