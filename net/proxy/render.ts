/** Renders HAProxy's configuration and map files. Does no I/O. The output must work on HAProxy 2.6 and later. */
import { parseRange } from "../../core/ingress/ranges.ts";
import {
  HEALTH_PATH,
  type NodeIngressSettings,
  type ProxySettings,
  type ProxyUsers,
} from "../../core/objects/ingress.ts";
import { RUN_DIR, WORKER_SOCKET } from "./layout.ts";
import { type AssignedRoute, backendName, isPort, POOLS, type PoolSizes } from "./model.ts";
import { renderRules, ruleDirectives, RULES_MAP, setHexAddress } from "./rules.ts";
import { connectionTrust, requestTrust, trustDigest } from "./trust.ts";

/**
 * Maps a route's key to `BACKEND:TLS:ACME:SERVICE:PROTOCOL`. ACME is `pass` if the services answer challenges
 * themselves. The fields of its rules follow (rules.ts).
 */
export const ROUTES_MAP = "routes.map";
/** The names that have a certificate. */
export const NAMES_MAP = "names.map";
/** `thumbprint`, RELAY_FLAG and LEAVING_FLAG. */
export const FLAGS_MAP = "flags.map";
/** In the order in which they are changed: a route comes after its rules. */
export const MAPS = [FLAGS_MAP, NAMES_MAP, RULES_MAP, ROUTES_MAP] as const;
export type Maps = Record<(typeof MAPS)[number], Map<string, string>>;
/** Set in a worker just before a reload. It tells the worker that it has a successor when it is stopped. */
export const RELAY_FLAG = "relay";
/** Makes the health URL fail. */
export const LEAVING_FLAG = "leaving";
export const CERTIFICATE_LIST = "certificates.list";

const CHALLENGE_PREFIX = "/.well-known/acme-challenge/";
/** Raise this when a worker of the previous release would not enforce a rule. */
const RULES_VERSION = 3;
export const NO_BACKEND = "none";
const RELAY_IDS: Record<string, number> = { http: 101, https: 102 };
const IS_SAFE = "{ method GET HEAD OPTIONS }";

/** Single sign-on cookies and preload links exceed the defaults. The reserve is for the headers of rules. */
export const HEADER_LIMITS = ["tune.bufsize 32768", "tune.maxrewrite 5120", "tune.http.maxhdr 512"];
/** A thread's default cache holds only 16 such buffers, which costs a tenth of the CPU time. */
const BUFFER_CACHE = [".if version_atleast(3.0)", "tune.memory.hot-size 4194304", ".endif"];

/** What differs between a container and a test. */
export type Platform = {
  /** The proxy's directory, as HAProxy sees it. */
  dir: string;
  listenAddresses: readonly string[];
  /** The user and group ID of the workers. If absent, they keep the master's. */
  workerId?: number;
};

/** Everything that only a reload can change. */
export type Structure = { settings: ProxySettings; sizes: PoolSizes; platform: Platform };

/** Returns the reason why the settings cannot be rendered, or undefined if they can. */
export function settingsProblem(settings: NodeIngressSettings): string | undefined {
  const { httpPort, httpsPort, reloadGraceMs, acmeThumbprint = "none" } = settings;
  const isValid =
    isPort(httpPort) &&
    isPort(httpsPort) &&
    httpPort !== httpsPort &&
    Number.isFinite(reloadGraceMs) &&
    (settings.trustedProxies ?? []).every(parseRange) &&
    /^[\w-]{1,128}$/.test(acmeThumbprint);
  return isValid
    ? undefined
    : "ignored invalid ingress settings: run `shoal ingress enable` with valid ones";
}

/** Returns the text that identifies a structure. A worker reports it, which shows whether it needs a reload. */
export function describeStructure(structure: Structure): string {
  const { settings, sizes } = structure;
  const text = [...sections(structure, ""), ...backends({ even: 1, sticky: 1 }, [])].join("\n");
  const digest = Bun.SHA256.hash(text, "hex").slice(0, 16);
  return [
    digest,
    settings.httpPort,
    settings.httpsPort,
    sizes.even,
    sizes.sticky,
    RULES_VERSION,
    trustDigest(settings),
  ].join(" ");
}

