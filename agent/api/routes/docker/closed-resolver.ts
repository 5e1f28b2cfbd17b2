/**
 * Mounts a resolv.conf into standalone containers that are attached only to internal networks. Some engine versions do
 * not forward DNS queries from such networks, so service names would not resolve.
 */
import { z } from "zod";
import { ENGINE_RESOLVER } from "../../../../net/dns/resolv-conf-redirect.ts";
import { isOlder } from "../../../platform/engine/api-version.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { RESOLV_CONF, resolvConf } from "../../../specs/render/resolv-conf.ts";
import type { ApiContext } from "../common/context.ts";

/**
 * The first engine that forwards them again. Any earlier one may not, because distributions backport the change without
 * a new version, as Debian has to 20.10.24. Source: moby, libnetwork/resolver.go, `proxyDNS`; CVE-2024-29018.
 */
const FORWARDS_SINCE = "26.1.3";

export const resolverFields = {
  Dns: z.array(z.string()).nullish(),
  DnsSearch: z.array(z.string()).nullish(),
  DnsOptions: z.array(z.string()).nullish(),
  Binds: z.array(z.string()).nullish(),
  Mounts: z
    .array(z.looseObject({ Source: z.string().nullish(), Target: z.string().nullish() }))
    .nullish(),
};
const hostSchema = z.looseObject(resolverFields);
type HostConfig = z.infer<typeof hostSchema>;

/**
 * Adds the resolv.conf mount if the container needs it, unless the user set DNS servers or mounted a resolv.conf.
 * @param attachment the container's attachment to a network whose gateway serves cluster DNS
 * @param networks the engine's names of all the container's networks
 */
export async function withResolvConf<T extends HostConfig>(
  { engine, deps }: ApiContext,
  hostConfig: T,
  attachment: { id: string; gateway: string },
  networks: readonly string[],
): Promise<T> {
  const { Binds, Dns, DnsOptions, DnsSearch, Mounts } = hostConfig;
  // Remove a resolv.conf mount that shoal added to an earlier container. Tools that recreate a container copy its
  // mounts, but the mounted file is deleted with the old container.
  const mounts = (Mounts ?? []).filter(({ Source }) => !deps.resolvConfs.isOwn(Source ?? ""));
  const hasUserDns =
    Dns?.length !== 1 ||
    Dns[0] !== attachment.gateway ||
    mounts.some(({ Target }) => Target === RESOLV_CONF) ||
    (Binds ?? []).some((bind) => bind.split(":")[1] === RESOLV_CONF);
  const isInternal = async (name: string) => {
    const response = await engine.request(`/networks/${encodeURIComponent(name)}`);
    return response.status === 200 && checkShape(await response.json(), networkSchema).Internal;
  };
  const isNeeded =
    !hasUserDns &&
    isNonForwarding((await engine.version()).Version) &&
    (await Promise.all(networks.map(isInternal))).every(Boolean);
  if (!isNeeded) return Mounts ? { ...hostConfig, Mounts: mounts } : hostConfig;
  // List Docker's embedded resolver first, because it also resolves names on networks that the container joins later.
  const text = resolvConf([ENGINE_RESOLVER, attachment.gateway], {
    search: DnsSearch ?? [],
    options: DnsOptions ?? [],
  });
  const Source = deps.resolvConfs.write(attachment.id, text);
  const resolvConfMount = { Type: "bind", Source, Target: RESOLV_CONF, ReadOnly: true };
  return { ...hostConfig, Mounts: [...mounts, resolvConfMount] };
}

const networkSchema = z.looseObject({ Internal: z.boolean().default(false) });

function isNonForwarding(engineVersion: string): boolean {
  // Strip distribution suffixes, as in Debian's 20.10.24+dfsg1.
  const version = /^[\d.]+/.exec(engineVersion)?.[0] ?? "";
  return isOlder(version, FORWARDS_SINCE);
}
