/** The DNS settings that the Docker Engine gives to a container that has no DNS settings of its own. */
import { type EngineConfig, readEngineConfig, readOrEmpty } from "./engine-config.ts";

export type EngineDns = EngineConfig["dns"];

const HOST_FILE = "/etc/resolv.conf";
/** The resolv.conf that the engine uses if /etc/resolv.conf lists only systemd-resolved's stub resolver. */
const RESOLVED_FILE = "/run/systemd/resolve/resolv.conf";

/**
 * Reads the engine's default DNS settings. `servers` is empty unless dockerd is configured with `dns` or `resolv-conf`.
 * The host's own DNS servers are not included, because net/dns/upstream.ts reads those.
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

/** Fills in the search domains and options that dockerd does not set, using the text of the host's resolv.conf. */
function withDefaults({ servers, search, options }: EngineDns, resolvConf: string): EngineDns {
  // The last `search` line wins, whereas `options` lines accumulate. Source: resolv.conf(5).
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
