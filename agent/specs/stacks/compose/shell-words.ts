/** Splits a command string into arguments with shell quoting rules, without any expansion. */

/**
 * Splits a command into words. Returns `undefined` for an unclosed quote or a trailing backslash. A `#` at the start of
 * a word begins a comment. Source: google/shlex, which Docker uses.
 */
export function splitWords(text: string): string[] | undefined {
  const words: string[] = [];
  let word: string | undefined;
  let quote = "";
  let isEscaped = false;
  for (let i = 0; i < text.length; i++) {
    const char = text[i] ?? "";
    if (isEscaped) {
      word = (word ?? "") + char;
      isEscaped = false;
    } else if (char === "\\" && quote !== "'") {
      isEscaped = true;
    } else if (quote !== "") {
      if (char === quote) quote = "";
      else word = (word ?? "") + char;
    } else if (char === '"' || char === "'") {
      quote = char;
      word ??= "";
    } else if (/\s/.test(char)) {
      if (word !== undefined) words.push(word);
      word = undefined;
    } else if (char === "#" && word === undefined) {
      const end = text.indexOf("\n", i);
      if (end < 0) break;
      i = end;
    } else {
      word = (word ?? "") + char;
    }
  }
  if (quote !== "" || isEscaped) return undefined;
  if (word !== undefined) words.push(word);
  return words;
}

/**
 * Splits a command as Compose does: `#` is ordinary text, `\n` and `\t` are escapes, a command substitution stays one
 * word, and a shell operator ends the command. `dropped` is the text from that operator on. Returns `undefined` for an
 * unclosed quote or a trailing backslash. Source: mattn/go-shellwords, which Compose uses.
 */
export function splitComposeWords(text: string): { words: string[]; dropped: string } | undefined {
  const words: string[] = [];
  let word: string | undefined;
  let quote = "";
  /** The character that closes the current command substitution. */
  let closing = "";
  let i = 0;
  for (; i < text.length; i++) {
    let char = text[i] ?? "";
    const isPlain = quote === "" && closing === "";
    if (char === "\\" && quote !== "'") {
      if (++i === text.length) return undefined;
      char = (text[i] ?? "").replace("n", "\n").replace("t", "\t");
    } else if (char === quote || (quote === "" && closing !== ")" && /["']/.test(char))) {
      quote = quote === "" ? char : "";
      char = "";
    } else if (isPlain && /[ \t\r\n]/.test(char)) {
      if (word !== undefined) words.push(word);
      word = undefined;
      continue;
    } else if (isPlain && /[;&|<>]/.test(char)) {
      // The number in `2>` belongs to the redirection.
      if (char === ">" && /^\d/.test(word ?? "")) word = undefined;
      break;
    } else if (isPlain && char === "`") closing = "`";
    else if (isPlain && char === "(" && text[i - 1] === "$") closing = ")";
    else if (quote === "" && char === closing) closing = "";
    word = (word ?? "") + char;
  }
  if (quote !== "" || closing !== "") return undefined;
  if (word !== undefined) words.push(word);
  return { words, dropped: text.slice(i) };
}
