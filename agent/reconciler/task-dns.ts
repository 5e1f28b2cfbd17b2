/** The resolver settings of a task's container. Pure. */
import type { EngineDns } from "../host/engine-dns.ts";
import { ENGINE_RESOLVER } from "../../net/dns/resolv-conf-redirect.ts";
import { isNdotsOption, resolvConf } from "../specs/render/resolv-conf.ts";

/** The C libraries' default. It stands in for an empty list, which the engine would fill with the host's options. */
const NEUTRAL_OPTION = "attempts:2";

export type TaskDns = {
  servers: readonly string[];
  options: readonly string[];
  /** Mounted over the engine's file. */
  resolvConf?: string;
};

export function taskDns(input: {
  config: { Nameservers?: string[]; Search?: string[]; Options?: string[] } | undefined;
  /** The search domains and options of a container that sets none. */
  inherited: Pick<EngineDns, "search" | "options">;
  /** The gateway of its first overlay network, where the node's DNS server answers. */
  gateway: string | undefined;
  isInternalOnly: boolean;
}): TaskDns {
  const { config, inherited, gateway, isInternalOnly } = input;
  const own = config?.Options ?? [];
  // With an overlay network, the user's servers are upstreams of the node's DNS server instead.
  if (gateway === undefined) return { servers: config?.Nameservers ?? [], options: own };
  const options = own.length > 0 ? own : inherited.options;
  const search = config?.Search?.length ? config.Search : inherited.search;
  // Given any ndots option, even ndots:0, the engine's resolver does not forward single labels such as a service's name.
  // So the engine gets the options without it, and the container a file with it.
  const rest = options.filter((option) => !isNdotsOption(option));
  const hasNdots = rest.length < options.length;
  const settings = {
    servers: [gateway],
    options: hasNdots ? (rest.length > 0 ? rest : [NEUTRAL_OPTION]) : own,
  };
  // Engines 23.0.11, 25.0.5, 26.0 and some later ones forward nothing from internal networks.
  if (isInternalOnly)
    return { ...settings, resolvConf: resolvConf([gateway], { search, options }) };
  return hasNdots
    ? { ...settings, resolvConf: resolvConf([ENGINE_RESOLVER], { search, options }) }
    : settings;
}
