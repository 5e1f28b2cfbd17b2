/**
 * Sanitizes text from containers, hosts and registries for display. Control characters in it could overwrite the screen
 * or send commands to the terminal.
 */

/** Replaces control characters but keeps line breaks. */
export function plainText(text: string): string {
  return text.split("\n").map(plainLine).join("\n");
}

export function plainLine(text: string): string {
  // oxlint-disable-next-line no-control-regex -- the pattern is meant to match control characters
  return text.replaceAll(/[\u0000-\u001f\u007f-\u009f]+/g, " ");
}
