/** Parses the labels that give a route its rules, and the secrets with the users of basic authentication. */
import { RESPONSE_HEADERS, type Route, type RouteRules } from "../objects/ingress.ts";
import { parseRange, RANGE_EXAMPLES, RANGES_MAX } from "./ranges.ts";

export type RuleField = "allow" | "basic-auth" | "headers" | "strip-prefix";
type Invalid = (field: RuleField, expected: string, value?: string) => string;

export const HEADERS_LENGTH_MAX = 4_000;
export const HEADER_VALUE = /^[!-~][ -~]*$/;
const USERS_MAX = 200;
const USER_LENGTH_MAX = 512;
/** The formats of htpasswd, which the proxy cannot check. */
const PASSWORD_HASH = /^(?:\$(?:apr1|2[abxy]?|[156y]|argon2\w*)\$|\{S?SHA\})/;
/** A proxy of 0.3.0 ignores rules. It accepts a route below this path, but refuses every request for one. */
const SEALED_PATH = "/..";

/** Reports whether the route refuses some clients. */
export const isProtected = ({ rules }: Route) => (rules?.allow ?? rules?.auth) !== undefined;

/** Reports whether `prefix` is one or more of the path's first segments. */
export const isPrefixOf = (path: string, prefix: string) =>
  prefix.length > 1 && `${path}/`.startsWith(`${prefix}/`);

/** Returns a function that gives empty rules to the routes which another spelling of a protected path could match. */
export function markRules(all: readonly Route[]): (route: Route) => Route {
  const hosts = new Set(all.filter(isProtected).map(({ host }) => host));
  return (route) => (hosts.has(route.host) && !route.rules ? { rules: {}, ...route } : route);
}

export const missingUsersProblem = (route: string, nodes: string) =>
  `Route ${route} answers with 503 on ${nodes}, because its users have not arrived: wait if that proxy is being replaced, or check that the secret in its label basic-auth exists`;

/** A deployment names each version of a secret after its digest. */
const withoutDigest = (name: string) => name.replace(/-[\da-f]{10}$/, "");

/** Moves the former routes to the next version of their secret, which may revoke passwords. */
export function withCurrentUsers(former: readonly Route[], wanted: readonly Route[]): Route[] {
  const secretsOf = (routes: readonly Route[]) =>
    new Set(routes.flatMap(({ rules }) => rules?.auth ?? []));
  const [before, after] = [secretsOf(former), secretsOf(wanted)];
  const added = new Map([...after.difference(before)].map((it) => [withoutDigest(it), it]));
  return former.map((route) => {
    const { auth: own } = route.rules ?? {};
    const auth = own && !after.has(own) && added.get(withoutDigest(own));
    return auth ? { ...route, rules: { ...route.rules, auth } } : route;
  });
}

/**
 * Returns the route in the form that nodes of any version may get. It cannot be left out for those of 0.3.0, which
 * would then cut the requests in flight to its tasks.
 */
export const sealRoute = (route: Route): Route =>
  route.rules ? { ...route, path: SEALED_PATH + (route.path === "/" ? "" : route.path) } : route;

export const unsealRoute = (route: Route): Route =>
  route.path === SEALED_PATH || route.path.startsWith(`${SEALED_PATH}/`)
    ? { ...route, path: route.path.slice(SEALED_PATH.length) || "/" }
    : route;

/** Returns the rules, or an error message. */
export function parseRules(
  values: Partial<Record<RuleField, string>>,
  { path, stack }: { path: string; stack: string },
  invalid: Invalid,
): RouteRules | string {
  const { "basic-auth": secret, "strip-prefix": strips = "false" } = values;
  const allow = values.allow?.split(/[\s,]+/, RANGES_MAX + 1);
  if (allow && allow.length > RANGES_MAX)
    return invalid("allow", `a list of at most ${RANGES_MAX} ranges: use larger ones`);
  const wrong = allow?.find((text) => !parseRange(text));
  if (wrong !== undefined)
    return invalid("allow", `an address or range: use values such as ${RANGE_EXAMPLES}`, wrong);
  // The value is not quoted, because it may be the password itself.
  if (secret !== undefined && !/^[\w.-]{1,200}$/.test(secret))
    return invalid("basic-auth", "the name of a secret: put USER:PASSWORD in a secret", "…");
  const prefix = strips === "true" ? path : strips.replace(/^(\/.+)\/$/, "$1");
  if (strips !== "true" && strips !== "false" && !isPrefixOf(path, prefix))
    return invalid("strip-prefix", `true, false or the first segments of the route's path ${path}`);
  if (strips === "true" && path === "/")
    return invalid("strip-prefix", "possible without a path: add the route's label path");
  const headers = values.headers === undefined ? undefined : parseHeaders(values.headers, invalid);
  if (typeof headers === "string") return headers;
  return {
    ...(allow && { allow }),
    ...(secret !== undefined && { auth: `${stack}/${secret}` }),
    ...(headers && { headers }),
    ...(strips !== "false" && { stripsPrefix: prefix === path || prefix }),
  };
}

function parseHeaders(text: string, invalid: Invalid): Record<string, string> | string {
  if (text.length > HEADERS_LENGTH_MAX)
    return invalid("headers", `at most ${HEADERS_LENGTH_MAX} characters long: shorten it`);
  const headers: Record<string, string> = {};
  for (const line of text.split(/\s*\n\s*/)) {
    const [, written = "", value = ""] = /^([\w-]+):[ \t]*(.*)$/.exec(line) ?? [];
    const name = written.toLowerCase();
    // YAML folds the lines of a plain or `>` scalar into one.
    const isFolded = RESPONSE_HEADERS.some((it) => value.toLowerCase().includes(` ${it}:`));
    if (!HEADER_VALUE.test(value) || isFolded)
      return invalid("headers", 'a header: write one "Name: value" on each line, in ASCII', line);
    if (!RESPONSE_HEADERS.includes(name))
      return invalid("headers", `supported: use ${RESPONSE_HEADERS.join(", ")}`, written);
    if (name in headers) return invalid("headers", "unique: join its values", written);
    headers[name] = value;
  }
  return headers;
}

/** Returns the `USER:PASSWORD` lines of a secret, or what is wrong with it. The message quotes none of its text. */
export function parseUsers(text: string): string[] | string {
  const users: string[] = [];
  for (const [at, line] of text.split(/\r\n?|\n/).entries()) {
    if (line.trim() === "" || line.startsWith("#")) continue;
    const [, password] = /^[^:\p{Cc}]+:(\P{Cc}+)$/u.exec(line.trim()) ?? [];
    if (password === undefined || line.length > USER_LENGTH_MAX)
      return `line ${at + 1} is not USER:PASSWORD of at most ${USER_LENGTH_MAX} characters`;
    if (PASSWORD_HASH.test(password))
      return `line ${at + 1} has a password's hash: write the password itself`;
    if (users.push(line.trim()) > USERS_MAX) return `it has more than ${USERS_MAX} users`;
  }
  return users.length > 0 ? users : "it has no user: write one USER:PASSWORD on each line";
}
