/** Validates a request to enable ingress, and merges it into the current settings. */
import { X509Certificate } from "node:crypto";
import { z } from "zod";
import { LETS_ENCRYPT_DIRECTORY } from "../../../../core/certificates/hostnames.ts";
import { ClusterError } from "../../../../core/errors.ts";
import {
  type AcmeSettings,
  type IngressSettings,
  OLD_WORKERS_MAX,
  RELOAD_GRACE_SECONDS_MAX,
  STOP_NOTICE_SECONDS,
} from "../../../../core/objects/ingress.ts";
import {
  mistypedRange,
  asIpv6,
  parseRange,
  RANGE_EXAMPLES,
  RANGES_MAX,
} from "../../../../core/ingress/ranges.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { listText } from "../../../../core/text.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { DEFAULT_PROXY_IMAGE } from "./proxy-service.ts";
import type { IngressSettingsInfo } from "../../../specs/ingress.ts";

const CA_LENGTH_MAX = 32 * 1024;
const EMAIL = /^[\w.+%=-]{1,64}@(?:[a-z\d-]{1,63}\.){1,8}[a-z\d-]{2,63}$/i;
const PEM_CERTIFICATE = /-----BEGIN CERTIFICATE-----[A-Za-z\d+/=\s]+-----END CERTIFICATE-----/g;

const DEFAULTS: IngressSettings = {
  image: DEFAULT_PROXY_IMAGE,
  httpPort: 80,
  httpsPort: 443,
  reloadGraceMs: 3_600_000,
  oldWorkersMax: 10,
  hasAccessLog: true,
  constraints: [],
};

const port = z.int().min(1).max(65_535);

/** A field that is left out keeps its value. `ACME: false` turns automatic certificates off. */
export const ingressRequestSchema = z.strictObject({
  Image: z.string().min(1).max(1_000).optional(),
  HTTPPort: port.optional(),
  HTTPSPort: port.optional(),
  ReloadGraceSeconds: z.int().min(1).max(RELOAD_GRACE_SECONDS_MAX).optional(),
  MaxOldWorkers: z.int().min(1).max(OLD_WORKERS_MAX).optional(),
  TrustedProxies: z.array(z.string().max(100)).max(RANGES_MAX).optional(),
  ProxyProtocol: z.boolean().optional(),
  StopNoticeSeconds: z.int().min(0).max(STOP_NOTICE_SECONDS.max).optional(),
  AccessLog: z.boolean().optional(),
  Constraints: z.array(z.string().max(1_000)).max(50).optional(),
  ACME: z
    .union([
      z.literal(false),
      z.strictObject({
        Email: z.string().max(254).optional(),
        Directory: z.string().max(1_000).optional(),
        CA: z.string().max(CA_LENGTH_MAX).optional(),
        EABKeyID: z.string().optional(),
        EABKey: z.string().optional(),
      }),
    ])
    .optional(),
  Restart: z.boolean().optional(),
});
export type IngressRequest = z.infer<typeof ingressRequestSchema>;

function refuse(problem: string): never {
  throw new ClusterError("invalid-argument", `Cannot enable ingress: ${problem}`);
}

function mergeTrust(request: IngressRequest, current: IngressSettings): Partial<IngressSettings> {
  const { TrustedProxies: ranges = current.trustedProxies ?? [], ProxyProtocol } = request;
  const wrong = ranges.find((text) => !parseRange(text));
  if (wrong !== undefined)
    refuse(
      `the trusted proxy ${JSON.stringify(wrong)} is not an address or range: use values such as ${RANGE_EXAMPLES}`,
    );
  const mistyped = mistypedRange(ranges, current.trustedProxies);
  if (mistyped) refuse(`the trusted proxy ${mistyped}`);
  if (ranges.length === 0 && ProxyProtocol)
    refuse("only trusted proxies can use the PROXY protocol: name them with --trusted-proxy");
  if (ranges.length === 0) return {};
  const hasProxyProtocol = ProxyProtocol ?? current.hasProxyProtocol;
  return { trustedProxies: [...new Set(ranges)], ...(hasProxyProtocol && { hasProxyProtocol }) };
}

