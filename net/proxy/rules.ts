/**
 * Enforces the routes' rules. The configuration is the same for all rules: a route's entry names entries of RULES_MAP,
 * whose keys are `ID:KIND:REST`. An ID is a digest of the rule, so a new route entry changes all rules at once.
 */
import { prefixOf } from "../../core/ingress/former-pages.ts";
import { asIpv6, MAPPED_IPV4, parseRange, type Range } from "../../core/ingress/ranges.ts";
import { isProtected } from "../../core/ingress/rules.ts";
import { type ProxyUsers, RESPONSE_HEADERS, type Route } from "../../core/objects/ingress.ts";

export const RULES_MAP = "rules.map";
/** These follow the first five fields of a route's entry, up to its last rule. The cheap ones come first. */
const FIELDS = ["headers", "allow", "redirect", "strip", "paths", "auth"] as const;
const FIRST_FIELD = 6;
/** A request that has read a route's former entry still needs its rules. */
const RETIRED_MS = 5_000;

export const hasRuleFields = (entry = "") => entry.split(":").length >= FIRST_FIELD;
export const isProtectedEntry = (entry: string) =>
  (["allow", "auth"] as const).some((it) => entry.split(":")[FIRST_FIELD - 1 + FIELDS.indexOf(it)]);

/** It has 96 bits in few characters, because HAProxy scans them for each field that it reads. */
const idOf = (rule: unknown) => Bun.SHA256.hash(JSON.stringify(rule), "base64url").slice(0, 16);
/** What `plainPath` makes of a route's own path. */
const plain = (path: string) =>
  path
    .toLowerCase()
    .replaceAll(/\.+(?=\/|$)/g, "")
    .replaceAll(/\/+/g, "/")
    .replace(/\/$/, "");

/** Reports whether the route answers with 503, because these entries of RULES_MAP lack its users. */
export const lacksUsers = ({ rules }: Route, entries: ReadonlyMap<string, string>) =>
  rules?.auth !== undefined && !entries.has(`${idOf(rules.auth)}:key:`);

/** Returns the entries of RULES_MAP, and a function that gives the end of a route's own entry. */
export function renderRules(routes: readonly Route[], users: ReadonlyMap<string, ProxyUsers>) {
  const entries = new Map<string, string>();
  const ids = new Set<string>();
  const add = <Rule>(rule: Rule | undefined, render: (rule: Rule, id: string) => string[][]) => {
    if (rule === undefined) return "";
    const id = idOf(rule);
    if (!ids.has(id))
      for (const [key = "", value = "1"] of render(rule, id)) entries.set(key, value);
    ids.add(id);
    return id;
  };
  const pathIds = new Map<string, string>();
  for (const [host, own] of Map.groupBy(routes, (it) => it.host)) {
    const { closed = [], open = [] } = Object.groupBy(
      own.filter(({ path }) => path !== "/"),
      (it) => (isProtected(it) ? "closed" : "open"),
    );
    // An open path must not lead back into a site that is protected as a whole, either.
    const isChecked = closed.length + open.length > 0 && own.some(isProtected);
    const paths = [closed, open].map((list) => list.map(({ path }) => path));
    pathIds.set(host, add(isChecked ? paths : undefined, pathEntries));
  }
  const fieldsOf = (route: Route): string => {
    const { host, rules = {} } = route;
    const fields = [
      add(rules.headers, headerEntries),
      add(rules.allow, allowEntries),
      rules.redirectTo,
      prefixOf(route),
      pathIds.get(host),
      add(rules.auth, (auth, id) => {
        const { key, digests = [] } = users.get(auth) ?? {};
        const known = digests.map((digest) => [`${id}:user:${digest.toUpperCase()}`]);
        return key === undefined ? [] : [...known, [`${id}:key:`, key]];
      }),
    ];
    return `:${fields.join(":")}`.replace(/:+$/, "");
  };
  return { entries, fieldsOf };
}

/**
 * The key is the bare ID, with which a route's rule fields begin. The first field has a bit for each header that is
 * set, because testing a bit costs less than finding a field.
 */
function headerEntries(headers: Record<string, string>, id: string): string[][] {
  const values = RESPONSE_HEADERS.map((name) => btoa(headers[name] ?? ""));
  const bits = values.reduce((sum, value, at) => sum + (value ? 2 ** at : 0), 0);
  return [[id, [bits, ...values].join(":")]];
}

/** Maps both the plain and the written form of each protected path to the plain one. */
function pathEntries([closed = [], open = []]: string[][], id: string): string[][] {
  const plains = closed.map(plain).sort((a, b) => b.length - a.length);
  const protectorOf = (path: string) =>
    plains.find((it) => path.startsWith(it) && "/.".includes(path[it.length] ?? "/"));
  return [
    // Rails and Apache take /admin.json for /admin.
    ...plains.flatMap((it) => ["/", "."].map((end) => [`${id}:plain:${it}${end}`, `${it}/`])),
    ...[...closed, ...open].flatMap((path) => {
      const protector = protectorOf(plain(path));
      return protector === undefined ? [] : [[`${id}:written:${path}/`, `${protector}/`]];
    }),
  ];
}

