/**
 * Masks values that look like credentials, so that a shared screen does not show them. This is a guess and not access
 * control: every role may read a service's spec. Pure, because it also runs in the browser.
 */
export const MASK = "••••••••";

const CREDENTIAL_NAME =
  /passw|passphrase|secret|token|credential|webhook|basicauth|(?:api|access|private)[_.-]?key|(?:^|[_.-])(?:pass|pwd?|key|auth|authorization|dsn|salt)$/i;
/** A name such as `DB_PASSWORD_FILE` holds the location of a credential. */
const LOCATION_NAME = /[_.-](?:file|path|dir)$/i;
const CREDENTIAL_FLAG = /^--?[\w-]{0,40}(?:pass|password|secret|token|key)$/i;
/** The first group of a pattern is the text before the credential. Bounded repetitions keep the cost linear. */
const EMBEDDED = [
  /(:\/\/[^\s/:@]{0,128}:)\S{1,256}(?=@)/g,
  /((?:pass|passwd|password|pwd|secret|token|key)["']?[=:] ?)(?:"[^"]{0,512}"|'[^']{0,512}'|[^\s&;]+)/gi,
  /((?:^|\s)--[\w-]{0,40}(?:pass|password|secret|token) +)\S+/gi,
  /(\b(?:mysql|mariadb)[^;|&]{0,200}? -p)\S+/g,
  /(\b(?:redis|valkey)-cli[^;|&]{0,200}? -a +)\S+/g,
  /(:)[^\s:]{1,256}(?=@(?:tcp|unix)\()/g,
  /(\b(?:[sr]k_live_|gh[pos]_|glpat-|xox[abp]-))[\w-]+/g,
  /(\bBearer +)[^\s"']+/g,
  /(-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----)[^]+/g,
];
/** The spec fields whose keys the user chooses. */
const NAMED_VALUES = new Set(["Labels", "Options", "DriverOpts"]);

function maskText(text: string): string {
  return EMBEDDED.reduce((masked, pattern) => masked.replace(pattern, `$1${MASK}`), text);
}

/** Reports whether the earlier words of a command line mark this one as a credential. */
export function isCredentialAt(words: readonly unknown[], at: number): boolean {
  const follows = (program: RegExp) =>
    program.test(words.slice(Math.max(0, at - 20), at).join(" "));
  if (words[at - 1] === "-a") return follows(/\b(?:redis|valkey)-cli/);
  if (/^-p./.test(String(words[at])) && follows(/\b(?:mysql|mariadb)/)) return true;
  return CREDENTIAL_FLAG.test(String(words[at - 1]));
}

export function maskValue(name: string, value: string): string {
  const isCredential = value !== "" && CREDENTIAL_NAME.test(name) && !LOCATION_NAME.test(name);
  return isCredential ? MASK : maskText(value);
}

/** Splits `NAME=value`. A variable without `=` has no value, which differs from an empty value. */
export function splitVariable(variable: string): { name: string; value: string | undefined } {
  const at = variable.indexOf("=");
  return at === -1
    ? { name: variable, value: undefined }
    : { name: variable.slice(0, at), value: variable.slice(at + 1) };
}

/** Returns a copy of a spec, or of its part named `field`, with the credentials masked. */
export function maskSpec<T>(value: T, field = ""): T {
  return mask(value, field) as T;
}

/** Like `maskSpec`, for the value at a path such as `Labels.token`. */
export function maskField(path: string, value: unknown): unknown {
  const key = /(?:^|\.)(?:Env|Labels|Options|DriverOpts)\.(.*)/s.exec(path)?.[1];
  return key !== undefined && typeof value === "string"
    ? maskValue(key, value)
    : mask(value, path.split(".").at(-1) ?? "");
}

function mask(value: unknown, field: string): unknown {
  if (typeof value === "string") {
    if (field.toLowerCase() !== "env") return field === "Image" ? value : maskText(value);
    const variable = splitVariable(value);
    return variable.value === undefined
      ? value
      : `${variable.name}=${maskValue(variable.name, variable.value)}`;
  }
  if (Array.isArray(value)) {
    return value.map((item, index) => (isCredentialAt(value, index) ? MASK : mask(item, field)));
  }
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).map(([key, item]) => [
      key,
      NAMED_VALUES.has(field) && typeof item === "string" ? maskValue(key, item) : mask(item, key),
    ]),
  );
}
