/** The DNS settings that the engine gives to a container that sets none. */
import { type EngineConfig, readEngineConfig, readOrEmpty } from "./engine-config.ts";

export type EngineDns = EngineConfig["dns"];

const HOST_FILE = "/etc/resolv.conf";
/** The engine reads this one instead if the host's file names only the stub of systemd-resolved. */
const RESOLVED_FILE = "/run/systemd/resolve/resolv.conf";

/**
 * `servers` is empty unless dockerd has the setting `dns` or `resolv-conf`: the host's servers are read by
 * net/dns/upstream.ts.
 */
export function readEngineDns(engineSocket: string): EngineDns {
  return resolveEngineDns(readEngineConfig(engineSocket), readOrEmpty);
}

/** Combines dockerd's settings with the resolv.conf that it reads. */
export function resolveEngineDns(
  { dns, resolvConfPath }: Pick<EngineConfig, "dns" | "resolvConfPath">,
  read: (path: string) => string,
): EngineDns {
  const text = read(resolvConfPath ?? HOST_FILE);
  const servers = linesOf(text, "nameserver").flat();
  if (resolvConfPath !== undefined) {
    return withDefaults(dns.servers.length > 0 ? dns : { ...dns, servers }, text);
  }
  return withDefaults(dns, servers.join() === "127.0.0.53" ? read(RESOLVED_FILE) : text);
}

/** Fills in search domains and options that dockerd does not set from the text of the host's resolv.conf. */
function withDefaults({ servers, search, options }: EngineDns, resolvConf: string): EngineDns {
  // Source: resolv.conf(5). The last search line counts, and options add up.
  const domains = search.length > 0 ? search : (linesOf(resolvConf, "search").at(-1) ?? []);
  return {
    servers,
    search: domains.filter((domain) => domain !== "."),
    options: options.length > 0 ? options : linesOf(resolvConf, "options").flat(),
  };
}

function linesOf(text: string, keyword: string): string[][] {
  return text.split("\n").flatMap((line) => {
    const [first, ...words] = line
      .replace(/[#;].*/, "")
      .trim()
      .split(/\s+/);
    return first === keyword ? [words] : [];
  });
}
