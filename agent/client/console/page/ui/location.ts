/** Page addresses, such as `#service/ID/logs`. */
export function href(...parts: readonly string[]): string {
  return `#${parts.map(encodeURIComponent).join("/")}`;
}

export function navigate(...parts: readonly string[]): void {
  location.hash = href(...parts);
}

export function currentPath(): string[] {
  try {
    return location.hash.slice(1).split("/").map(decodeURIComponent);
  } catch {
    // A mistyped escape is an address without a page.
    return [location.hash];
  }
}
