/**
 * A resolv.conf for users' containers whose networks are all internal, on engines whose resolver passes nothing on from
 * there: no name of the cluster would be found.
 */
import { z } from "zod";
import { ENGINE_RESOLVER } from "../../../net/dns/resolv-conf-redirect.ts";
import { isOlder } from "../../engine/api-version.ts";
import { checkShape } from "../../host/shape.ts";
import { RESOLV_CONF, resolvConf } from "../../specs/render/resolv-conf.ts";
import type { ApiContext } from "./context.ts";

/** Engines from the first version on, and before the second. Source: moby, libnetwork/resolver.go, `proxyDNS`. */
const SILENT_ENGINES = [
  ["23.0.11", "24"],
  ["25.0.5", "26.1.3"],
] as const;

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
 * What the user chose wins: servers, or a resolv.conf of their own.
 * @param given an address of the container, on a network where the mesh answers
 * @param networks all of the container's, as the engine knows them
 */
export async function withResolvConf<T extends HostConfig>(
  { engine, ports }: ApiContext,
  host: T,
  given: { id: string; gateway: string },
  networks: readonly string[],
): Promise<T> {
  const { Binds, Dns, DnsOptions, DnsSearch, Mounts } = host;
  // Tools that make a container anew copy the mounts of the one before, whose file goes with it.
  const mounts = (Mounts ?? []).filter(({ Source }) => !ports.resolvConfs.isOwn(Source ?? ""));
  const isChosen =
    Dns?.length !== 1 ||
    Dns[0] !== given.gateway ||
    mounts.some(({ Target }) => Target === RESOLV_CONF) ||
    (Binds ?? []).some((bind) => bind.split(":")[1] === RESOLV_CONF);
  const isInternal = async (name: string) => {
    const answer = await engine.request(`/networks/${encodeURIComponent(name)}`);
    return answer.status === 200 && checkShape(await answer.json(), networkSchema).Internal;
  };
  const isNeeded =
    !isChosen &&
    isSilent((await engine.version()).Version) &&
    (await Promise.all(networks.map(isInternal))).every(Boolean);
  if (!isNeeded) return Mounts ? { ...host, Mounts: mounts } : host;
  // The engine's resolver knows the names of networks that the container joins later; if it fails, the gateway is asked.
  const text = resolvConf([ENGINE_RESOLVER, given.gateway], {
    search: DnsSearch ?? [],
    options: DnsOptions ?? [],
  });
  const Source = ports.resolvConfs.write(given.id, text);
  const own = { Type: "bind", Source, Target: RESOLV_CONF, ReadOnly: true };
  return { ...host, Mounts: [...mounts, own] };
}

const networkSchema = z.looseObject({ Internal: z.boolean().default(false) });

function isSilent(engineVersion: string): boolean {
  // As Debian writes it: 20.10.24+dfsg1.
  const version = /^[\d.]+/.exec(engineVersion)?.[0] ?? "";
  return SILENT_ENGINES.some(([first, next]) => !isOlder(version, first) && isOlder(version, next));
}
