/** Parses, stores and hides the variables with which lego reaches a DNS provider. */
import { z } from "zod";
import { invalid } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { DnsZone } from "../../../../core/objects/certificate.ts";
import type { LeaderDeps } from "./leader-deps.ts";

export type Credentials = Record<string, string>;

const BYTES_MAX = 8 * 1024;
/** shoal sets these, or they would make lego print the credentials. */
const RESERVED = /^LEGO_(?:SERVER|EMAIL|PATH|EAB|PFX|CA_|DEBUG)/;
const TUNING = /_(?:TTL|TIMEOUT|INTERVAL)$|^LEGO_/;

/** @throws {ClusterError} with code `invalid-argument`. The message never contains any of the text. */
export function parseCredentials(text: string): Credentials {
  if (Buffer.byteLength(text) > BYTES_MAX)
    throw invalid(
      `The credentials file has more than ${BYTES_MAX} bytes: keep only the provider's variables`,
    );
  const credentials: Credentials = {};
  for (const [index, line] of text.split(/\r\n?|\n/).entries()) {
    if (/^\s*(?:#|$)/.test(line)) continue;
    const refuse = (remedy: string) =>
      invalid(`The credentials file is invalid in line ${index + 1}: ${remedy}`);
    const [, name, rest = ""] =
      /^(?:export +)?([A-Z][A-Z\d]*_\w+) *=(\P{Cc}*)$/u.exec(line.trim()) ?? [];
    if (name === undefined) throw refuse("use NAME=VALUE with one of the provider's variables");
    if (RESERVED.test(name)) throw refuse("remove this LEGO_ variable, which shoal controls");
    if (name in credentials) throw refuse("remove the repeated variable");
    const quoted = /^(["'])(.*)\1$/.exec(rest.trim())?.[2];
    if (quoted === undefined && /^["']| #/.test(rest.trim()))
      throw refuse("put the whole value on this line, and a comment on its own line");
    credentials[name] = quoted ?? rest.trim();
  }
  if (Object.keys(credentials).length > 0) return credentials;
  throw invalid("The credentials file has no variables: add those of the provider as NAME=VALUE");
}

export function sealCredentials(
  vault: LeaderDeps["vault"],
  zone: string,
  credentials: Credentials,
): string {
  return vault.seal(SEAL_CONTEXTS.dnsCredentials(zone), Buffer.from(JSON.stringify(credentials)));
}

export function openCredentials(
  vault: LeaderDeps["vault"],
  { name, sealedKey }: DnsZone,
): Credentials {
  const text = Buffer.from(vault.open(SEAL_CONTEXTS.dnsCredentials(name), sealedKey)).toString();
  return z.record(z.string(), z.string()).parse(JSON.parse(text));
}

/** Replaces each value with its variable's name. Providers also quote escaped values, and parts such as a password. */
export function hideCredentials(text: string, credentials: Credentials): string {
  const names = new Map<string, string>();
  for (const [name, value] of Object.entries(credentials)) {
    if (value === "" || TUNING.test(name)) continue;
    const query = new URLSearchParams({ "": value }).toString().slice(1);
    const parts = value.match(/[\w+%-]{8,}|(?<=:)[^:/@]+(?=@)/g) ?? [];
    for (const form of [value, query, JSON.stringify(value).slice(1, -1), ...parts])
      names.set(form, name);
  }
  if (names.size === 0) return text;
  const forms = [...names.keys()]
    .sort((a, b) => b.length - a.length)
    .map((it) => RegExp.escape(it));
  const pattern = new RegExp(forms.join("|"), "g");
  // Basic authentication encodes a user and a password together. The result may be escaped, and follow other text.
  const hideEncoded = (word: string) => {
    const plain = word.replace(/%2B/gi, "+").replace(/%2F/gi, "/").replace(/%../g, "");
    const decoded = [0, 1, 2, 3].map((at) => Buffer.from(plain.slice(at), "base64")).join();
    const isIn = (value: string) => decoded.includes(`:${value}`) || decoded.includes(`${value}:`);
    return names.keys().some(isIn) ? "[credentials]" : word;
  };
  return text
    .replace(/[A-Za-z\d+/%]{8,}={0,2}/g, hideEncoded)
    .replace(pattern, (form) => `[${names.get(form)}]`);
}
