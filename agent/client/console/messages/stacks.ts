/** Messages of the stack pages. */
export type StackAction =
  | { do: "stack"; stack: string; revision: number; token: string }
  | { do: "deploy"; stack: string; token: string; edit: StackEdit }
  | { do: "promote-stack"; stack: string }
  | { do: "remove-stack"; stack: string };

export type Outcome = "deploying" | "canary" | "converged" | "failed" | "superseded";

/** A stack that has revisions. `outcome` is absent if an older version deployed the current revision. */
export type StackRow = {
  name: string;
  revision: number;
  /** The Git commit, or "". */
  version: string;
  updatedAtMs: number;
  outcome: Outcome | undefined;
  /** The revision whose failure caused the current one. */
  rollbackOf: number | undefined;
  serviceCount: number;
  settledCount: number;
};

export type Revision = {
  number: number;
  atMs: number;
  author: string | undefined;
  /** The name that the client has reported for its user. */
  user: string | undefined;
  /** The Git commit, or "". */
  version: string;
  repeats: number | undefined;
  rollbackOf: number | undefined;
  outcome: Outcome | undefined;
  failure:
    | { message: string; taskId: string | undefined; rollbackError: string | undefined }
    | undefined;
};

/** A stack's revisions, oldest first. Both lists are empty for a stack created by `docker stack deploy`. */
export type StackRevisions = {
  revisions: Revision[];
  /** The services of the current revision that are not yet in their desired state. */
  pending: { name: string; state: string; reason: string; running: number; desired: number }[];
};

export type ComposeFile = { name: string; text: string };

/** What a revision was deployed from. It never includes the data of a secret. */
export type StackSource = {
  /** Absent if the stack has no revisions. */
  base?: { id: string; revision: number };
  /** False if the revision stores no variables and referenced files. */
  hasInputs: boolean;
  /** True for a stack from `shoal deploy`. */
  isProject: boolean;
  files: ComposeFile[];
  variables: { name: string; value?: string | undefined; isSecret?: boolean | undefined }[];
  references: { name: string; kind: "env" | "config" | "secret"; text?: string | undefined }[];
  /** The names of the revision's secrets, which change with their data. */
  secrets: string[];
  built: string[];
  profiles: string[];
};

/** The Compose files to deploy, and the variables and referenced files that differ from those of `base`. */
export type StackEdit = {
  base?: StackSource["base"];
  files: ComposeFile[];
  variables: Record<string, string>;
  unset: string[];
  /** Base64 contents by path. */
  contents: Record<string, string>;
  rollsBack: boolean;
  canaryTasks?: number | undefined;
};

/** A line of a diff, with its number in the old and in the new file. `gap` stands for unchanged lines. */
export type DiffLine = {
  type: "same" | "added" | "removed" | "gap";
  text: string;
  before?: number;
  after?: number;
};
export type FileDiff = { name: string; note: string; lines: DiffLine[] };
/** The values are texts for display. */
export type FieldDiff = { name: string; before: string | undefined; after: string | undefined };
export type SourceDiff = { files: FileDiff[]; variables: FieldDiff[] };

export type StackPlan = {
  /** Makes the deployment apply exactly this plan. Absent if nothing would change. */
  token: string | undefined;
  revision: number;
  warnings: string[];
  changes: {
    kind: string;
    name: string;
    action: "create" | "update" | "remove";
    effect: string;
    fields: FieldDiff[];
  }[];
  unchangedCount: number;
  source: SourceDiff;
};

export type Problem = {
  text: string;
  at?: { file: string; line: number; column: number };
  /** The referenced file or the variable that the user must supply. */
  missingFile?: string;
  missingVariable?: string;
};

/** `conflict` is the stack's current source, if the stack is no longer at the edit's base. */
export type Review = { plan: StackPlan } | { problems: Problem[] } | { conflict: StackSource };

export type Upload = { name: string; base64: string };
export type EnvUpload = { variables: Record<string, string>; warnings: string[] };
