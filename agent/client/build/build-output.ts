/** Shows the current step of a build, and keeps the end of its output in case it fails. */
import { stripVTControlCharacters } from "node:util";
import type { Progress } from "../progress.ts";

const LINES_KEPT = 200;
const LINE_LENGTH_MAX = 2_000;
/** The start of a step, in the output of the classic builder or in BuildKit's plain output. */
const STEP = /^(?:Step (\d+\/\d+) : |#\d+ \[([^\]]*\d+\/\d+)\] )(.*)/;

export type BuildOutput = {
  /** Takes any part of the output. */
  write(text: string): void;
  /** Sets the build's status line. */
  status(text: string, detail?: string): void;
  /** Prints the kept output. */
  show(): void;
};

export function createBuildOutput(service: string, progress: Progress): BuildOutput {
  const lines: string[] = [];
  let omitted = 0;
  let partial = "";
  const status: BuildOutput["status"] = (text, detail) =>
    progress.update(`build ${service}`, `${service}: ${text}`, detail);
  const add = (raw: string) => {
    const line = stripVTControlCharacters(raw.slice(0, LINE_LENGTH_MAX));
    if (line.trim() === "") return;
    lines.push(line);
    if (lines.length > LINES_KEPT) {
      lines.shift();
      omitted += 1;
    }
    const [, classic, buildKit, instruction] = STEP.exec(line) ?? [];
    if (instruction !== undefined)
      status(`building [${classic ?? buildKit}] ${instruction.slice(0, 60)}`);
  };
  return {
    status,
    write: (text) => {
      const parts = (partial + text).split("\n");
      partial = parts.pop()?.slice(0, LINE_LENGTH_MAX) ?? "";
      for (const part of parts) add(part);
    },
    show: () => {
      add(partial);
      partial = "";
      if (lines.length === 0) return;
      progress.log(
        [...(omitted > 0 ? [`(${omitted} earlier lines omitted)`] : []), ...lines].join("\n"),
      );
    },
  };
}
