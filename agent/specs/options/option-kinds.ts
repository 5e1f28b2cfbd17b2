/**
 * The value types ("kinds") of container options. Each kind parses label values in `docker run` syntax and validates
 * JSON values. A parsed label is validated in the same way as a JSON field, so both forms accept the same values.
 *
 * Sizes follow Docker's RAMInBytes: k, m and g are powers of 1024.
 */
import { parseIpv4 } from "../../../core/ipv4.ts";
import { ClusterError } from "../../../core/errors.ts";
import type {
  DeviceMapping,
  DeviceRequest,
  ThrottleDevice,
  WeightDevice,
} from "../../../core/objects/container-options.ts";
import { isObject } from "../../../core/parse-json.ts";
import { splitList } from "../../../core/text.ts";

export type OptionKind<T> = {
  /** Describes the syntax. It completes the sentence "the value must be …" in error messages. */
  syntax: string;
  /** True if the option takes several values, which may be spread over several labels. */
  isList: boolean;
  /**
   * Parses the values of the option's labels. There is exactly one value unless `isList` is true.
   * @throws {ClusterError} for invalid syntax.
   */
  read(texts: readonly string[]): T;
  /** Returns true if a JSON value is valid for this kind. */
  accepts(value: unknown): boolean;
};

/** Limits the number of values in one option, so that a mistake or an attack cannot exhaust the managers' memory. */
const LIST_LENGTH_MAX = 1_000;

/** Signals invalid syntax. The caller replaces the message with the label's name and the expected syntax. */
function invalidSyntax(): never {
  throw new ClusterError(
    "invalid-argument",
    "invalid value for a container option: it does not match the option's syntax",
  );
}

export const flag: OptionKind<boolean> = {
  syntax: "true or false",
  isList: false,
  // An empty value means true, because a Compose label list can contain a name without a value.
  read: ([text = ""]) => {
    if (text === "" || /^(?:true|1|yes)$/i.test(text)) return true;
    if (/^(?:false|0|no)$/i.test(text)) return false;
    return invalidSyntax();
  },
  accepts: (value) => typeof value === "boolean",
};

export function integer(min: number, max: number): OptionKind<number> {
  return {
    syntax: `an integer from ${min} to ${max}`,
    isList: false,
    read: ([text = ""]) => (/^-?\d+$/.test(text) ? Number(text) : invalidSyntax()),
    accepts: (value) => isInteger(value) && value >= min && value <= max,
  };
}

const SIZE = /^(\d+(?:\.\d+)?)([kmgtp]?)(?:i?b)?$/i;

function readSize(text: string): number {
  const match = SIZE.exec(text.trim());
  if (!match) return invalidSyntax();
  const power = " kmgtp".indexOf((match[2] ?? "").toLowerCase() || " ");
  return Math.trunc(Number(match[1]) * 1024 ** power);
}

/** Defines an option whose value is a size in bytes. */
export function size(options: { hasUnlimited?: boolean } = {}): OptionKind<number> {
  const unlimited = options.hasUnlimited ? ", or -1 for no limit" : "";
  return {
    syntax: `a size in bytes such as 67108864 or 64m${unlimited}`,
    isList: false,
    read: ([text = ""]) => (options.hasUnlimited && text === "-1" ? -1 : readSize(text)),
    accepts: (value) =>
      isInteger(value) && (value > 0 || (value === -1 && options.hasUnlimited === true)),
  };
}

export function word(pattern: RegExp, syntax: string): OptionKind<string> {
  return {
    syntax,
    isList: false,
    read: ([text = ""]) => text.trim(),
    accepts: (value) => typeof value === "string" && pattern.test(value),
  };
}

/**
 * Returns the option type for a list of strings. If `isSplit` is true, one label holds comma-separated items. Otherwise
 * each label holds one item.
 */
export function list(
  pattern: RegExp,
  syntax: string,
  options: { isSplit: boolean; mayBeEmpty?: boolean },
): OptionKind<string[]> {
  return {
    syntax,
    isList: true,
    read: (texts) => (options.isSplit ? texts.flatMap(splitList) : texts.filter(Boolean)),
    accepts: (value) =>
      isListOf(value, (item) => typeof item === "string" && pattern.test(item)) &&
      (options.mayBeEmpty === true || value.length > 0),
  };
}

