/**
 * The names and types of the Docker API's fields, independent of shoal's schemas.
 *
 * Source: the definitions in Docker Engine API 1.56. Where moby's Go types are narrower than that document (unsigned
 * and 32-bit integers, addresses, bytes), they take precedence, because they decide what a client can decode.
 */
import { isIP } from "node:net";
import { isObject } from "../../../core/parse-json.ts";

export const RANGES = {
  int64: [-(2n ** 63n), 2n ** 63n - 1n],
  uint64: [0n, 2n ** 64n - 1n],
  uint32: [0n, 2n ** 32n - 1n],
} as const;
export type IntegerType = keyof typeof RANGES;
type Scalar =
  IntegerType | "string" | "boolean" | "float" | "base64" | "ip" | "cidr" | "time" | "map";
/** A set is an enum, and a list has the type of its items. A map has string values. */
export type Type = Scalar | Set<string> | [Type] | Struct;
export type Struct = { [field: string]: Type };

const oneOf = (...values: string[]) => new Set(values);
const all = (type: Type, ...names: string[]): Struct =>
  Object.fromEntries(names.map((name) => [name, type]));
const strings = (...names: string[]) => all("string", ...names);
const lists = (...names: string[]) => all(["string"], ...names);
const flags = (...names: string[]) => all("boolean", ...names);

const DRIVER: Struct = { Name: "string", Options: "map" };
const FILE: Struct = { ...strings("Name", "UID", "GID"), Mode: "uint32" };
const ATTACHMENT: Struct = { Target: "string", Aliases: ["string"], DriverOpts: "map" };
const MOUNT: Struct = {
  ...strings("Target", "Source", "Consistency"),
  Type: oneOf("bind", "cluster", "image", "npipe", "tmpfs", "volume"),
  ReadOnly: "boolean",
  BindOptions: {
    Propagation: oneOf("private", "rprivate", "shared", "rshared", "slave", "rslave"),
    ...flags("NonRecursive", "CreateMountpoint", "ReadOnlyNonRecursive", "ReadOnlyForceRecursive"),
  },
  VolumeOptions: { NoCopy: "boolean", Labels: "map", DriverConfig: DRIVER, Subpath: "string" },
  ImageOptions: { Subpath: "string" },
  TmpfsOptions: { SizeBytes: "int64", Mode: "uint32", Options: [["string"]] },
};
const CONTAINER_SPEC: Struct = {
  ...strings("Image", "Hostname", "Dir", "User", "StopSignal"),
  ...lists("Command", "Args", "Env", "Groups", "Hosts", "CapabilityAdd", "CapabilityDrop"),
  ...flags("TTY", "OpenStdin", "ReadOnly", "Init"),
  ...all("map", "Labels", "Sysctls"),
  ...all("int64", "StopGracePeriod", "OomScoreAdj"),
  Privileges: {
    CredentialSpec: strings("Config", "File", "Registry"),
    SELinuxContext: { Disable: "boolean", ...strings("User", "Role", "Type", "Level") },
    // The modes are enums in the document, but shoal keeps an unknown one and warns.
    Seccomp: { Mode: "string", Profile: "base64" },
    AppArmor: { Mode: "string" },
    NoNewPrivileges: "boolean",
  },
  Mounts: [MOUNT],
  Healthcheck: {
    Test: ["string"],
    ...all("int64", "Interval", "Timeout", "Retries", "StartPeriod", "StartInterval"),
  },
  DNSConfig: { Nameservers: ["ip"], ...lists("Search", "Options") },
  Secrets: [{ File: FILE, ...strings("SecretID", "SecretName") }],
  Configs: [{ File: FILE, Runtime: {}, ...strings("ConfigID", "ConfigName") }],
  Isolation: oneOf("default", "process", "hyperv"),
  Ulimits: [{ Name: "string", Soft: "int64", Hard: "int64" }],
};
const TASK_SPEC: Struct = {
  // Go's names. The document has them in upper case, and PluginPrivilege for the list.
  PluginSpec: {
    ...strings("name", "remote"),
    disabled: "boolean",
    privileges: [{ ...strings("name", "description"), value: ["string"] }],
  },
  ContainerSpec: CONTAINER_SPEC,
  NetworkAttachmentSpec: { ContainerID: "string" },
  Resources: {
    Limits: all("int64", "NanoCPUs", "MemoryBytes", "Pids"),
    Reservations: {
      ...all("int64", "NanoCPUs", "MemoryBytes"),
      GenericResources: [
        {
          NamedResourceSpec: strings("Kind", "Value"),
          DiscreteResourceSpec: { Kind: "string", Value: "int64" },
        },
      ],
    },
    ...all("int64", "SwapBytes", "MemorySwappiness"),
  },
  RestartPolicy: {
    Condition: oneOf("none", "on-failure", "any"),
    ...all("int64", "Delay", "Window"),
    MaxAttempts: "uint64",
  },
  Placement: {
    Constraints: ["string"],
    Preferences: [{ Spread: { SpreadDescriptor: "string" } }],
    MaxReplicas: "uint64",
    Platforms: [strings("Architecture", "OS")],
  },
  ForceUpdate: "uint64",
  Runtime: "string",
  Networks: [ATTACHMENT],
  LogDriver: DRIVER,
};
const UPDATE_CONFIG: Struct = {
  Parallelism: "uint64",
  ...all("int64", "Delay", "Monitor"),
  FailureAction: oneOf("continue", "pause", "rollback"),
  MaxFailureRatio: "float",
  Order: oneOf("stop-first", "start-first"),
};
const PORT: Struct = {
  Name: "string",
  Protocol: oneOf("tcp", "udp", "sctp"),
  ...all("uint32", "TargetPort", "PublishedPort"),
  PublishMode: oneOf("ingress", "host"),
};
const ENDPOINT_SPEC: Struct = { Mode: oneOf("vip", "dnsrr"), Ports: [PORT] };
const NAMED: Struct = { Name: "string", Labels: "map" };