/** A range is at most eight prefixes of an address in hexadecimal. The kind is the address's length. */
function allowEntries(allow: string[], id: string): string[][] {
  const withMapped = (it: Range): Range[] => (it.bits === 128 ? [it] : [it, asIpv6(it)]);
  const keysOf = ({ first, prefixLength, bits }: Range) => {
    const digits = Math.ceil(prefixLength / 4);
    return Array.from({ length: 2 ** (4 * digits - prefixLength) }, (_, at) => {
      const hex = (first + (BigInt(at) << BigInt(bits - 4 * digits))).toString(16).toUpperCase();
      return `${id}:${bits / 4}:${hex.padStart(bits / 4, "0").slice(0, digits)}`;
    });
  };
  const ranges = allow.flatMap((text) => parseRange(text) ?? []);
  // The longest prefix wins, so that a range such as ::/0 admits no IPv4 client.
  const excluded = ranges.some(({ bits, first }) => bits === 128 && first === 0n)
    ? keysOf(MAPPED_IPV4).map((key) => [key, "0"])
    : [];
  return [
    ...excluded,
    ...ranges
      .flatMap(withMapped)
      .flatMap(keysOf)
      .map((key) => [key]),
  ];
}

/**
 * Returns a function that adds to `wanted` the worker's entries that must stay for now: those of rules that were just
 * replaced, and the users of a secret that the node does not have at present. It reports whether any will expire.
 */
export function createRuleKeeper() {
  let retired = new Map<string, number>();
  const idIn = (key: string) => key.split(":", 1)[0] ?? "";
  return (
    current: ReadonlyMap<string, string>,
    wanted: Map<string, string>,
    routes: readonly Route[],
  ) => {
    const [before, nowMs] = [retired, performance.now()];
    retired = new Map();
    const rendered = new Set(wanted.keys().map(idIn));
    const needed = new Set(routes.flatMap(({ rules }) => (rules?.auth ? idOf(rules.auth) : [])));
    for (const [key, value] of current) {
      const id = idIn(key);
      const sinceMs = needed.has(id) ? nowMs : (before.get(id) ?? nowMs);
      if (rendered.has(id) || nowMs - sinceMs > RETIRED_MS) continue;
      wanted.set(key, value);
      if (!needed.has(id)) retired.set(id, sinceMs);
    }
    return retired.size > 0;
  };
}

const has = (name: string) => `{ var(txn.${name}) -m found }`;
const regsub = (pattern: string, by: string) => `regsub('"${pattern}"','"${by}"',g)`;
const refuse = (status: number, text: string) =>
  `http-request return status ${status} content-type text/plain string "${text}\\n"`;
const lookUp = (kind: string, id: string, rest = "") =>
  `var(txn.${id}),concat(:${kind}:${rest && `,txn.${rest}`}),map_beg(${RULES_MAP})`;
/** Sets the variable to the client's address as the keys of allow lists have it. */
export const setHexAddress = (name: string) =>
  `set-var(${name}) src,hex,set-var(${name}),length,concat(:,${name})`;
/** Both HAProxy's arguments and the pattern need it doubled. */
const BACKSLASH = "\\".repeat(4);

/** Undoes what some server ignores: percent-encoding (twice), case, parameters, and extra slashes, dots and spaces. */
const plainPath = [
  "var(txn.path),concat(/)",
  ...[1, 2].map(() => `${regsub("(%[0-9a-fA-F]?)+([^0-9a-fA-F%])", "_\\2")},url_dec`),
  "lower",
  regsub(BACKSLASH, "/"),
  regsub("[;?#][^/]*|[[:cntrl:] ]+", ""),
].join(",");

/**
 * The other letters that a change of case turns into ASCII, and the dot that lowering a dotted I leaves.
 * Source: Unicode, CaseFolding.txt and SpecialCasing.txt.
 */
const ASCII_TWINS = {
  "": "\u0307",
  i: "\u0130|\u0131",
  k: "\u212a",
  s: "\u017f",
  ss: "\u00df|\u1e9e",
  ff: "\ufb00",
  fi: "\ufb01",
  fl: "\ufb02",
  ffi: "\ufb03",
  ffl: "\ufb04",
  st: "\ufb05|\ufb06",
};
const foldCase = Object.entries(ASCII_TWINS)
  .map(([ascii, twins]) => regsub(twins, ascii))
  .join(",");

const HEADER_CONDITIONS: Record<string, string> = {
  // Source: RFC 6797, section 7.2.
  "strict-transport-security": "!is_plain",
  // A cache would keep a brief outage, or one client's refusal.
  "cache-control": "{ status lt 400 }",
};

/** A response leaves before these positions of RESPONSE_HEADERS if it gets none of the remaining headers. */
const HEADER_EXITS = [0, 1, 4];