/** A map, written in labels as `key<separator>value`. A key without a separator has the value "". */
export function pairs(
  separator: "=" | ":",
  keyPattern: RegExp,
  syntax: string,
  options: { isSplit: boolean },
): OptionKind<Record<string, string>> {
  return {
    syntax,
    isList: true,
    read: (texts) => {
      const lines = options.isSplit ? texts.flatMap(splitList) : texts.filter(Boolean);
      return Object.fromEntries(lines.map((line) => splitOnce(line, separator)));
    },
    accepts: (value) =>
      isObject(value) &&
      Object.keys(value).length > 0 &&
      Object.entries(value).every(
        ([key, text]) => keyPattern.test(key) && typeof text === "string",
      ),
  };
}

/** A set of `port/protocol` keys, in the Engine API's ExposedPorts format. */
export const ports: OptionKind<Record<string, Record<string, never>>> = {
  syntax: "ports such as 80 or 53/udp",
  isList: true,
  read: (texts) =>
    Object.fromEntries(
      texts.flatMap(splitList).map((text) => [text.includes("/") ? text : `${text}/tcp`, {}]),
    ),
  accepts: (value) =>
    isObject(value) &&
    Object.keys(value).length > 0 &&
    Object.entries(value).every(
      ([key, settings]) =>
        /^\d{1,5}(?:-\d{1,5})?\/(?:tcp|udp|sctp)$/.test(key) &&
        isObject(settings) &&
        Object.keys(settings).length === 0,
    ),
};

/** An option that maps network names to IPv4 addresses. If the service has only one network, the key may be "". */
export const addresses: OptionKind<Record<string, string>> = {
  syntax: "an IPv4 address, or comma-separated network=address pairs",
  isList: true,
  read: (texts) =>
    Object.fromEntries(
      texts
        .flatMap(splitList)
        .map((text) => (text.includes("=") ? splitOnce(text, "=") : ["", text])),
    ),
  accepts: (value) =>
    isObject(value) &&
    Object.keys(value).length > 0 &&
    Object.values(value).every(
      (address) => typeof address === "string" && parseIpv4(address) !== undefined,
    ),
};

const PERMISSIONS = /^[rwm]{1,3}$/;

export const devices: OptionKind<DeviceMapping[]> = {
  syntax: "/dev/host[:/dev/container][:rwm]",
  isList: true,
  read: (texts) => texts.flatMap(splitList).map(readDevice),
  accepts: (value) =>
    areObjects(
      value,
      (item) =>
        isPath(item["PathOnHost"]) &&
        isPath(item["PathInContainer"]) &&
        PERMISSIONS.test(String(item["CgroupPermissions"])) &&
        hasOnly(item, ["PathOnHost", "PathInContainer", "CgroupPermissions"]),
    ),
};

function readDevice(text: string): DeviceMapping {
  const [host = "", second, third, ...extra] = text.split(":");
  if (extra.length > 0) return invalidSyntax();
  const isSecondPermissions = second !== undefined && PERMISSIONS.test(second);
  return {
    PathOnHost: host,
    PathInContainer: (isSecondPermissions ? undefined : second) || host,
    CgroupPermissions: third ?? (isSecondPermissions ? second : "rwm"),
  };
}

function areDeviceLimits(field: "Rate" | "Weight", min: number, max: number) {
  const isLimit = (it: unknown) => isInteger(it) && it >= min && it <= max;
  return (value: unknown) =>
    areObjects(
      value,
      (it) => isPath(it["Path"]) && isLimit(it[field]) && hasOnly(it, ["Path", field]),
    );
}

export function throttles(unit: "bytes" | "operations"): OptionKind<ThrottleDevice[]> {
  return {
    syntax: unit === "bytes" ? "/dev/name:rate such as /dev/sda:10m" : "/dev/name:rate",
    isList: true,
    read: (texts) =>
      texts.flatMap(splitList).map((text) => {
        const [Path, rate] = splitOnce(text, ":");
        return { Path, Rate: unit === "bytes" ? readSize(rate) : readInteger(rate) };
      }),
    accepts: areDeviceLimits("Rate", 0, Infinity),
  };
}