/** Parses the result of `describeStructure`. */
export function parseDescription(description: string): {
  ports: number[];
  sizes: PoolSizes;
  trust: number;
  hasRules: boolean;
} {
  const [, http = 0, https = 0, even = 0, sticky = 0, rules, trust = 0] = description
    .split(" ")
    .map(Number);
  return {
    ports: [http, https],
    sizes: { even, sticky },
    trust,
    hasRules: rules === RULES_VERSION,
  };
}

export function renderConfig(structure: Structure, routes: readonly AssignedRoute[]): string {
  const head = sections(structure, describeStructure(structure));
  return `${[...head, ...backends(structure.sizes, routes)].join("\n")}\n`;
}

type Line = string | false;

function section(head: string, lines: Line[]): string {
  return [head, ...lines.filter((line) => line !== false)].join("\n  ");
}

function sections({ settings, platform }: Structure, description: string): string[] {
  const run = `${platform.dir}/${RUN_DIR}`;
  const { workerId } = platform;
  const graceMs = Math.min(Math.max(1, Math.round(settings.reloadGraceMs)), 2 ** 31 - 1);
  const tls = `ssl crt-list ${CERTIFICATE_LIST} strict-sni alpn h2,http/1.1`;
  const binds = (name: string, port: number, options: string): Line[] => [
    ...platform.listenAddresses.map(
      (address) => `bind ${address}:${port} v6only name ${name} ${options}`,
    ),
    `bind ${run}/relay-${name}.sock mode 666 accept-proxy name ${name} id ${RELAY_IDS[name]}`,
  ];
  return [
    "# Written by the shoal agent, which overwrites any change.",
    section("global", [
      `description ${description}`,
      "default-path config",
      `stats socket ${run}/${WORKER_SOCKET} mode 600 level admin`,
      workerId !== undefined && `uid ${workerId}`,
      workerId !== undefined && `gid ${workerId}`,
      `hard-stop-after ${graceMs}ms`,
      // HAProxy sizes its tables for the limit on open files, which some engines set to a billion.
      "fd-hard-limit 200000",
      // Otherwise another server on the same port would silently get half of the connections.
      "noreuseport",
      ...HEADER_LIMITS,
      ...BUFFER_CACHE,
      "ssl-default-bind-options ssl-min-ver TLSv1.2",
      "ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20",
    ]),
    section("defaults", [
      "mode http",
      "timeout connect 3s",
      "timeout http-request 15s",
      "timeout http-keep-alive 2m",
      "timeout client 1h",
      "timeout server 1h",
      "timeout tunnel 1h",
      "timeout client-fin 30s",
      "option clitcpka",
      "clitcpka-idle 60s",
      // Closing an idle connection at a reload would lose a request that the client is just sending.
      "option idle-close-on-response",
      "retries 3",
      "option redispatch 1",
      "retry-on conn-failure empty-response",
    ]),
    section("frontend ingress", [
      ...binds("http", settings.httpPort, ""),
      ...binds("https", settings.httpsPort, tls),
      ...(settings.hasAccessLog
        ? accessLog(settings.trustedProxies ? "%[var(txn.client)]" : "%ci")
        : []),
      ...requestRules(settings),
    ]),
    ...["http", "https"].map((name) =>
      section(`backend relay-${name}`, [
        // The other side logs the request, unless it closes the connection without a response.
        "http-response set-log-level silent",
        "retry-on conn-failure",
        // Each request needs a connection of its own: see `needsGuard`.
        "option http-server-close",
        "use-server h2 if { var(txn.route),field(5,:) -m str h2c }",
        "use-server h2 if { stopping } { req.hdr(content-type) -m beg application/grpc }",
        `server h1 ${run}/relay-${name}.sock send-proxy-v2`,
        `server h2 ${run}/relay-${name}.sock send-proxy-v2 proto h2 max-reuse 0 weight 0`,
      ]),
    ),
    section(`backend ${NO_BACKEND}`, [
      'http-request return status 404 content-type text/plain string "No route matches this hostname and path.\\n"',
    ]),
  ];
}

/** The query string is left out, because it often contains credentials. */
const accessLog = (client: string) => [
  "log stdout len 4096 format raw local0",
  "option dontlognull",
  `log-format "client=${client} host=%[var(txn.host),url_enc] method=%HM path=%{+Q,+E}HPO status=%ST bytes=%B ms=%Ta service=%[var(txn.route),field(4,:)] task=%si:%sp protocol=%HV end=%ts"`,
];