/**
 * The frontend's last rules. They need the ACLs `is_plain` and `has_certificate`, and `sess.hex` unless each request
 * can have another client. `httpsUrl` and `scheme` are log formats.
 */
export function ruleDirectives(httpsUrl: string, scheme: string, isPerRequest: boolean): string[] {
  const field = (name: (typeof FIELDS)[number]) =>
    `var(txn.rules),field(${FIELDS.indexOf(name) + 1},:)`;
  const read = (name: (typeof FIELDS)[number]) =>
    `http-request set-var(txn.${name},ifnotempty) ${field(name)}`;
  const hex = isPerRequest ? "txn.hex" : "sess.hex";
  const hasAllow = `{ ${field("allow")} -m len gt 0 }`;
  const misspelled = refuse(400, "This hostname has protected paths: write the path plainly.");
  return [
    `http-request allow unless { var(txn.route),field(${FIRST_FIELD},:,0),set-var(txn.rules) -m found }`,
    `http-request set-var(txn.bits) var(txn.rules),map_beg(${RULES_MAP}),set-var(txn.values),field(1,:),add(0)`,
    ...(isPerRequest ? [`http-request ${setHexAddress(hex)} if ${hasAllow}`] : []),
    `${refuse(403, "Your address is not allowed.")} if !{ ${field("allow")},concat(:,${hex}),map_beg(${RULES_MAP}) -m str 1 } ${hasAllow}${isPerRequest ? ` || ${has("unknown")} ${hasAllow}` : ""}`,
    `http-request allow unless { ${field("redirect")} -m found }`,

    ...FIELDS.slice(2).map(read),
    `http-request redirect location ${scheme}://%[var(txn.redirect)]%[req.fhdr(host),${regsub("^[^:]*|:.*[^0-9].*", "")}]%[pathq] code 308 if ${has("redirect")}`,
    `http-request redirect location ${httpsUrl} code 308 if ${has("auth")} is_plain has_certificate`,
    `${refuse(403, "This page needs HTTPS.")} if ${has("auth")} is_plain`,
    `http-request set-var(txn.key) ${lookUp("key", "auth")} if ${has("auth")}`,
    `${refuse(503, "The proxy does not have the users of this page.")} if ${has("auth")} !${has("key")}`,
    // With a second header, the task could take the request for another user's.
    `http-request set-var(txn.user) req.fhdr(authorization),word(2,' '),hmac(sha256,txn.key),hex if ${has("auth")} { req.fhdr(authorization) -m beg -i 'basic ' } { req.fhdr_cnt(authorization) eq 1 }`,
    `${refuse(401, "This page needs a password.")} hdr www-authenticate 'Basic realm="Restricted", charset="UTF-8"' if ${has("auth")} !{ ${lookUp("user", "auth", "user")} -m found }`,

    // URL parsers take what follows two slashes for a hostname.
    `${misspelled} if ${has("paths")} !{ url_reg -i '^(https?://[a-z0-9_.:-]+)?/([^/\\\\]|$)' }`,
    // Applications join Host and the path to a URL, and HAProxy 2.6 accepts a path in Host.
    `${misspelled} if ${has("paths")} { req.fhdr(host) -m reg '[^a-zA-Z0-9_.:-]' }`,
    `http-request add-header x-forwarded-prefix %[var(txn.strip)] if ${has("strip")}`,
    `http-request set-path %[var(txn.strip),concat(:,txn.path),${regsub(`^([^:]*):\\1[/${BACKSLASH}]*`, "/")}] if ${has("strip")}`,
    `http-request allow unless ${has("paths")}`,
    // Some frameworks route by these instead of the path.
    "http-request del-header '^x[-_](original|rewrite)[-_]url$' -m reg",
    `http-request set-var(txn.plain) ${plainPath} unless { var(txn.path) -m sub %00 %2500 %25%30 %250%30 }`,
    `http-request set-var(txn.plain) var(txn.plain),${foldCase} if { var(txn.plain) -m reg '[^ -~]' }`,
    `${misspelled} if !${has("plain")} || { var(txn.plain) -m sub /../ }`,
    `http-request set-var(txn.plain) var(txn.plain),${regsub("[./]*/", "/")}`,
    `http-request set-var(txn.protector) ${lookUp("plain", "paths", "plain")}`,
    `${misspelled} if ${has("protector")} !{ ${lookUp("written", "paths", "path,/")},strcmp(txn.protector) eq 0 }`,

    ...RESPONSE_HEADERS.flatMap((name, at) => [
      ...(HEADER_EXITS.includes(at)
        ? [`http-after-response allow unless { var(txn.bits) -m int ge ${2 ** at} }`]
        : []),
      `http-after-response set-header ${name} %[var(txn.values),field(${at + 2},:),b64dec] if { var(txn.bits),and(${2 ** at}) gt 0 } ${HEADER_CONDITIONS[name] ?? ""}`,
    ]),
  ];
}
