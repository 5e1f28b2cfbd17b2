/** Sorts unordered values as the Docker CLI does, so that the same stack always produces the same JSON. */
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { compareText } from "../../../../core/text.ts";

export function sortKeys<T>(map: Readonly<Record<string, T>>): Record<string, T> {
  return Object.fromEntries(Object.entries(map).sort(([a], [b]) => compareText(a, b)));
}

/** Adds the stack's namespace label and sorts the labels. */
export function stackLabels(
  stack: string,
  labels: Readonly<Record<string, string>> | undefined,
): Record<string, string> {
  return sortKeys({ ...labels, [STACK_LABEL]: stack });
}