export const SERVICE_SPEC: Struct = {
  ...NAMED,
  TaskTemplate: TASK_SPEC,
  Mode: {
    Replicated: { Replicas: "uint64" },
    Global: {},
    ReplicatedJob: all("uint64", "MaxConcurrent", "TotalCompletions"),
    GlobalJob: {},
  },
  UpdateConfig: UPDATE_CONFIG,
  RollbackConfig: UPDATE_CONFIG,
  Networks: [ATTACHMENT],
  EndpointSpec: ENDPOINT_SPEC,
};
export const SWARM_SPEC: Struct = {
  ...NAMED,
  Orchestration: { TaskHistoryRetentionLimit: "int64" },
  Raft: {
    ...all("uint64", "SnapshotInterval", "KeepOldSnapshots", "LogEntriesForSlowFollowers"),
    ...all("int64", "ElectionTick", "HeartbeatTick"),
  },
  Dispatcher: { HeartbeatPeriod: "int64" },
  CAConfig: {
    NodeCertExpiry: "int64",
    ExternalCAs: [{ Protocol: oneOf("cfssl"), ...strings("URL", "CACert"), Options: "map" }],
    ...strings("SigningCACert", "SigningCAKey"),
    ForceRotate: "uint64",
  },
  EncryptionConfig: { AutoLockManagers: "boolean" },
  TaskDefaults: { LogDriver: DRIVER },
};
export const NODE_SPEC: Struct = {
  ...NAMED,
  Role: oneOf("worker", "manager"),
  Availability: oneOf("active", "pause", "drain"),
};
export const CONFIG_SPEC: Struct = { ...NAMED, Data: "base64", Templating: DRIVER };
export const SECRET_SPEC: Struct = { ...CONFIG_SPEC, Driver: DRIVER };
export const NETWORK_SPEC: Struct = {
  ...NAMED,
  ...strings("Driver", "Scope"),
  ...flags("Internal", "Attachable", "Ingress", "ConfigOnly", "EnableIPv4", "EnableIPv6"),
  ConfigFrom: { Network: "string" },
  IPAM: {
    Driver: "string",
    Config: [{ ...all("cidr", "Subnet", "IPRange"), Gateway: "ip", AuxiliaryAddresses: "map" }],
    Options: "map",
  },
  Options: "map",
};

