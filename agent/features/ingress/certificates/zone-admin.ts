/** Plans an admin's changes to the DNS zones. */
import { isIP } from "node:net";
import { whyNotOrderable } from "../../../../core/certificates/hostnames.ts";
import { updateCertificate } from "../../../../core/certificates/update.ts";
import { DEFAULT_LEGO_IMAGE, zoneOf } from "../../../../core/certificates/zones.ts";
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import { newId, type UnixMs } from "../../../../core/ids.ts";
import type { DnsZone } from "../../../../core/objects/certificate.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { ACME_EXTENSIONS_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { listText } from "../../../../core/text.ts";
import { isPort } from "../../../../net/proxy/model.ts";
import { parseImageName } from "../../../specs/images/image-name.ts";
import { requireBackupImage } from "../../volumes/backups/access.ts";
import type { Planned } from "./admin.ts";
import type { SealingTools } from "./binding.ts";
import { openCredentials, parseCredentials, sealCredentials } from "./dns-credentials.ts";
import { routedHosts } from "./list.ts";

/** The zones are part of the cluster object. */
const ZONES_MAX = 32;
const HOSTS_SHOWN_MAX = 5;
/** Leaves room for the label `_acme-challenge`. */
const DOMAIN = /^(?=.{1,237}$)(?:(?!-)[a-z\d-]{1,63}(?<!-)\.)+[a-z][a-z\d-]{0,61}[a-z\d]$/i;

export type ZoneRequest = {
  Name: string;
  Provider: string;
  Credentials: string;
  Image?: string | undefined;
  Resolvers?: string[] | undefined;
};
export type ZoneInfo = {
  Name: string;
  Provider: string;
  Image: string;
  Resolvers: string[];
  /** Changes with the settings, including the credentials. */
  Revision: string;
};
export type ZoneAddition = ZoneInfo & { IsOrdered: boolean; Warnings: string[] };

export function describeZone({
  name,
  provider,
  image = DEFAULT_LEGO_IMAGE,
  resolvers,
  revision,
}: DnsZone): ZoneInfo {
  return { Name: name, Provider: provider, Image: image, Resolvers: resolvers, Revision: revision };
}

/** Adds a zone or replaces all of its settings. A change orders its wildcard again, which tests them. */
export function planZoneAddition(
  view: ClusterView,
  request: ZoneRequest,
  { vault, random }: SealingTools,
  nowMs: UnixMs,
): Planned<ZoneAddition> {
  requireLevel(view, ACME_EXTENSIONS_LEVEL, "DNS zones");
  const settings = settingsOf(view, request);
  const { name } = settings;
  const credentials = parseCredentials(request.Credentials);
  const zone = {
    ...settings,
    sealedKey: sealCredentials(vault, name, credentials),
    revision: newId(random),
  };
  const { dnsZones = [], ingress } = view.cluster() ?? {};
  const old = dnsZones.find((other) => other.name === name);
  const refuse = (reason: string) => refusal(`Cannot add zone ${name}: ${reason}`);
  if (!old && dnsZones.length >= ZONES_MAX)
    throw refuse(
      `the cluster has reached its limit of ${ZONES_MAX} zones; remove one with "shoal ingress zone rm"`,
    );
  const obstacle = whyNotOrderable(name, ingress?.acme?.directoryUrl ?? "");
  if (obstacle !== undefined) throw refuse(`${obstacle}; use another domain or CA`);

  const Warnings: string[] = [];
  if (!ingress?.acme)
    Warnings.push('Nothing is ordered until you run "shoal ingress enable --acme-email ADDRESS"');
  const isSame =
    old !== undefined &&
    Bun.deepEquals(old, { ...zone, sealedKey: old.sealedKey, revision: old.revision }) &&
    Bun.deepEquals(openCredentials(vault, old), credentials);
  const result = {
    ...describeZone(isSame ? old : zone),
    IsOrdered: Warnings.length === 0,
    Warnings,
  };
  const zones = [...dnsZones.filter((other) => other !== old), zone];
  return { actions: isSame ? [] : replaceZones(view, zones, nowMs), result };
}

