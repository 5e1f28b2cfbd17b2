/** Reads and writes the JSON of the Docker API without rounding its 64-bit integers. */
import { toInt64 } from "../../../core/objects/int64.ts";
import { isObject } from "../../../core/parse-json.ts";

declare global {
  interface JSON {
    parse(
      text: string,
      reviver: (key: string, value: unknown, context: { source?: string }) => unknown,
    ): unknown;
    rawJSON(text: string): unknown;
  }
}

/** These two only select the slow path, so a false match is harmless. Every integer of 15 digits is safe. */
export const LONG_NUMBER = /[:,[]\s*-?\d{16}/;
// Searching for the digits first is several times faster.
const LONG_STRING = /\d{16}"(?<=":"-?\d{16,20}")/;
const DIGITS = /^-?\d{16,20}$/;

const UPDATE = ["Parallelism", "Delay", "Monitor"];
/**
 * The Int64 fields of specs and of container requests, by the name of the object or list that has them. The name of a
 * field alone could also be a label's.
 */
const INT64_FIELDS = new Map(
  Object.entries({
    TaskTemplate: ["ForceUpdate"],
    Spec: ["ForceUpdate"],
    ContainerSpec: ["StopGracePeriod", "OomScoreAdj"],
    Healthcheck: ["Interval", "Timeout", "Retries", "StartPeriod", "StartInterval"],
    Ulimits: ["Soft", "Hard"],
    TmpfsOptions: ["SizeBytes"],
    Resources: ["SwapBytes"],
    Limits: ["NanoCPUs", "MemoryBytes", "Pids"],
    Reservations: ["NanoCPUs", "MemoryBytes"],
    DiscreteResourceSpec: ["Value"],
    RestartPolicy: ["Delay", "MaxAttempts", "Window"],
    Placement: ["MaxReplicas"],
    ReplicatedJob: ["MaxConcurrent"],
    UpdateConfig: UPDATE,
    RollbackConfig: UPDATE,
    Orchestration: ["TaskHistoryRetentionLimit"],
    Raft: ["SnapshotInterval", "KeepOldSnapshots", "LogEntriesForSlowFollowers"],
    Dispatcher: ["HeartbeatPeriod"],
    CAConfig: ["NodeCertExpiry", "ForceRotate"],
    HostConfig: ["Memory", "MemorySwap", "NanoCpus", "PidsLimit", "OomScoreAdj"],
  }),
);

/** Like JSON.parse(), but an integer above 2^53 becomes the result of `convert`, by default an Int64. */
export function parseExact(text: string, convert: (value: bigint) => unknown = toInt64): unknown {
  if (!LONG_NUMBER.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_key: string, value: unknown, { source = "" }: { source?: string }) =>
    typeof value === "number" && !Number.isSafeInteger(value) && DIGITS.test(source)
      ? convert(BigInt(source))
      : value,
  );
}

/** Parses JSON that is only passed on. Its large integers are opaque, and JSON.stringify() restores them. */
export function parseForRelay(text: string): unknown {
  return parseExact(text, (value) => JSON.rawJSON(String(value)));
}

/** A replacer for JSON.stringify() that writes bigints and the Int64 fields as numbers. */
export function exactIntegers(key: string, value: unknown): unknown {
  if (typeof value === "bigint") return JSON.rawJSON(String(value));
  const fields = INT64_FIELDS.get(key);
  if (!fields) return value;
  const convert = (item: unknown) => {
    if (!isObject(item)) return item;
    const copy = { ...item };
    for (const field of fields) {
      const digits = item[field];
      if (typeof digits === "string" && DIGITS.test(digits)) copy[field] = BigInt(digits);
    }
    return copy;
  };
  return Array.isArray(value) ? value.map(convert) : convert(value);
}

/** Serializes a value without bigints. A replacer is slow, so it is used only for the items that may need it. */
export function stringifyExact(value: unknown): string {
  const text = JSON.stringify(value);
  if (!LONG_STRING.test(text)) return text;
  if (Array.isArray(value)) return `[${value.map((item) => stringifyExact(item ?? null)).join()}]`;
  return JSON.stringify(value, exactIntegers);
}

/** Reports whether the value has an Int64 in string form, which versions before 0.4.0 would pass on as a string. */
export function hasLongInteger(value: object): boolean {
  return stringifyExact(value) !== JSON.stringify(value);
}