/** @throws {ClusterError} with code `invalid-argument` if the result is not valid. */
export function mergeSettings(request: IngressRequest, current = DEFAULTS): IngressSettings {
  const { ReloadGraceSeconds } = request;
  const acme = mergeAcme(request.ACME, current.acme);
  const settings: IngressSettings = {
    image: request.Image ?? current.image,
    httpPort: request.HTTPPort ?? current.httpPort,
    httpsPort: request.HTTPSPort ?? current.httpsPort,
    reloadGraceMs:
      ReloadGraceSeconds === undefined ? current.reloadGraceMs : ReloadGraceSeconds * 1_000,
    oldWorkersMax: request.MaxOldWorkers ?? current.oldWorkersMax,
    ...mergeTrust(request, current),
    stopNoticeSeconds:
      request.StopNoticeSeconds ?? current.stopNoticeSeconds ?? STOP_NOTICE_SECONDS.default,
    hasAccessLog: request.AccessLog ?? current.hasAccessLog,
    constraints: request.Constraints ?? current.constraints,
    ...(acme && { acme }),
  };
  if (settings.httpPort === settings.httpsPort) {
    refuse(`HTTP and HTTPS cannot share port ${settings.httpPort}: choose different ports`);
  }
  return settings;
}

function mergeAcme(
  request: IngressRequest["ACME"],
  current: AcmeSettings | undefined,
): AcmeSettings | undefined {
  if (request === undefined) return current;
  if (request === false) return undefined;
  const email = request.Email ?? current?.email;
  if (email === undefined) refuse("ACME needs a contact address: pass --acme-email");
  if (!EMAIL.test(email)) refuse(`${JSON.stringify(email)} is not an email address`);
  const directoryUrl = request.Directory ?? current?.directoryUrl ?? LETS_ENCRYPT_DIRECTORY;
  const url = URL.parse(directoryUrl);
  if (url?.protocol !== "https:" || url.username !== "" || url.password !== "") {
    refuse(
      `the ACME directory ${JSON.stringify(directoryUrl)} is not an https:// URL without credentials`,
    );
  }
  // A root that was given for one CA must not be trusted for the next.
  const kept = directoryUrl === current?.directoryUrl ? current.caPem : undefined;
  const caPem = request.CA === undefined ? kept : certificatesIn(request.CA);
  const binding = directoryUrl === current?.directoryUrl ? current.binding : undefined;
  return {
    email,
    directoryUrl,
    ...(caPem === undefined ? {} : { caPem }),
    ...(binding && { binding }),
  };
}

/** Returns only the certificates, so that a private key in the same file is not stored. */
function certificatesIn(text: string): string {
  const blocks = text.match(PEM_CERTIFICATE) ?? [];
  if (blocks.length === 0) refuse("the ACME CA file contains no certificate: pass a PEM file");
  return blocks
    .map((block, index) => {
      try {
        const base64 = block.replace(/-----[A-Z ]+-----/g, "");
        return new X509Certificate(Buffer.from(base64, "base64")).toString();
      } catch {
        return refuse(`certificate ${index + 1} in the ACME CA file is damaged: export it again`);
      }
    })
    .join("");
}

/** A load balancer may run on a node, so trusting one is not refused. */
export function trustWarnings(view: ClusterView): string[] {
  // HAProxy also compares an IPv4 address with IPv6 ranges.
  const mapped = (text: string) => {
    const range = parseRange(text);
    return range ? asIpv6(range) : [];
  };
  const ranges = (view.cluster()?.ingress?.trustedProxies ?? []).flatMap(mapped);
  const isTrusted = (address: { first: bigint }) =>
    ranges.some(
      ({ first, prefixLength }) => (address.first ^ first) >> BigInt(128 - prefixLength) === 0n,
    );
  const nodes = view.nodes().filter(({ dataPathAddr, description }) => {
    const { addresses4 = [], addresses6 = [], publicAddr = "" } = description ?? {};
    return [dataPathAddr, publicAddr, ...addresses4, ...addresses6].flatMap(mapped).some(isTrusted);
  });
  if (nodes.length === 0) return [];
  return [
    `The trusted proxies include ${listText(nodes.map(nodeName), 5)}, whose containers can then pass any allow list: name only the load balancer's addresses with --trusted-proxy`,
  ];
}

export function settingsInfo({ acme, ...settings }: IngressSettings): IngressSettingsInfo {
  return {
    Image: settings.image,
    HTTPPort: settings.httpPort,
    HTTPSPort: settings.httpsPort,
    ReloadGraceSeconds: settings.reloadGraceMs / 1_000,
    MaxOldWorkers: settings.oldWorkersMax,
    TrustedProxies: settings.trustedProxies ?? [],
    ProxyProtocol: settings.hasProxyProtocol === true,
    StopNoticeSeconds: settings.stopNoticeSeconds ?? 0,
    AccessLog: settings.hasAccessLog,
    Constraints: settings.constraints,
    ACME: acme
      ? {
          Email: acme.email,
          Directory: acme.directoryUrl,
          ...(acme.caPem === undefined ? {} : { CA: acme.caPem }),
          ...(acme.binding && { HasEAB: true }),
        }
      : false,
  };
}
