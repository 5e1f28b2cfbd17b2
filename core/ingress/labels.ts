/**
 * Parses a service's `shoal.ingress.*` labels into routes. The values end up in the proxy's configuration, so each must
 * match a narrow pattern.
 */
import { type Route, ROUTE_PROTOCOLS, TLS_MODES } from "../objects/ingress.ts";
import type { Labels } from "../objects/object-meta.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { parseRules } from "./rules.ts";

export const ROUTE_LABELS = {
  host: "shoal.ingress.host",
  path: "shoal.ingress.path",
  port: "shoal.ingress.port",
  protocol: "shoal.ingress.protocol",
  tls: "shoal.ingress.tls",
  allow: "shoal.ingress.allow",
  "basic-auth": "shoal.ingress.basic-auth",
  headers: "shoal.ingress.headers",
  "redirect-from": "shoal.ingress.redirect-from",
  "strip-prefix": "shoal.ingress.strip-prefix",
} as const;
type Field = keyof typeof ROUTE_LABELS;

const PREFIX = ROUTE_LABELS.host.slice(0, -"host".length);
export const ROUTES_PER_SERVICE_MAX = 1_000;
const DEFAULT_PORT = 80;
const HOST_LENGTH_MAX = 253;
const PATH_LENGTH_MAX = 200;
/** An error message quotes at most this much of a value. */
const QUOTED_LENGTH_MAX = 80;
/** Each hostname's route stores its rules, and every node gets them. */
const RULES_BYTES_MAX = 256 * 1024;
const FIELDS = Object.keys(ROUTE_LABELS);
const LABEL_SUFFIX = new RegExp(`^(?:([a-z0-9][a-z0-9_-]{0,62})\\.)?(${FIELDS.join("|")})$`);
const DNS_LABEL = /^[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?$/;
const PATH = /^(?:\/[\w~.-]+)+$/;
const CHALLENGE_PATH = "/.well-known/acme-challenge";

/** The labels that describe one route, or several routes that differ only in their hostname. */
export type Group = { prefix: string; values: Partial<Record<Field, string>> };

/** The parts of a service spec that routes depend on. */
export type RoutedSpec = {
  Labels?: Labels;
  EndpointSpec?: { Ports?: { Protocol?: string; TargetPort: number }[] };
};

export type DeclaredRoutes = { routes: Route[]; problems: string[] };

export function isRouteLabel(label: string): boolean {
  return label.startsWith(PREFIX);
}

export function hasRouteLabels(labels: Labels | undefined): boolean {
  for (const label in labels) if (isRouteLabel(label)) return true;
  return false;
}

/** Returns the valid routes, and a message for each group of labels that was left out. */
export function declaredRoutes(spec: RoutedSpec): DeclaredRoutes {
  const problems: string[] = [];
  const routes = new Map<string, Route>();
  let rulesBytes = 0;
  for (const group of groupsOf(spec.Labels ?? {}, problems)) {
    const parsed = parseGroup(group, spec);
    if (typeof parsed === "string") {
      problems.push(parsed);
      continue;
    }
    for (const route of parsed) {
      const name = routeName(route);
      if (routes.has(name)) problems.push(`label ${group.prefix}host: ${name} is listed twice`);
      else routes.set(name, route);
      if (route.rules) rulesBytes += JSON.stringify(route.rules).length;
    }
    if (rulesBytes > RULES_BYTES_MAX) {
      const text = `label ${group.prefix}host: the rules of all hostnames of a service can take at most ${RULES_BYTES_MAX / 1024} KiB: use a wildcard hostname, or shorter rules`;
      return { routes: [], problems: [text] };
    }
    if (routes.size > ROUTES_PER_SERVICE_MAX) {
      return { routes: [], problems: [tooMany(group)] };
    }
  }
  return { routes: [...routes.values()], problems };
}

/** Returns the valid groups of labels, each with its routes. */
export function routeGroupsOf(spec: RoutedSpec): (Group & { routes: Route[] })[] {
  return groupsOf(spec.Labels ?? {}, []).flatMap((group) => {
    const routes = parseGroup(group, spec);
    return typeof routes === "string" ? [] : { ...group, routes };
  });
}

/** Returns `host` or `host/path`, which identifies a route in the cluster. */
export function routeName({ host, path }: Pick<Route, "host" | "path">): string {
  return path === "/" ? host : host + path;
}

function groupsOf(labels: Labels, problems: string[]): Group[] {
  const groups = new Map<string, Group>();
  for (const label of Object.keys(labels).filter(isRouteLabel).sort()) {
    const [, name, field] = LABEL_SUFFIX.exec(label.slice(PREFIX.length)) ?? [];
    if (field === undefined) {
      problems.push(
        `label ${quote(label)} is unknown: use ${PREFIX}FIELD or ${PREFIX}NAME.FIELD, where FIELD is one of ${FIELDS.join(", ")}, and NAME is lower case`,
      );
      continue;
    }
    const prefix = name === undefined ? PREFIX : `${PREFIX}${name}.`;
    const group = groups.get(prefix) ?? { prefix, values: {} };
    group.values[field as Field] = (labels[label] ?? "").trim();
    groups.set(prefix, group);
  }
  return [...groups.values()];
}

function parseGroup(group: Group, spec: RoutedSpec): Route[] | string {
  const { prefix, values } = group;
  const invalid = (field: Field, expected: string, value = values[field] ?? "") =>
    `label ${prefix}${field}: ${quote(value)} is not ${expected}`;
  if (values.host === undefined) {
    return `label ${prefix}${Object.keys(values)[0]} has no effect without ${prefix}host: add that label`;
  }
  const [names = [], aliases = []] = [values.host, values["redirect-from"]].map((text) =>
    text?.split(",", ROUTES_PER_SERVICE_MAX + 1).map((name) => name.trim()),
  );
  if (names.length + aliases.length > ROUTES_PER_SERVICE_MAX) return tooMany(group);
  for (const [at, name] of [...names, ...aliases].entries()) {
    const remedy = hostRemedy(name);
    if (remedy !== undefined)
      return invalid(at < names.length ? "host" : "redirect-from", `a hostname: ${remedy}`, name);
  }
  const redirectTo = normalizeHost(names[0] ?? "");
  if (aliases.length > 0 && redirectTo.startsWith("*"))
    return invalid("host", "a target for redirects: list a hostname without a wildcard first");
  const path = parsePath(values.path ?? "/");
  if (path === undefined) {
    return invalid(
      "path",
      `a path prefix: use a value such as /api, of at most ${PATH_LENGTH_MAX} letters, digits and the characters / . _ ~ -`,
    );
  }
  if (`${path}/`.startsWith(`${CHALLENGE_PATH}/`)) {
    return invalid("path", "available: the proxy answers ACME challenges there");
  }
  const port = values.port === undefined ? defaultPort(spec) : parsePort(values.port);
  if (port === undefined) {
    return values.port === undefined
      ? `label ${prefix}port is required, because the service publishes several TCP ports`
      : invalid("port", "a port: use the number, from 1 to 65535, on which the container listens");
  }
  const protocol = ROUTE_PROTOCOLS.find((known) => known === (values.protocol ?? "http"));
  if (!protocol) return invalid("protocol", "a protocol: use http, or h2c for gRPC");
  const tls = TLS_MODES.find((known) => known === (values.tls ?? "redirect"));
  if (!tls) return invalid("tls", `a TLS mode: use one of ${TLS_MODES.join(", ")}`);
  const rules = parseRules(values, { path, stack: spec.Labels?.[STACK_LABEL] ?? "" }, invalid);
  if (typeof rules === "string") return rules;
  const route = { path, port, protocol, tls, ...(Object.keys(rules).length > 0 && { rules }) };
  const redirect = { ...(rules.headers && { headers: rules.headers }), redirectTo };
  return [
    ...names.map((name) => ({ host: normalizeHost(name), ...route })),
    ...aliases.map((name) => ({ host: normalizeHost(name), ...route, rules: redirect })),
  ];
}

function normalizeHost(text: string): string {
  return text.toLowerCase().replace(/\.$/, "");
}

/** Returns how to correct the hostname, or undefined if it is valid. */
function hostRemedy(text: string): string | undefined {
  if (text.length > HOST_LENGTH_MAX) return `use at most ${HOST_LENGTH_MAX} characters`;
  // This check comes first, because lower-casing turns some non-ASCII letters into ASCII.
  if (/[\u0080-\uffff]/.test(text)) return "write international names in Punycode (xn--…)";
  if (/[:/]/.test(text)) return "leave out the scheme, port and path";
  const parts = normalizeHost(text).split(".");
  const isWildcard = parts[0] === "*" && parts.length > 2;
  return parts.slice(isWildcard ? 1 : 0).every((part) => DNS_LABEL.test(part))
    ? undefined
    : "use names such as app.example.com or *.example.com, separated by commas";
}

function parsePath(text: string): string | undefined {
  if (text === "/") return text;
  const path = text.replace(/\/$/, "");
  const isValid =
    path.length <= PATH_LENGTH_MAX && PATH.test(path) && !/\/\.\.?(?:\/|$)/.test(path);
  return isValid ? path : undefined;
}

function parsePort(text: string): number | undefined {
  return /^[1-9]\d{0,4}$/.test(text) && Number(text) <= 65_535 ? Number(text) : undefined;
}

/** Returns the target of the service's published TCP port, 80 if there is none, or undefined if there are several. */
function defaultPort({ EndpointSpec }: RoutedSpec): number | undefined {
  const ports = (EndpointSpec?.Ports ?? []).filter(({ Protocol = "tcp" }) => Protocol === "tcp");
  const [first = DEFAULT_PORT, second] = new Set(ports.map(({ TargetPort }) => TargetPort));
  return second === undefined ? first : undefined;
}

function tooMany({ prefix }: Group): string {
  return `label ${prefix}host: a service can have at most ${ROUTES_PER_SERVICE_MAX} routes: use a wildcard hostname`;
}

function quote(text: string): string {
  const isLong = text.length > QUOTED_LENGTH_MAX;
  return JSON.stringify(isLong ? `${text.slice(0, QUOTED_LENGTH_MAX)}…` : text);
}