/** CGI, PHP and WSGI do not distinguish `_` from `-` in a header's name. */
export const REMOVE_FORWARDING_HEADERS = [
  "forwarded",
  "x-forwarded -m beg",
  "x_forwarded -m beg",
  "x-real-ip",
].map((name) => `http-request del-header ${name}`);

function requestRules(settings: ProxySettings): string[] {
  const { httpsPort, trustedProxies } = settings;
  const flag = (name: string) => `str(${name}),map(${FLAGS_MAP})`;
  const wildcard = `var(txn.host),regsub('"^[a-z0-9_-]+[.]"','"*."')`;
  const lookUp = `concat(,txn.path,/),map_beg(${ROUTES_MAP})`;
  // A client that has reached port 80 of another proxy does not use the nodes' ports.
  const port =
    trustedProxies && settings.httpPort !== 80
      ? `%[var(txn.port),sub(80),iif(:${httpsPort},)]`
      : `:${httpsPort}`;
  const httpsUrl = `https://%[var(txn.host)]${httpsPort === 443 ? "" : port}%[pathq]`;
  // If a reused connection to a task ends without a response, HAProxy tells the client to repeat the request, and no
  // setting prevents that. Seen through a new connection to the relay, it is a 502. A stopping worker has no relay.
  const needsGuard = `!${IS_SAFE} !is_relayed !{ stopping }`;
  // The listeners are named after their scheme.
  const scheme = trustedProxies ? "var(txn.scheme)" : "so_name";
  const client = trustedProxies ? "var(txn.client)" : "var(sess.address)";
  return [
    `acl is_plain ${scheme} -m str http`,
    `acl is_challenge path_beg ${CHALLENGE_PREFIX}`,
    `acl is_token path_reg ^${CHALLENGE_PREFIX}[A-Za-z0-9_-]{1,128}$`,
    `acl has_certificate var(txn.host),map(${NAMES_MAP}) -m found`,
    `acl has_certificate ${wildcard},map(${NAMES_MAP}) -m found`,
    `acl has_successor ${flag(RELAY_FLAG)} -m found`,
    `acl is_relayed so_id ${Object.values(RELAY_IDS).join(" ")}`,
    // This is decided once. If the worker began to stop in between, a request would skip both its rules and the relay.
    "acl choose_relay so_name,set-var(txn.relay) -m found",
    ...connectionTrust(settings),
    // Formatting an address is slow, so a connection's own is formatted once.
    "tcp-request session set-var(sess.address) src,concat()",
    ...(trustedProxies ? [] : [`tcp-request session ${setHexAddress("sess.hex")}`]),
    `monitor-uri ${HEALTH_PATH}`,
    `monitor fail if { ${flag(LEAVING_FLAG)} -m found }`,
    ...requestTrust(settings),
    // A replaced worker's routes are frozen, so it hands new requests to the current worker.
    "http-request allow if { stopping } has_successor choose_relay",
    // A slash in the hostname, or a dot segment in the path, would let a request leave its route's prefix.
    "http-request set-var(txn.host) req.fhdr(host),field(1,:/),lower,rtrim(.)",
    "http-request deny deny_status 400 if { path_sub .. %2 } { path_reg -i (/|%2f)([.]|%2e){2}(/|%2f|;|$) }",
    "http-request set-var(txn.path) path",
    `http-request set-var(txn.route) var(txn.host),${lookUp}`,
    `http-request set-var(txn.route) ${wildcard},${lookUp} unless { var(txn.route) -m found }`,
    `http-request return status 200 content-type text/plain lf-string "%[path,field(4,/)].%[${flag("thumbprint")}]" if is_challenge is_token { ${flag("thumbprint")} -m found } !{ var(txn.route),field(3,:) -m str pass }`,
    `http-request redirect location ${httpsUrl} code 308 if is_plain { var(txn.route),field(2,:) -m str redirect } !is_challenge has_certificate`,
    `http-request allow if ${needsGuard} choose_relay`,
    ...(trustedProxies ? ["http-request set-src var(txn.client) if is_trusted"] : []),
    ...REMOVE_FORWARDING_HEADERS,
    `http-request add-header x-real-ip %[${client}]`,
    `http-request add-header x-forwarded-for %[${client}]`,
    `http-request add-header x-forwarded-proto %[${scheme}]`,
    "http-request add-header x-forwarded-host %[req.fhdr(host)]",
    `http-request add-header x-forwarded-port %[${trustedProxies ? "var(txn.port)" : "dst_port"}]`,
    ...ruleDirectives(httpsUrl, `%[${scheme}]`, trustedProxies !== undefined),
    "use_backend relay-%[so_name] if { var(txn.relay) -m found }",
    "use_backend %[var(txn.route),field(1,:)]",
    `default_backend ${NO_BACKEND}`,
  ];
}

