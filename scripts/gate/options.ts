/** Parses the gate's command line. */
import { parseArgs } from "node:util";

export const USAGE = `Usage: scripts/test.sh [--full | --quick] [--shard I/N] [--record] [PATH...]

Runs the static checks and the short form of every test suite.

  --full       also run the long forms
  --quick      leave out the lab tests; needs neither root nor Docker
  --shard I/N  run part I of N parts of similar duration; part 1 includes the static checks
  --record     save the measured durations in scripts/gate/costs.json; use an idle machine
  PATH         run only these test files or directories, without the static checks`;

/** `index` counts from 1. */
export type Shard = { index: number; count: number };

export type GateOptions = {
  isHelp: boolean;
  isFull: boolean;
  isQuick: boolean;
  isRecording: boolean;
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
      record: { type: "boolean", default: false },
      shard: { type: "string", default: "1/1" },
    },
  });
  if (values.full && values.quick) throw new Error("--full and --quick cannot be combined");
  return {
    isHelp: values.help,
    isFull: values.full,
    isQuick: values.quick,
    isRecording: values.record,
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