export function objectWith(Spec: Struct): Struct {
  return {
    ID: "string",
    Version: { Index: "uint64" },
    ...all("time", "CreatedAt", "UpdatedAt"),
    Spec,
  };
}

export const SERVICE: Struct = {
  ...objectWith(SERVICE_SPEC),
  PreviousSpec: SERVICE_SPEC,
  Endpoint: {
    Spec: ENDPOINT_SPEC,
    Ports: [PORT],
    VirtualIPs: [{ NetworkID: "string", Addr: "cidr" }],
  },
  ServiceStatus: all("uint64", "RunningTasks", "DesiredTasks", "CompletedTasks"),
  JobStatus: { JobIteration: { Index: "uint64" }, LastExecution: "time" },
};
export const TASK = objectWith(TASK_SPEC);
export const NETWORK: Struct = { ...NETWORK_SPEC, Id: "string", Created: "time" };

/** Parses JSON with every integer as a bigint. It shares no code with the parser under test. */
export function decode(text: string): unknown {
  return JSON.parse(text, (_key: string, value: unknown, { source = "" }: { source?: string }) =>
    /^-?\d+$/.test(source) ? BigInt(source) : value,
  );
}

export function encode(value: unknown): string {
  return JSON.stringify(value, (_key, item: unknown) =>
    typeof item === "bigint" ? JSON.rawJSON(String(item)) : item,
  );
}

export function isIntegerType(type: Type): type is IntegerType {
  return typeof type === "string" && type in RANGES;
}

function isOfScalar(value: unknown, type: Scalar): boolean {
  if (isIntegerType(type)) {
    const [min, max] = RANGES[type];
    return typeof value === "bigint" && value >= min && value <= max;
  }
  if (type === "boolean") return typeof value === "boolean";
  if (type === "float") return typeof value === "number" || typeof value === "bigint";
  if (type === "map") {
    const isText = (item: unknown) => item === null || typeof item === "string";
    return isObject(value) && Object.values(value).every(isText);
  }
  if (type === "base64" && Array.isArray(value))
    return value.every((byte) => typeof byte === "bigint" && byte >= 0n && byte < 256n);
  if (typeof value !== "string") return false;
  if (type === "string" || value === "") return true;
  if (type === "time") return !Number.isNaN(Date.parse(value));
  if (type === "base64") return Buffer.from(value, "base64").toString("base64") === value;
  return isIP(type === "ip" ? value : (/^(.*)\/\d{1,3}$/.exec(value)?.[1] ?? "")) !== 0;
}

/**
 * Returns the paths at which Go cannot decode the value. As in Go, null fits every type, names match in any letter case
 * and unknown fields are ignored. Go takes any string for an enum, so those are checked only with `isStrict`.
 */
export function mismatches(value: unknown, type: Type, isStrict = false, path = ""): string[] {
  const unless = (isValid: boolean) => (isValid ? [] : [`${path}=${encode(value)}`]);
  if (value === null || value === undefined) return [];
  if (typeof type === "string") return unless(isOfScalar(value, type));
  if (type instanceof Set)
    return unless(typeof value === "string" && (!isStrict || type.has(value)));
  if (Array.isArray(type)) {
    if (!Array.isArray(value)) return unless(false);
    return value.flatMap((item, index) => mismatches(item, type[0], isStrict, `${path}.${index}`));
  }
  if (!isObject(value)) return unless(false);
  return Object.entries(value).flatMap(([key, field]) => {
    const name = Object.keys(type).find((one) => one.toLowerCase() === key.toLowerCase());
    const fieldType = type[name ?? ""];
    return fieldType ? mismatches(field, fieldType, isStrict, `${path}.${key}`) : [];
  });
}
