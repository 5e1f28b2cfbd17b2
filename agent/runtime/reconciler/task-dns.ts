/** Computes the DNS resolver settings of a task's container. */
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import type { EngineDns } from "../../platform/host/engine-dns.ts";
import { ENGINE_RESOLVER } from "../../../net/dns/resolv-conf-redirect.ts";
import { isNdotsOption, resolvConf } from "../../specs/render/resolv-conf.ts";

/**
 * A resolv.conf option that has no effect, because it equals the libc default. It replaces an empty option list,
 * because the engine would fill an empty list with the host's options.
 */
const NEUTRAL_OPTION = "attempts:2";
const HOST_NAME = /^[\w.-]+$/;

export type TaskDns = {
  servers: readonly string[];
  options: readonly string[];
  /** The contents of a resolv.conf to mount over the engine's file. */
  resolvConf?: string;
};

export function taskDns(input: {
  config: { Nameservers?: string[]; Search?: string[]; Options?: string[] } | undefined;
  /** The default search domains and options, used if the service sets none. */
  inherited: Pick<EngineDns, "search" | "options">;
  /** The gateway of the task's first overlay network, where the node's DNS server listens. */
  gateway: string | undefined;
  isInternalOnly: boolean;
}): TaskDns {
  const { config, inherited, gateway, isInternalOnly } = input;
  const serviceOptions = config?.Options ?? [];
  // Without an overlay network, the container uses the service's DNS servers directly. With an overlay network, it uses
  // this node's DNS server, which forwards to those servers.
  if (gateway === undefined) return { servers: config?.Nameservers ?? [], options: serviceOptions };
  const options = serviceOptions.length > 0 ? serviceOptions : inherited.options;
  const search = config?.Search?.length ? config.Search : inherited.search;
  // If any ndots option is set, even ndots:0, the engine's resolver does not forward single-label names such as service
  // names. So ndots is removed from the options passed to the engine, and is set in a resolv.conf that is mounted into
  // the container instead.
  const rest = options.filter((option) => !isNdotsOption(option));
  const hasNdots = rest.length < options.length;
  const settings = {
    servers: [gateway],
    options: hasNdots ? (rest.length > 0 ? rest : [NEUTRAL_OPTION]) : serviceOptions,
  };
  // Bypass the engine's resolver if all of the task's networks are internal. Docker Engine 23.0.11, 25.0.5, 26.0 and
  // some later versions do not forward DNS queries from internal networks.
  if (isInternalOnly)
    return { ...settings, resolvConf: resolvConf([gateway], { search, options }) };
  return hasNdots
    ? { ...settings, resolvConf: resolvConf([ENGINE_RESOLVER], { search, options }) }
    : settings;
}

/** Returns the container's `ExtraHosts`. Unlike Swarm, it keeps the aliases of a line `IP name [alias…]`. */
export function hostEntries(
  task: AssignedTask,
  legs: readonly { network: { id: string } }[],
): string[] {
  const entries = (task.spec.ContainerSpec.Hosts ?? []).flatMap((line) => {
    const [address, ...names] = line.trim().split(/\s+/);
    return address ? names.map((name) => ({ name, address })) : [];
  });
  for (const { network } of legs) {
    const { address, aliases = [] } =
      task.networks?.find((it) => it.networkId === network.id) ?? {};
    for (const name of aliases.filter((it) => task.ownNames?.includes(it)))
      if (address && HOST_NAME.test(name) && !entries.some((it) => it.name === name))
        entries.push({ name, address });
  }
  return entries.map(({ name, address }) => `${name}:${address}`);
}
