/** The settings and routes of the HTTP ingress (agent/features/ingress/routes/DESIGN.md). */

/** The name of the global service that runs the proxy. */
export const PROXY_SERVICE_NAME = "shoal-ingress";
/** Marks the proxy's service. Users cannot set it. */
export const PROXY_LABEL = "shoal.ingress-proxy";

/** The directory in which a node's agent and its proxy exchange files. Only root may enter it. */
export const PROXY_DIR = "/run/shoal/proxy";

export const RELOAD_GRACE_SECONDS_MAX = 7 * 86_400;
export const OLD_WORKERS_MAX = 100;
/** A node keeps its certificates for only a minute after its proxy is due to stop. */
export const STOP_NOTICE_SECONDS = { default: 10, max: 45 };
/** Every proxy answers this path for any hostname, with 503 once it is about to stop. */
export const HEALTH_PATH = "/.well-known/shoal/health";

/** How a route treats plain HTTP. `off` also means that the route needs no certificate. */
export const TLS_MODES = ["redirect", "optional", "off"] as const;
/** The protocol between the proxy and the tasks. `h2c` is HTTP/2 without TLS, which gRPC needs. */
export const ROUTE_PROTOCOLS = ["http", "h2c"] as const;

/** Sends the requests for a hostname and path to a port of a service's tasks. */
export type Route = {
  /** A lower-case ASCII hostname. A leading `*.` matches exactly one label. An exact hostname takes precedence. */
  host: string;
  /** A prefix of whole path segments without a trailing slash, or `/`. The longest prefix wins. */
  path: string;
  port: number;
  protocol: (typeof ROUTE_PROTOCOLS)[number];
  tls: (typeof TLS_MODES)[number];
  /** Empty if only another path of the hostname is protected. A proxy that does not know a rule serves no such route. */
  rules?: RouteRules;
};

export const isAuthLabel = (label: string) =>
  /^shoal\.ingress\.(?:[^.]+\.)?basic-auth$/.test(label);

export type RouteRules = {
  /** The addresses and ranges of the clients that may use the route. */
  allow?: string[];
  /** `STACK/NAME` of the secret with the users of basic authentication. */
  auth?: string;
  /** Values of RESPONSE_HEADERS. */
  headers?: Record<string, string>;
  /** The hostname to which all requests are redirected. */
  redirectTo?: string;
  /** True removes the route's path. A string is a shorter prefix of it, in whole segments. */
  stripsPrefix?: true | string;
};

/** HAProxy takes a header's name only from its configuration. The maps depend on the order, so add at the end. */
export const RESPONSE_HEADERS: readonly string[] = [
  "strict-transport-security",
  "x-content-type-options",
  "x-frame-options",
  "referrer-policy",
  "x-robots-tag",
  "cache-control",
  "access-control-allow-origin",
  "cross-origin-embedder-policy",
  "cross-origin-opener-policy",
  "cross-origin-resource-policy",
  "permissions-policy",
  "content-security-policy",
  "content-security-policy-report-only",
];

/** The allocator's decision on the routes that a service's labels declare. */
export type ServiceRouting = {
  /** The stack for which the routes were granted, or an empty string. */
  owner: string;
  routes: Route[];
  /** Why other routes were left out. */
  problems?: string[];
  /** True while a route keeps its former port or protection, because the tasks still need it. */
  hasFormerPort?: true;
  /** By name, the declared ports of the routes that keep a former one. */
  awaitedPorts?: Record<string, number>;
  /**
   * The first address of each task that gets none of a route's requests during an update. A key is a `targetKey`, or
   * the names of routes, separated by spaces. `lookupByRoute` reads it.
   */
  skipped?: Record<string, string[]>;
  /** The routes of outdated tasks, if any version has a protected one. */
  former?: FormerRoutes[];
  /** `routes` without the former protections, if they have any. */
  granted?: Route[];
  /** The paths below `routes` that other services protect, each as a route of this service. */
  shields?: Route[];
  /** By name, the routes that stay for now although their labels were removed. */
  keptUntilMs?: Record<string, number>;
  /** The names of those that the service never declared, and that continue its route above a new path. */
  splits?: string[];
  /** The routes that are granted, and that their former services keep until the tasks serve them. */
  awaited?: Route[];
  /** True while another service waits to replace this one, and so decides on the protection of its routes. */
  isRetiring?: true;
};

/** Protections that a service's own labels do not give it (core/allocator/held-protection.ts). */
export type HeldProtection = {
  /** Those that stay in force for the present spec. */
  held?: Route[];
  /** A later revision of the stack ends them, if it lists the service. */
  revision?: number;
  /** Those that a rollback brings back. */
  earlier?: { specVersion: number; routes: Route[] }[];
};

export type FormerRoutes = {
  /** Those of the tasks. Empty in the entry for the held protections, which apply to all. */
  specVersions: number[];
  /** Empty if none was protected, and there were no shields. */
  routes: Route[];
  shields?: Route[];
  /** True if a route of any service has a protection because of these. */
  isNeeded?: true;
};

export type AcmeSettings = {
  email: string;
  directoryUrl: string;
  /** Root certificates to trust for `directoryUrl`, in addition to the system's. */
  caPem?: string;
  /** The external account binding. `revision` changes with its values, but not when the key is encrypted again. */
  binding?: { keyId: string; sealedKey: string; revision: string };
};

/** The part of the settings that nodes need. */
export type ProxySettings = {
  httpPort: number;
  httpsPort: number;
  /** How long a replaced proxy worker may keep its open connections, such as WebSockets. */
  reloadGraceMs: number;
  /** The most replaced workers that may exist at a time. */
  oldWorkersMax: number;
  hasAccessLog: boolean;
  /** The addresses and ranges that may name a request's client and scheme. */
  trustedProxies?: string[];
  /** True if these begin each connection with the PROXY protocol. */
  hasProxyProtocol?: true;
};

/** Present in the cluster object while ingress is enabled. */
export type IngressSettings = ProxySettings & {
  image: string;
  /** How long the health URL fails before a proxy stops. */
  stopNoticeSeconds?: number;
  /** Placement constraints of the proxy's service. */
  constraints: string[];
  /** Absent if the cluster uses only certificates that users supply. */
  acme?: AcmeSettings;
};

/** Sent to nodes with their settings while ingress is enabled. */
export type NodeIngressSettings = ProxySettings & {
  /** The thumbprint of the ACME account key, with which any proxy can answer an HTTP-01 challenge. */
  acmeThumbprint?: string;
};

/** A certificate as the proxy needs it. `pem` contains the chain and the private key. */
export type ProxyCertificate = { id: string; names: string[]; pem: string };
/** The users of `RouteRules.auth`: the HMAC-SHA256 of each one's encoded credentials. `key` is base64. */
export type ProxyUsers = { id: string; auth: string; key: string; digests: string[] };
/** What only the nodes with a proxy receive. */
export type ProxySecret = ProxyCertificate | ProxyUsers;

/** Returns the wildcard that covers the hostname. */
export const wildcardOf = (host: string) => host.replace(/^[^.]+/, "*");

/** Reports whether a route's hostname or a certificate's name covers `host`. */
export function coversHost(name: string, host: string): boolean {
  if (name === host) return true;
  return name.startsWith("*.") && host.slice(host.indexOf(".")) === name.slice(1);
}

/** The first route to a port and protocol, with the others that a node must probe there. */
export type RouteTarget = Route & { others?: Route[] };

/** Nodes whose proxies went out of reach together, and the addresses that the tasks of routes had then. */
export type StaleProxies = { nodeIds: string[]; addresses: string[] };
