/** Messages of the log viewer. */
export type LogLine = {
  /** RFC 3339 in UTC with nine decimals, so that timestamps sort as text. */
  at: string;
  /** The task's ID. Empty for the manager's warning that part of the log is missing. */
  task: string;
  /** Only a stack's log has the task's name. */
  taskName?: string;
  /** True if the line was written to stderr. */
  isError: boolean;
  text: string;
};

export type LogQuery = {
  kind: "services" | "tasks" | "stacks";
  /** A stack's ID is its name. */
  id: string;
  /** The number of existing lines of each task. */
  tail: number;
  follow: boolean;
  /** Omits the lines before this Unix time, in seconds. */
  since?: number;
};

/** One connection delivers `open`, any number of `lines`, and exactly one of the other types. */
export type LogMessage =
  | { type: "open" }
  | { type: "lines"; lines: LogLine[] }
  /** `ended`: the log has no further lines. `interrupted`: a retry can succeed. `failed`: the request was rejected. */
  | { type: "ended" | "interrupted" | "failed"; reason: string };