/** Removes a zone. Its certificates are served until they expire or are replaced. */
export function planZoneRemoval(
  view: ClusterView,
  text: string,
  isForced: boolean,
  nowMs: UnixMs,
): Planned<ZoneInfo> {
  const name = zoneNameOf(text);
  const { dnsZones = [] } = view.cluster() ?? {};
  const zone = dnsZones.find((other) => other.name === name);
  if (!zone)
    throw new ClusterError("not-found", `No zone is named ${name}: see "shoal ingress zone ls"`);
  const zones = dnsZones.filter((other) => other !== zone);
  const hosts = [...routedHosts(view).keys()].filter(
    (host) => zoneOf(host, [zone]) && !zoneOf(host, zones),
  );
  if (hosts.length > 0 && !isForced) {
    throw new ClusterError(
      "in-use",
      `Cannot remove zone ${name}: it has routes for ${listText(hosts, HOSTS_SHOWN_MAX)}. Use --force to order a certificate for each hostname through port 80 instead, and none for wildcards`,
    );
  }
  return { actions: replaceZones(view, zones, nowMs), result: describeZone(zone) };
}

/** Stores the zones, and ends the delays of the names that are validated differently from now on. */
function replaceZones(view: ClusterView, dnsZones: DnsZone[], nowMs: UnixMs): StoreAction[] {
  const { id = "", version = 0, dnsZones: before } = view.cluster() ?? {};
  const retries = view.certificates().flatMap((record) => {
    const { name, source, failure, order } = record;
    const zone = zoneOf(name, dnsZones);
    if (source !== "acme" || zone?.revision === zoneOf(name, before)?.revision) return [];
    const change = {
      ...(failure && (failure.mustWaitUntilMs ?? 0) <= nowMs && { failure: undefined }),
      ...(zone &&
        name === `*.${zone.name}` && {
          isRenewalRequested: true as const,
          ...(order && { order: { ...order, isOutdated: true as const } }),
        }),
    };
    return Object.keys(change).length === 0 ? [] : updateCertificate({ id: record.id }, change);
  });
  return [
    { type: "update", table: "cluster", id, ifVersion: version, set: { dnsZones } },
    ...retries,
  ];
}

function settingsOf(view: ClusterView, { Name, Provider, Image, Resolvers = [] }: ZoneRequest) {
  if (!/^[a-z][a-z\d-]{0,39}$/.test(Provider) || Provider === "manual")
    throw badValue(
      "provider",
      Provider,
      "lego's code for an automatic DNS provider, such as cloudflare",
    );
  if (Image !== undefined && !parseImageName(Image))
    throw badValue("image", Image, `a name such as ${DEFAULT_LEGO_IMAGE}`);
  for (const resolver of Resolvers) {
    const [, v6, v4, port = "53"] = /^(?:\[(.+)\]|([\d.]+)):(\d+)$/.exec(resolver) ?? [];
    if (!isIP(v6 ?? v4 ?? resolver) || !isPort(Number(port)))
      throw badValue(
        "resolver",
        resolver,
        "an IP address with an optional port, such as 192.0.2.1:53",
      );
  }
  // Only an explicit name selects a stored image, and only now: a deployer can push any name.
  const image = Image === undefined ? {} : { image: requireBackupImage(view, Image) };
  return { name: zoneNameOf(Name), provider: Provider, resolvers: Resolvers, ...image };
}

function zoneNameOf(text: string): string {
  const name = text.replace(/\.$/, "");
  if (DOMAIN.test(name)) return name.toLowerCase();
  throw badValue("zone", text, 'a domain such as example.com, without "*." and in Punycode');
}

function badValue(what: string, value: string, expected: string): ClusterError {
  return invalid(`Invalid ${what} ${JSON.stringify(value)}: expected ${expected}`);
}
