/** Builds a resolv.conf for containers that cannot use the default file for Docker's embedded DNS resolver. */

export const RESOLV_CONF = "/etc/resolv.conf";

export function isNdotsOption(option: string): boolean {
  return option.startsWith("ndots:");
}

/** Returns the file's contents. Like the engine, it adds `ndots:0` unless the options set ndots. */
export function resolvConf(
  servers: readonly string[],
  { search = [], options = [] }: { search?: readonly string[]; options?: readonly string[] },
): string {
  const allOptions = options.some(isNdotsOption) ? options : ["ndots:0", ...options];
  const lines = [
    ...servers.map((server) => `nameserver ${server}`),
    ...(search.length > 0 ? [`search ${search.join(" ")}`] : []),
    `options ${allOptions.join(" ")}`,
  ];
  return `${lines.join("\n")}\n`;
}
