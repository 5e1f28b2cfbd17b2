/** Reads from lego's log why an order has failed. lego has no other way to report that. */
import type { UnixMs } from "../../../../core/ids.ts";
import type { DnsZone } from "../../../../core/objects/certificate.ts";
import { AcmeError, RETRY_AFTER_MS_MAX, shorten } from "./acme.ts";
import { type Credentials, hideCredentials } from "./dns-credentials.ts";
import { type Diagnosis, diagnose } from "./failure.ts";

const ENTRY_LENGTH_MAX = 32 * 1024;
const TIMESTAMP = /^\d{4}\/\d\d\/\d\d \d\d:\d\d:\d\d /;
const URLS = /https:\/\/[^\s"]*[^\s":,]/g;
const PROBLEM = /acme: error: (\d+) :: (?:\w+ :: \S+ :: )?(urn:\S+) :: (.*)/;
const UNREACHABLE = /Could not create client/;
const CAUSES: readonly [pattern: RegExp, message: string][] = [
  [/unrecognized DNS provider/, "lego does not know the DNS provider; check --provider"],
  [
    /lego: (?:command )?not found|flag provided but not defined/,
    "the image lacks lego 4; check --image",
  ],
  [
    UNREACHABLE,
    "lego cannot reach the CA; check that it is up, and the managers' firewalls, or set HTTPS_PROXY in --credentials-file",
  ],
  [
    /could not find (?:the start of authority|zone)/,
    "lego cannot find the zone in DNS; check --resolver, any server in --credentials-file, and the name",
  ],
  [
    /credentials information (?:are|is) missing/,
    "a variable of the DNS provider is missing; check --credentials-file",
  ],
  [
    /error presenting token/,
    "the DNS provider did not accept the TXT record; check --credentials-file",
  ],
  [
    /propagation: time limit exceeded/,
    "the TXT record did not reach the name servers in time; check --provider and --resolver",
  ],
  [
    /invalid (?:authorization|challenge)/,
    "the CA could not validate the name; check the public NS and CAA records",
  ],
];

type Subject = { zone: DnsZone; host: string; credentials: Credentials; directoryUrl: string };

export function createLegoLog({ zone, host, credentials, directoryUrl }: Subject) {
  /** The last entry, which is the error once lego has failed. */
  let entry = "";
  let hasOrder = false;
  let isValidated = false;
  let isReused = false;
  let certificateUrl: string | undefined;
  const isRateLimited = () => entry.includes("urn:ietf:params:acme:error:rateLimited");
  /** After the validation, the CA may have issued a certificate that only lego knows of. */
  const shouldStop = () => !isValidated && isRateLimited();
  const isCertificateUrl = (text: string) => {
    const url = URL.parse(text);
    return url?.origin === new URL(directoryUrl).origin && /\/cert\w*\/[^/]+$/.test(url.pathname);
  };
  return {
    isRateLimited,
    shouldStop,
    add: (line: string): void => {
      if (shouldStop()) return;
      hasOrder ||= line.includes("AuthURL:");
      isValidated ||= line.includes("Validations succeeded");
      isReused ||= line.includes("authorization already valid");
      if (isValidated) certificateUrl ??= line.match(URLS)?.find(isCertificateUrl);
      entry = (TIMESTAMP.test(line) ? line.replace(TIMESTAMP, "") : `${entry} ${line}`).slice(
        0,
        ENTRY_LENGTH_MAX,
      );
    },
    /** Reports whether the CA has answered the request for an order with an error. */
    isRefused: () => !hasOrder && !isValidated && PROBLEM.test(entry),
    /** Reports whether the CA has asked for no challenge, so that the DNS provider was not called. */
    isReused: () => isReused,
    /** Returns the URL of the certificate if its download has failed. */
    certificateUrl: (): string | undefined => certificateUrl,
    diagnose: (nowMs: UnixMs): Diagnosis => {
      const cause = CAUSES.find(([pattern]) => pattern.test(entry))?.[1];
      const [, status, type, text = ""] = PROBLEM.exec(entry) ?? [];
      if (cause === undefined && status !== undefined) {
        // lego does not log Retry-After, but Let's Encrypt repeats it in the text.
        const waitMs = Date.parse(/retry after ([\d-]+ [\d:]+ UTC)/.exec(text)?.[1] ?? "") - nowMs;
        const retryAfterMs = waitMs > 0 ? Math.min(waitMs, RETRY_AFTER_MS_MAX) : undefined;
        const problem = { type, detail: hideCredentials(text, credentials) };
        const response = { status: Number(status), retryAfterMs };
        const error = new AcmeError(problem, "no reason given", response);
        return { ...diagnose(error, host), isReceived: true };
      }
      const message = `${cause ?? 'lego failed; see "shoal ingress cert ls", and check the settings'} of zone ${zone.name}`;
      const error = entry.replace(/^.*?one or more domains had a problem:/, "");
      return {
        kind: "rejected",
        message,
        retryAfterMs: undefined,
        isReceived: !UNREACHABLE.test(entry),
        detail: shorten(hideCredentials(error, credentials)),
      };
    },
  };
}
