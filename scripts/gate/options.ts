/** Parses the gate's command line. */
import { parseArgs } from "node:util";
import { AREA_NAMES } from "./areas.ts";

export const USAGE = `Usage: scripts/test.sh [--quick | --area NAME | --changed [BASE] | --full] [OPTION...] [PATH...]

Runs the static checks, all tests outside the lab, and one lab story for each promise in the README.

  --quick           leave out the lab tests; needs neither root nor Docker
  --area NAME       run only the tests of an area, in their long forms; can be repeated
  --changed [BASE]  the same for the areas that differ from BASE (default: the upstream branch, or main)
  --full            run the static checks and all tests in their long forms
  PATH              run only these test files or directories; add --full for their long forms

  --fresh           forget what has passed on this source; otherwise --area, --changed and --full resume
  --list            print what would run and what would be left out
  --shard I/N       run part I of N parts of similar duration; part 1 includes the static checks
  --record          save the measured costs in scripts/gate/costs.json; use an idle machine

Areas: ${AREA_NAMES.join(" ")}`;

/** `index` counts from 1. */
export type Shard = { index: number; count: number };

export type GateOptions = {
  isHelp: boolean;
  isFull: boolean;
  isQuick: boolean;
  isFresh: boolean;
  isListing: boolean;
  isRecording: boolean;
  areas: string[] | undefined;
  changed: { base: string | undefined } | undefined;
  shard: Shard;
  paths: string[];
};

/** @throws {Error} for an unknown flag or an invalid value. */
export function parseOptions(args: string[]): GateOptions {
  const { values, positionals } = parseArgs({
    args,
    allowPositionals: true,
    options: {
      help: { type: "boolean", short: "h", default: false },
      full: { type: "boolean", default: false },
      quick: { type: "boolean", default: false },
      area: { type: "string", multiple: true },
      changed: { type: "boolean", default: false },
      fresh: { type: "boolean", default: false },
      list: { type: "boolean", default: false },
      record: { type: "boolean", default: false },
      shard: { type: "string", default: "1/1" },
    },
  });
  const byArea = values.changed ? "--changed" : values.area && "--area";
  // --changed has no paths, so its argument is the base.
  const base = values.changed ? positionals.shift() : undefined;
  const [first, second] = [values.full && "--full", values.quick && "--quick", byArea].filter(
    Boolean,
  );
  if (second) throw new Error(`${first} and ${second} cannot be combined`);
  if (byArea && positionals.length > 0)
    throw new Error(`${byArea} cannot be combined with the path "${positionals[0]}"`);
  if (values.fresh && !byArea && !(values.full && positionals.length === 0))
    throw new Error(
      "--fresh needs --area, --changed or --full without a path: no other run resumes",
    );
  const unknown = values.area?.find((name) => !AREA_NAMES.includes(name));
  if (unknown !== undefined) throw new Error(`Unknown area "${unknown}": use one of those below`);
  return {
    isHelp: values.help,
    isFull: values.full,
    isQuick: values.quick,
    isFresh: values.fresh,
    isListing: values.list,
    isRecording: values.record,
    areas: values.area,
    changed: values.changed ? { base } : undefined,
    shard: parseShard(values.shard),
    paths: positionals,
  };
}

function parseShard(text: string): Shard {
  const [, index = 0, count = 0] = (/^(\d{1,2})\/(\d{1,2})$/.exec(text) ?? []).map(Number);
  if (index < 1 || index > count) {
    throw new Error(`Invalid --shard "${text}": use I/N with I between 1 and N, such as 2/4`);
  }
  return { index, count };
}
