import type { StackSource } from "../messages/stacks.ts";

/** The source of a stack that stores no files or variables. */
export const NO_SOURCE: StackSource = {
  hasInputs: false,
  isProject: false,
  files: [],
  variables: [],
  references: [],
  secrets: [],
  built: [],
  profiles: [],
};
