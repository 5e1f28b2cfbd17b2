/** The text of a resolv.conf, for containers that are not to ask the engine's resolver alone. */

export const RESOLV_CONF = "/etc/resolv.conf";

export function isNdotsOption(option: string): boolean {
  return option.startsWith("ndots:");
}

/** With `ndots:0`, as the engine has it, unless the options say otherwise. */
export function resolvConf(
  servers: readonly string[],
  { search = [], options = [] }: { search?: readonly string[]; options?: readonly string[] },
): string {
  const words = options.some(isNdotsOption) ? options : ["ndots:0", ...options];
  const lines = [
    ...servers.map((server) => `nameserver ${server}`),
    ...(search.length > 0 ? [`search ${search.join(" ")}`] : []),
    `options ${words.join(" ")}`,
  ];
  return `${lines.join("\n")}\n`;
}
