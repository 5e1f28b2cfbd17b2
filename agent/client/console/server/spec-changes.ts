/** Describes the differences between two specs of a service, for its history and for the rollback dialog. */
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { diffFields } from "../../../specs/stacks/diff.ts";
import { maskField, splitVariable } from "../../../specs/mask-credentials.ts";
import type { SpecChange } from "../messages/services.ts";

const FIELD_PREFIX = /^(?:TaskTemplate\.(?:ContainerSpec\.)?|Mode\.\w+\.)/;

export function specChanges(
  from: ServiceSpec,
  to: ServiceSpec,
  networkNames: Record<string, string>,
): SpecChange[] {
  const comparable = (spec: ServiceSpec) => ({
    ...spec,
    TaskTemplate: {
      ...spec.TaskTemplate,
      Networks: spec.TaskTemplate.Networks?.map((network) => ({
        ...network,
        Target: networkNames[network.Target] ?? network.Target,
      })),
      ContainerSpec: {
        ...spec.TaskTemplate.ContainerSpec,
        Env: undefined,
        // The order of a command's words matters, but `diffFields` compares lists as sets.
        Command: undefined,
        Args: undefined,
        Healthcheck: { ...spec.TaskTemplate.ContainerSpec.Healthcheck, Test: undefined },
      },
    },
  });
  const [before, after] = [from.TaskTemplate.ContainerSpec, to.TaskTemplate.ContainerSpec];
  const commands = [
    { path: "Command", from: before.Command, to: after.Command },
    { path: "Args", from: before.Args, to: after.Args },
    { path: "Healthcheck.Test", from: before.Healthcheck?.Test, to: after.Healthcheck?.Test },
  ].filter((change) => !Bun.deepEquals(change.from ?? [], change.to ?? []));
  return [
    ...[...diffFields(comparable(from), comparable(to)), ...commands].map((change) =>
      changeOf(change.path.replace(FIELD_PREFIX, ""), change.from, change.to),
    ),
    ...variableChanges(before.Env, after.Env),
  ];
}

function variableChanges(from: string[] = [], to: string[] = []): SpecChange[] {
  const byName = (variables: string[]) =>
    new Map(variables.map(splitVariable).map(({ name, value }) => [name, value ?? null]));
  const [before, after] = [byName(from), byName(to)];
  return [...new Set([...after.keys(), ...before.keys()])]
    .filter((name) => before.get(name) !== after.get(name))
    .map((name) => changeOf(`Env.${name}`, before.get(name), after.get(name)));
}

function changeOf(field: string, from: unknown, to: unknown): SpecChange {
  const side = (value: unknown) => {
    const masked = maskField(field, value);
    return { text: textOf(value), masked: textOf(masked) };
  };
  // `diffFields` omits zeros, but a replica count is never absent.
  const absent = field === "Replicas" ? 0 : undefined;
  const [before = absent, after = absent] = [from, to];
  return {
    field,
    ...(before === undefined ? {} : { before: side(before) }),
    ...(after === undefined ? {} : { after: side(after) }),
  };
}

function textOf(value: unknown): string {
  if (value === null) return "(no value)";
  return typeof value === "string" && value !== "" ? value : JSON.stringify(value);
}
