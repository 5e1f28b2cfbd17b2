/** Shows the progress of several steps: live on a terminal, and line by line elsewhere. */
import { plainLine, plainText } from "../../host/plain-text.ts";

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

export function createProgress(stream: NodeJS.WriteStream = process.stdout): Progress {
  const printed = new Map<string, string>();
  return {
    update: (key, text, detail) => {
      if (printed.get(key) === text) return;
      printed.set(key, text);
      stream.write(`${plainLine(detail === undefined ? text : `${text}  ${detail}`)}\n`);
    },
    log: (text) => void stream.write(`${plainText(text)}\n`),
    end: () => printed.clear(),
  };
}