export const weights: OptionKind<WeightDevice[]> = {
  syntax: "/dev/name:weight, with a weight from 10 to 1000",
  isList: true,
  read: (texts) =>
    texts.flatMap(splitList).map((text) => {
      const [Path, weight] = splitOnce(text, ":");
      return { Path, Weight: readInteger(weight) };
    }),
  accepts: areDeviceLimits("Weight", 10, 1_000),
};

/** Device requests in `docker run --gpus` syntax, one per label. Source: docker/cli opts/gpus.go. */
export const deviceRequests: OptionKind<DeviceRequest[]> = {
  syntax: 'all, a count, or fields such as "device=0,1",driver=nvidia,capabilities=compute',
  isList: true,
  read: (texts) => texts.filter(Boolean).map(readRequest),
  accepts: (value) =>
    areObjects(
      value,
      (item) =>
        hasOnly(item, ["Driver", "Count", "DeviceIDs", "Capabilities", "Options"]) &&
        isAbsentOr(item["Driver"], (field) => typeof field === "string") &&
        isAbsentOr(item["Count"], (field) => isInteger(field) && field >= -1) &&
        isAbsentOr(item["DeviceIDs"], (field) => isTexts(field)) &&
        isAbsentOr(item["Capabilities"], (field) => Array.isArray(field) && field.every(isTexts)) &&
        isAbsentOr(
          item["Options"],
          (field) =>
            isObject(field) && Object.values(field).every((text) => typeof text === "string"),
        ),
    ),
};

function readRequest(text: string): DeviceRequest {
  if (text === "all") return { Count: -1, Capabilities: [["gpu"]] };
  if (/^\d+$/.test(text)) return { Count: Number(text), Capabilities: [["gpu"]] };
  const request: DeviceRequest = {};
  const capabilities = new Set<string>();
  for (const [key, value] of splitQuoted(text).map((field) => splitOnce(field, "="))) {
    const parts = value.split(",");
    if (key === "driver") request.Driver = value;
    else if (key === "count") request.Count = value === "all" ? -1 : readInteger(value);
    else if (key === "device") request.DeviceIDs = parts;
    else if (key === "capabilities") for (const part of parts) capabilities.add(part);
    else if (key === "options") {
      request.Options = Object.fromEntries(parts.map((part) => splitOnce(part, "=")));
    } else invalidSyntax();
  }
  if (request.Count === undefined && request.DeviceIDs === undefined) request.Count = 1;
  if (request.Driver !== "cdi") request.Capabilities = [["gpu", ...capabilities]];
  return request;
}

/** Splits a CSV line. A quoted field may contain commas. */
function splitQuoted(text: string): string[] {
  const fields = text.match(/"[^"]*"(?=,|$)|[^,"]+(?:"[^"]*")?/g) ?? [];
  if (fields.join(",") !== text) return invalidSyntax();
  return fields.map((field) => field.replaceAll('"', ""));
}

function readInteger(text: string): number {
  return /^\d+$/.test(text) ? Number(text) : invalidSyntax();
}

function splitOnce(text: string, separator: string): [string, string] {
  const index = text.indexOf(separator);
  return index < 0 ? [text, ""] : [text.slice(0, index), text.slice(index + 1)];
}

function isInteger(value: unknown): value is number {
  return Number.isSafeInteger(value);
}

function isPath(value: unknown): boolean {
  return typeof value === "string" && /^\/[^:]*$/.test(value);
}

function isTexts(value: unknown): value is string[] {
  return Array.isArray(value) && value.every((item) => typeof item === "string");
}

function isAbsentOr(value: unknown, test: (value: unknown) => boolean): boolean {
  return value === undefined || test(value);
}

function hasOnly(value: Record<string, unknown>, keys: readonly string[]): boolean {
  return Object.keys(value).every((key) => keys.includes(key));
}

function isListOf(value: unknown, test: (item: unknown) => boolean): value is unknown[] {
  return Array.isArray(value) && value.length <= LIST_LENGTH_MAX && value.every(test);
}

/** Returns true for a non-empty list of objects that all pass `test`. */
function areObjects(value: unknown, test: (item: Record<string, unknown>) => boolean): boolean {
  return isListOf(value, (item) => isObject(item) && test(item)) && value.length > 0;
}
