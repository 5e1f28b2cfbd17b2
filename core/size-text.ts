const UNITS = ["bytes", "KiB", "MiB", "GiB", "TiB"] as const;

/** Formats a size, such as `512 MiB` or `3.1 GiB`. */
export function sizeText(bytes: number): string {
  let [size, unit] = [bytes, 0];
  while (size >= 1_000 && unit < UNITS.length - 1) [size, unit] = [size / 1_024, unit + 1];
  return `${size.toFixed(size < 9.95 && unit > 0 ? 1 : 0)} ${UNITS[unit]}`;
}
