/** Recognizes the commands that cannot copy a service's data. Any other may. */
import type { TaskSpec } from "./task.ts";

/** Bounds the cost of the patterns. */
const LENGTH_MAX = 2_000;
const PREPARING = /^(set|cd|echo|true|exit|chown|chgrp|chmod|mkdir|install -d)(\s[^>`(]*)?$/;
/** The name of a directory, input file or option does not count, because a script that copies may have it. */
const BUILDING = [
  /(^|[\s:])(build|webpack|collectstatic|(pre)?compile|restic backup)([\s:]|$)/,
  /^((\S*sh|node|bun|python3?) (-\w+ )?)?(\S*\/)?build\.(sh|[cm]?js|ts|py)(\s|$)/,
  /^((npm run|yarn|pnpm|npx|make) (build|webpack)-|(npx )?tsc\b|(npm|yarn|pnpm) (ci|install)\b)/,
];
/** Unlike the others, these match a whole step, so that no further task can come with it. */
const wholeStep = (task: string) =>
  new RegExp(
    `^((\\S*/)?(npx|bundle exec|rails|rake|php|artisan|python3?|manage\\.py)\\s+){0,3}(${task})$`,
  );
const BUILD_TOOL = wholeStep(
  "(collectstatic|assets:precompile|webpack|tsc|vite build)(\\s+-\\S+)*",
);
const REPEATABLE = wholeStep(
  "(npm run|yarn|pnpm) build|((db:)?migrate|prisma migrate deploy|alembic upgrade head)( --(no-?input|force))?",
);
const MIGRATING =
  /\b(db:|manage\.py |artisan |prisma )migrate\b(?![: ](reset|fresh|refresh|redo))|\balembic upgrade\b/;
const ARCHIVING = /^tar\s+(-C\s+\S+\s+)?-?[a-z]*c[a-z]*\s/;
const COPYING = /\b(cp|mv|rsync|rclone)\b/;

export function commandOf({ ContainerSpec: { Command = [], Args = [] } }: TaskSpec): string {
  return [...Command, ...Args].join(" ");
}

function hasOnly(spec: TaskSpec, known: readonly RegExp[]): boolean {
  const command = commandOf(spec);
  if (command.length > LENGTH_MAX) return false;
  const steps = command
    .replace(/^\S*sh\s+-\w*c\s|\d?>>?(&\d|\s*\/(dev|tmp)\/[\w.-]+(?![\w./-]))/g, "")
    .split(/[;&|\n]+/);
  const all = steps.map((it) => it.trim()).filter(Boolean);
  const isKnown = (step: string) =>
    PREPARING.test(step) || (!COPYING.test(step) && known.some((it) => it.test(step)));
  return all.length > 0 && all.every(isKnown);
}

/** Reports whether the job only creates directories, or sets their owners and modes. */
export const onlyPrepares = (spec: TaskSpec) => hasOnly(spec, []);

/** Like `onlyPrepares`, but the job may also build files. */
export const onlyBuilds = (spec: TaskSpec) => hasOnly(spec, BUILDING);

/** Like `onlyBuilds`, but without the project's own scripts, which may also work on a database. */
export const onlyBuildsFiles = (spec: TaskSpec) => hasOnly(spec, [BUILD_TOOL]);

/** Reports whether the job only builds files, or applies the migrations that its database lacks. */
export const isRepeatable = (spec: TaskSpec) => hasOnly(spec, [BUILD_TOOL, REPEATABLE]);

/** Like `onlyBuilds`, but the job may also migrate a schema or make an archive. */
export const copiesNothing = (spec: TaskSpec) => hasOnly(spec, [...BUILDING, MIGRATING, ARCHIVING]);
