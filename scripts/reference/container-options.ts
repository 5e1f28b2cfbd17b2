/** Generates the table of `docker run` options from the definitions that validate and apply them. */
import {
  CONTAINER_OPTIONS,
  type ContainerOption,
  OPTION_LABEL_PREFIX,
  UNSUPPORTED_FLAGS,
} from "../../agent/specs/options/container-options.ts";
import { capitalize, code, codeList, table } from "./markdown.ts";

export function containerOptionTable(): string {
  const rows = Object.entries(CONTAINER_OPTIONS).map(([field, option]) => row(field, option));
  const head = [
    "Label, with an example value",
    "API field",
    "Description",
    "Path in `docker inspect`",
  ];
  const rejected = codeList(Object.keys(UNSUPPORTED_FLAGS));
  return [
    table(head, rows),
    "Some `docker run` flags cannot be set with a label. Either `docker service create` already has an equivalent, " +
      "or the flag does not apply to services. If you use such a flag as a label, the error explains what to do " +
      `instead. These flags are: ${rejected}.`,
  ].join("\n\n");
}

function row(field: string, option: ContainerOption): string[] {
  const { label, example, doc, sinceEngine } = option;
  const path = inspectPath(option);
  const requirement = sinceEngine === undefined ? "" : `. Requires Docker Engine ${sinceEngine}`;
  return [
    code(`${OPTION_LABEL_PREFIX}${label}=${example}`),
    code(field),
    `${capitalize(doc)}${requirement}`,
    path === undefined ? "" : code(path),
  ];
}

/** Returns the option's path in the output of `docker inspect`. */
export function inspectPath({ at }: Pick<ContainerOption, "at">): string | undefined {
  return at === undefined || /^(?:HostConfig|NetworkSettings)\./.test(at) ? at : `Config.${at}`;
}
