/**
 * Reads the here-documents of a Dockerfile. BuildKit would run the lines of one that it does not recognize as unchecked
 * instructions, so it gets only forms that every version reads alike.
 */
import { invalid } from "../../../../core/errors.ts";

const SHELL_TOKEN =
  /\\.|"(?:\\.|[^"\\])*"|'[^']*'|\(\(?|\)|(?<=^|\s)\d?<<(-?)("[^"]*"|'[^']*'|\\?[A-Za-z_][\w.-]*)/g;
const MARKER = /^<<-?(["']?)[A-Za-z_][\w.-]*\1$/;
/** BuildKit finds no here-document in a line with an expansion that it cannot parse. */
const PLAIN_WORD = /^(?:[\w:.@/+*~=,-]|\$[A-Za-z_]|\$\{[A-Za-z_]\w*\})+$/;

/** `end` is the word that ends the document. `<<-` strips the tabs that start its lines. */
export type Marker = { end: string; stripsTabs: boolean };
export type HereDocument = Marker & { lines: string[] };

/** Returns an instruction's markers. In quotes and in arithmetic, `<<` starts no here-document. */
export function hereDocumentsIn(text: string): Marker[] {
  const markers: Marker[] = [];
  let arithmeticDepth = 0;
  for (const [token, dash, end] of text.matchAll(SHELL_TOKEN)) {
    if (token === "((" || (token === "(" && arithmeticDepth > 0)) arithmeticDepth += token.length;
    else if (token === ")") arithmeticDepth = Math.max(0, arithmeticDepth - 1);
    else if (end !== undefined && arithmeticDepth === 0)
      markers.push({ end: end.replaceAll(/["'\\]/g, ""), stripsTabs: dash === "-" });
  }
  return markers;
}

/** Reads an instruction's documents from `lines`, starting at the index `next`, and returns the index after them. */
export function readHereDocuments(
  text: string,
  lines: readonly string[],
  next: number,
): { documents: HereDocument[]; next: number } {
  const documents = hereDocumentsIn(text).map((marker) => {
    const start = next;
    for (; next < lines.length; next++) {
      const line = strip(marker, lines[next] ?? "");
      if (line.startsWith(marker.end) && /^\r*$/.test(line.slice(marker.end.length)))
        return { ...marker, lines: lines.slice(start, next++) };
    }
    throw invalid(`a here-document has no line ${JSON.stringify(marker.end)} that ends it`);
  });
  return { documents, next };
}

/** @throws {ClusterError} with code `invalid-argument` if a word could hide the marker in its line. */
export function requirePlainWords(words: readonly string[]): void {
  const other = words.find((word) => !PLAIN_WORD.test(word));
  if (other === undefined) return;
  throw invalid(
    `a build on a node cannot have ${JSON.stringify(other.slice(0, 80))} in the same instruction as <<. Use only $NAME and \${NAME}, without quotes`,
  );
}

/** Returns the arguments of a COPY that writes the documents, followed by their lines. */
export function copyArguments(rest: string, documents: readonly HereDocument[]): string {
  const words = rest.split(/[ \t]+/);
  if (!words.slice(0, -1).every((word) => MARKER.test(word)))
    throw invalid("expected <<NAME DESTINATION; copy other files in an instruction of their own");
  requirePlainWords(words.slice(-1));
  return withLines(words.join(" "), documents);
}

/** Returns the script of a RUN. A lone document is the script, and otherwise the shell reads the documents. */
export function scriptOf(rest: string, documents: readonly HereDocument[]): string {
  const [first] = documents;
  if (!first || !MARKER.test(rest)) return withLines(rest, documents);
  return first.lines.map((line) => strip(first, line)).join("\n");
}

/** Returns the script as one here-document. A script cannot contain its own hash, and so cannot end it. */
export function asHereDocument(script: string): string {
  const end = `END_${Bun.SHA256.hash(script, "hex").slice(0, 32)}`;
  return `<<'${end}'\n${script}\n${end}`;
}

function withLines(first: string, documents: readonly HereDocument[]): string {
  return [first, ...documents.flatMap(({ lines, end }) => [...lines, end])].join("\n");
}

function strip({ stripsTabs }: Marker, line: string): string {
  return stripsTabs ? line.replace(/^\t+/, "") : line;
}
