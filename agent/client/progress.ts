/** Shows the progress of several steps: live on a terminal, and line by line elsewhere. */
import { plainLine, plainText } from "../platform/host/plain-text.ts";

const REDRAW_PERIOD_MS = 100;
/** The minimum time between two printed lines of a step that differ only in their detail. */
const DETAIL_PERIOD_MS = 3_000;
/** The size to assume if the terminal reports none, as a serial console does. */
const DEFAULT_SIZE = { columns: 80, rows: 24 };
/** Rows are erased one by one, because tmux saves the screen to its scrollback when all of it is erased at once. */
const ERASE_PREVIOUS_ROW = "\r\u001b[A\u001b[2K";

export type Progress = {
  /**
   * Sets the line of one step. `detail` is for values that change constantly, such as a byte count. Without a terminal,
   * a change of only the detail is printed at most every few seconds.
   */
  update(key: string, text: string, detail?: string): void;
  /** Prints text that stays, above the live lines. */
  log(text: string): void;
  /** Leaves the lines as they are, so that other output can follow. Later updates start a new block. */
  end(): void;
};

/** The displays that have live lines on the screen. */
const liveDisplays = new Set<Progress>();

export function createProgress(stream: NodeJS.WriteStream = process.stdout): Progress {
  return canRedraw(stream) ? createLiveProgress(stream) : createLineProgress(stream);
}

export function canRedraw(stream: NodeJS.WriteStream): boolean {
  return stream.isTTY && process.env["TERM"] !== "dumb";
}

/** Ends every live display. Call this before writing other output, which the next redraw would otherwise erase. */
export function endLiveProgress(): void {
  for (const display of liveDisplays) display.end();
}

function lineOf(text: string, detail: string | undefined): string {
  return plainLine(detail === undefined ? text : `${text}  ${detail}`);
}

function createLineProgress(stream: NodeJS.WriteStream): Progress {
  const printed = new Map<string, { text: string; line: string; atMs: number }>();
  return {
    update: (key, text, detail) => {
      const [last, line, atMs] = [printed.get(key), lineOf(text, detail), performance.now()];
      if (last?.text === text && (last.line === line || atMs - last.atMs < DETAIL_PERIOD_MS))
        return;
      printed.set(key, { text, line, atMs });
      stream.write(`${line}\n`);
    },
    log: (text) => void stream.write(`${plainText(text)}\n`),
    end: () => printed.clear(),
  };
}

type Step = { text: string; detail: string | undefined; changedAtMs: number };

/**
 * The cursor stays visible and rests below the lines, and no terminal mode is changed. The terminal therefore needs no
 * cleanup, however the process ends.
 */
function createLiveProgress(stream: NodeJS.WriteStream): Progress {
  const steps = new Map<string, Step>();
  let drawnCount = 0;
  let timer: Timer | undefined;
  let isStale = false;

  // After a resize, some terminals wrap the drawn lines and others do not. Moving up one row per line may leave a
  // remnant on the former, but never erases earlier output.
  const erase = () => ERASE_PREVIOUS_ROW.repeat(drawnCount);
  const draw = (above = "") => {
    const lines = fitToScreen([...steps.values()], stream);
    stream.write(erase() + above + lines.map((line) => `${line}\n`).join(""));
    drawnCount = lines.length;
    isStale = false;
  };
  const requestDraw = () => {
    isStale = true;
    if (timer !== undefined) return;
    draw();
    timer = setTimeout(() => {
      timer = undefined;
      if (isStale) requestDraw();
    }, REDRAW_PERIOD_MS);
  };

  const display: Progress = {
    update: (key, text, detail) => {
      if (!liveDisplays.has(display)) {
        endLiveProgress();
        liveDisplays.add(display);
        stream.on("resize", requestDraw);
      }
      const last = steps.get(key);
      if (last?.text === text && last.detail === detail) return;
      steps.set(key, { text, detail, changedAtMs: performance.now() });
      requestDraw();
    },
    log: (text) => {
      if (!liveDisplays.has(display)) endLiveProgress();
      draw(`${plainText(text)}\n`);
    },
    end: () => {
      if (!liveDisplays.delete(display)) return;
      stream.off("resize", requestDraw);
      clearTimeout(timer);
      // These lines are never redrawn, so they may wrap and scroll.
      const lines = [...steps.values()].map(({ text, detail }) => `${lineOf(text, detail)}\n`);
      stream.write(erase() + lines.join(""));
      steps.clear();
      [drawnCount, timer] = [0, undefined];
    },
  };
  return display;
}

/**
 * Returns lines that neither wrap nor scroll, because the cursor could not return to them. If the screen is too short,
 * the steps that changed last are shown.
 */
function fitToScreen(steps: readonly Step[], stream: NodeJS.WriteStream): string[] {
  // Some terminals wrap as soon as the last column is filled. The last row holds the cursor.
  const width = Math.max(1, (stream.columns || DEFAULT_SIZE.columns) - 1);
  const height = Math.max(1, (stream.rows || DEFAULT_SIZE.rows) - 1);
  const count = steps.length <= height ? height : Math.max(1, height - 1);
  const recent = new Set(steps.toSorted((a, b) => b.changedAtMs - a.changedAtMs).slice(0, count));
  const lines = steps.filter((it) => recent.has(it)).map((it) => lineOf(it.text, it.detail));
  if (steps.length > count && height > 1) lines.push(`… and ${steps.length - count} more`);
  return lines.map((line) => Bun.sliceAnsi(line, 0, width, { ellipsis: "…" }));
}