function backends(sizes: PoolSizes, routes: readonly AssignedRoute[]): string[] {
  const routeOf = new Map(routes.map((route) => [route.backend, route]));
  return POOLS.flatMap((pool) =>
    Array.from({ length: sizes[pool] }, (_, index) => {
      const name = backendName(pool, index);
      const route = routeOf.get(name);
      return section(`backend ${name}`, [
        ...(pool === "sticky"
          ? ["balance source", "hash-type consistent"]
          : ["balance roundrobin"]),
        // A task may have processed a request that it did not answer.
        `http-request disable-l7-retry unless ${IS_SAFE}`,
        // Such a request is the first on its relay connection, so it opens a new one, which would only fill the pool.
        `http-request set-header connection close unless ${IS_SAFE}`,
        ...[...(route ? serversOf(route) : [])].map(([id, options]) => `server ${id} ${options}`),
      ]);
    }),
  );
}

/** Returns the address and options of each of the route's servers, by name. */
export function serversOf({ addresses, port, protocol, pool }: AssignedRoute): Map<string, string> {
  const ids = new Set<number>();
  // Consistent hashing places a server by its ID, which must therefore be the same on all nodes.
  const idOf = (name: string) => {
    let id = (Bun.hash.crc32(name) >>> 2) + 1;
    while (ids.has(id)) id += 1;
    ids.add(id);
    return id;
  };
  return new Map(
    addresses.map((address) => {
      const name = `${address}-${port}-${protocol}`;
      const options = [
        `${address}:${port}`,
        // Servers that are added at run time have no idle connections by default.
        "pool-max-conn -1 pool-purge-delay 5s",
        ...(protocol === "h2c" ? ["proto h2"] : []),
        ...(pool === "sticky" ? [`weight 16 id ${idOf(name)}`] : []),
      ];
      return [name, options.join(" ")];
    }),
  );
}

/** Returns the contents of the maps. `names` are the names that have a certificate. */
export function renderMaps(
  routes: readonly AssignedRoute[],
  names: readonly string[],
  thumbprint: string | undefined,
  users: ReadonlyMap<string, ProxyUsers>,
): Maps {
  const rules = renderRules(routes, users);
  const tlsHosts = new Set(routes.filter(({ tls }) => tls !== "off").map(({ host }) => host));
  const acmeOf = (host: string) => (tlsHosts.has(host) ? "answer" : "pass");
  // Every hostname gets an entry for `/`, so that its other paths do not fall through to a wildcard route.
  const entries = new Map(
    routes.map(({ host }) => [`${host}/`, `${NO_BACKEND}:off:${acmeOf(host)}:-`]),
  );
  for (const route of routes) {
    const { key, backend, tls, host, serviceName, protocol } = route;
    entries.set(
      key,
      `${backend}:${tls}:${acmeOf(host)}:${serviceName}:${protocol}${rules.fieldsOf(route)}`,
    );
  }
  return {
    [ROUTES_MAP]: entries,
    [RULES_MAP]: rules.entries,
    [NAMES_MAP]: new Map(names.map((name) => [name, "1"])),
    [FLAGS_MAP]: new Map(thumbprint === undefined ? [] : [["thumbprint", thumbprint]]),
  };
}

/** Returns the backend of each route in the contents of ROUTES_MAP. */
export function backendsIn(routesMap: ReadonlyMap<string, string>): Map<string, string> {
  return new Map([...routesMap].map(([key, value]) => [key, value.slice(0, value.indexOf(":"))]));
}
