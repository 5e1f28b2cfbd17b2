/** Computes the DNS resolver settings of a task's container. */
import type { EngineDns } from "../host/engine-dns.ts";
import { ENGINE_RESOLVER } from "../../net/dns/resolv-conf-redirect.ts";
import { isNdotsOption, resolvConf } from "../specs/render/resolv-conf.ts";

/** The libc default. It replaces an empty option list, which the engine would fill with the host's options. */
const NEUTRAL_OPTION = "attempts:2";

export type TaskDns = {
  servers: readonly string[];
  options: readonly string[];
  /** The contents of a resolv.conf to mount over the engine's file. */
  resolvConf?: string;
};

export function taskDns(input: {
  config: { Nameservers?: string[]; Search?: string[]; Options?: string[] } | undefined;
  /** The search domains and options of a container that sets none. */
  inherited: Pick<EngineDns, "search" | "options">;
  /** The gateway of the task's first overlay network, where the node's DNS server listens. */
  gateway: string | undefined;
  isInternalOnly: boolean;
}): TaskDns {
  const { config, inherited, gateway, isInternalOnly } = input;
  const own = config?.Options ?? [];
  // Without an overlay network, use the user's servers directly. With one, the node's DNS server forwards to them.
  if (gateway === undefined) return { servers: config?.Nameservers ?? [], options: own };
  const options = own.length > 0 ? own : inherited.options;
  const search = config?.Search?.length ? config.Search : inherited.search;
  // With any ndots option, even ndots:0, the engine's resolver does not forward single-label names such as service
  // names. So the engine gets the options without ndots, and the container gets its own file with it.
  const rest = options.filter((option) => !isNdotsOption(option));
  const hasNdots = rest.length < options.length;
  const settings = {
    servers: [gateway],
    options: hasNdots ? (rest.length > 0 ? rest : [NEUTRAL_OPTION]) : own,
  };
  // Bypass the engine's resolver: engines 23.0.11, 25.0.5, 26.0 and some later ones do not forward from internal
  // networks.
  if (isInternalOnly)
    return { ...settings, resolvConf: resolvConf([gateway], { search, options }) };
  return hasNdots
    ? { ...settings, resolvConf: resolvConf([ENGINE_RESOLVER], { search, options }) }
    : settings;
}
