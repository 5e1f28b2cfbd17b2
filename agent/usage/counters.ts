/** What the kernel has counted of a host or a container so far; two readings give what is used between them. */
export type Counters = {
  cpuSeconds: number;
  /** In use now, without what the kernel can take back at once. */
  memoryBytes: number;
  /** Absent where nothing but the host's own memory is the limit. */
  memoryLimitBytes?: number;
  /** Read and written; absent where the kernel does not tell. */
  diskBytes?: number;
  /** Received and sent; absent where the kernel does not tell, or counts the host's alone. */
  networkBytes?: number;
};

/** `name 123` on a line of its own, as in /proc/meminfo and the kernel's `*.stat` files. */
export function fieldOf(text: string, name: string): number | undefined {
  const found = new RegExp(`^${name}:?\\s+(\\d+)`, "m").exec(text)?.[1];
  return found === undefined ? undefined : Number(found);
}

/** Bytes of /proc/net/dev by interface, in both directions; without the loopback. */
export function interfaceBytes(text: string): Map<string, number> {
  const found = new Map<string, number>();
  for (const line of text.split("\n").slice(2)) {
    const [name = "", numbers = ""] = line.split(/:(.*)/);
    const fields = numbers.trim().split(/\s+/);
    const label = name.trim();
    if (label !== "" && label !== "lo") found.set(label, Number(fields[0]) + Number(fields[8]));
  }
  return found;
}

export function sum(numbers: Iterable<number>): number {
  let total = 0;
  for (const number of numbers) total += number;
  return total;
}
