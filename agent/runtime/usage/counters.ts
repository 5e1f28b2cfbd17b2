/** The kernel's cumulative counters for a host or container. Usage is the difference between two readings. */
export type Counters = {
  cpuSeconds: number;
  /** The memory currently in use, excluding cache that the kernel can reclaim at once. */
  memoryBytes: number;
  /** The memory limit. Absent for a container without one. */
  memoryLimitBytes?: number;
  /** Bytes read from plus written to disk. Absent if the kernel does not report them. */
  diskBytes?: number;
  /** Bytes received plus sent. Absent if the kernel does not report them, or the container uses the host network. */
  networkBytes?: number;
};

/** Returns the number from a `name 123` line, as in /proc/meminfo and the kernel's `*.stat` files. */
export function fieldOf(text: string, name: string): number | undefined {
  const digits = new RegExp(`^${name}:?\\s+(\\d+)`, "m").exec(text)?.[1];
  return digits === undefined ? undefined : Number(digits);
}

/** Parses /proc/net/dev into received plus sent bytes per interface, excluding the loopback interface. */
export function interfaceBytes(text: string): Map<string, number> {
  const bytesByInterface = new Map<string, number>();
  for (const line of text.split("\n").slice(2)) {
    const [name = "", numbers = ""] = line.split(/:(.*)/);
    const fields = numbers.trim().split(/\s+/);
    const label = name.trim();
    if (label !== "" && label !== "lo")
      bytesByInterface.set(label, Number(fields[0]) + Number(fields[8]));
  }
  return bytesByInterface;
}

export function sum(numbers: Iterable<number>): number {
  let total = 0;
  for (const number of numbers) total += number;
  return total;
}
