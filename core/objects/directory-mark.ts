/** What a node knows about the content of a task's host directories (core/volumes/DESIGN.md). */

export const GUARDED_DIRECTORIES_MAX = 100;

/** A `guest` is a job or one-off command. Its paths are those that it shares with the stateful `serviceIds`. */
export type GuardedDirectories = {
  paths: string[];
  role: "stateful" | "other" | "guest";
  serviceIds: string[];
  /** The devices whose volumes have markers, which decide. They are only marked, for a volume of another name. */
  trusted: string[];
  /** True if the marks also advance while the task runs. */
  isPeriodic: boolean;
};

/** An extended attribute of a directory. `copy` names it, and `generation` is its value. */
export type DirectoryMark = { copy: string; generation: number };

export const DIRECTORY_LOSS_TEXTS = {
  missing: "is missing, empty or unreadable",
  other: "is not the one that held the data",
  older: "has gone back to an older state",
};

export type DirectoryLoss = {
  kind: keyof typeof DIRECTORY_LOSS_TEXTS;
  /** A decision names this, so that it covers no later loss. */
  id: string;
  /** Absent if the task has started anyway. */
  isWaiting?: true;
};

export type DirectoryState = { path: string; mark?: DirectoryMark; loss?: DirectoryLoss };

/** Returns the latest mark that any of the states has for this path. */
export function latestMark(states: readonly DirectoryState[], path: string) {
  return states
    .flatMap((it) => (it.path === path && it.mark) || [])
    .sort((a, b) => b.generation - a.generation)[0];
}

/** Keeps the later marks, because a node whose own disk has gone back reports earlier ones. */
export function mergeDirectories(before: DirectoryState[], next = before): DirectoryState[] {
  return next.map(({ path, loss }) => {
    const mark = latestMark([...next, ...before], path);
    return { path, ...(mark && { mark }), ...(loss && { loss }) };
  });
}
