/**
 * Schemas for the specs in Docker API request bodies. Parsing drops the zero values that Go omits (`omitempty`), so
 * that equivalent specs from different clients are equal and `"TTY": false` does not replace tasks. Semantic checks are
 * in ../validate/validate.ts. Every field has Go's type, and no object passes unknown fields on.
 *
 * Source: Docker Engine API v1.56; moby api/types/swarm.
 */
import { isIP } from "node:net";
import { z } from "zod";
import { WHOLE_TEXT } from "../../platform/host/shape.ts";
import {
  anyCase,
  bytes,
  duration,
  flag,
  int64,
  integerIn,
  driverSchema,
  text,
  textMap,
  texts,
  uint32,
  uint64,
} from "./field-schemas.ts";
import { isBase64, isEmptyMap, omitEmpty } from "./go-values.ts";
import { INT64_MAX } from "../../../core/objects/int64.ts";

const emptyObject = z.object({}).transform((): Record<string, never> => ({}));

/** Returns a schema for an optional enum that also accepts "". Any other string fails with `errorMessage`. */
function oneOf<const W extends string>(
  allowed: readonly W[],
  errorMessage: (value: string) => string,
) {
  return z
    .union([z.enum(allowed), z.literal("")], {
      error: ({ input }) =>
        typeof input === "string" ? `${WHOLE_TEXT}${errorMessage(input)}` : undefined,
    })
    .exactOptional();
}

const MOUNT_TYPES = ["bind", "volume", "tmpfs", "image", "cluster", "npipe"];
export const PROPAGATIONS = ["rprivate", "private", "rshared", "shared", "rslave", "slave"];
const PROTOCOLS = ["tcp", "udp", "sctp"] as const;
const PUBLISH_MODES = ["ingress", "host"] as const;

const ISOLATIONS = ["default", "process", "hyperv"] as const;

const privilegesSchema = z
  .object({
    CredentialSpec: z.object({ Config: text, File: text, Registry: text }).exactOptional(),
    SELinuxContext: z
      .object({ Disable: flag, User: text, Role: text, Type: text, Level: text })
      .exactOptional(),
    // An unknown mode gets a warning.
    Seccomp: z
      .object({
        Mode: text,
        Profile: bytes.refine(isBase64, "expected the profile in base64").exactOptional(),
      })
      .exactOptional(),
    AppArmor: z.object({ Mode: text }).exactOptional(),
    NoNewPrivileges: flag,
  })
  .transform((value): Record<string, unknown> => omitEmpty(value));

/**
 * Returns an object schema that drops zero values, like Go's `omitempty`. Fields in `keep` are never dropped, because
 * they are pointers in Go. Fields in `maps` are dropped if they are empty maps.
 */
function struct<S extends z.ZodRawShape>(
  shape: S,
  options: { keep?: readonly string[]; maps?: readonly string[] } = {},
) {
  return z.object(shape).transform((value) => {
    const kept = omitEmpty(value, options.keep);
    for (const name of options.maps ?? []) {
      // Drop empty maps, as Go does. The cast is safe because `name` is always a field of the schema.
      const field = name as keyof typeof kept;
      if (isEmptyMap(kept[field])) delete kept[field];
    }
    return kept;
  });
}

const mountSchema = z
  .object({
    Type: anyCase(MOUNT_TYPES, z.string()),
    Source: text,
    Target: text,
    ReadOnly: flag,
    Consistency: text,
    BindOptions: z
      .object({
        Propagation: anyCase(PROPAGATIONS, z.string()),
        NonRecursive: flag,
        CreateMountpoint: flag,
        ReadOnlyNonRecursive: flag,
        ReadOnlyForceRecursive: flag,
      })
      .exactOptional(),
    VolumeOptions: z
      .object({
        NoCopy: flag,
        Labels: textMap.exactOptional(),
        DriverConfig: z.object({ Name: text, Options: textMap.exactOptional() }).exactOptional(),
        Subpath: text,
      })
      .exactOptional(),
    TmpfsOptions: z
      .object({
        SizeBytes: int64,
        Mode: uint32,
        Options: z.array(z.array(z.string())).exactOptional(),
      })
      .exactOptional(),
    ImageOptions: z.object({ Subpath: text }).exactOptional(),
  })
  // Apply Swarm's defaults: the type is bind, and bind options without a propagation mode get rprivate.
  .transform(
    (mount): Record<string, unknown> => ({
      Type: "bind",
      ...omitEmpty(mount),
      ...(mount.BindOptions
        ? { BindOptions: { Propagation: "rprivate", ...omitEmpty(mount.BindOptions) } }
        : {}),
    }),
  );

const fileTargetSchema = z.object({
  Name: z.string().default(""),
  UID: z.string().default("0"),
  GID: z.string().default("0"),
  Mode: uint32.default(0),
});
const secretReferenceSchema = z.object({
  File: fileTargetSchema.exactOptional(),
  SecretID: z.string().default(""),
  SecretName: z.string().default(""),
});
const configReferenceSchema = z.object({
  File: fileTargetSchema.exactOptional(),
  Runtime: emptyObject.exactOptional(),
  ConfigID: z.string().default(""),
  ConfigName: z.string().default(""),
});

const healthcheckSchema = struct({
  Test: texts,
  Interval: duration,
  Timeout: duration,
  Retries: int64,
  StartPeriod: duration,
  StartInterval: duration,
});

/** Accepts both spellings, as Go does: the API reference has HealthCheck, and Go clients send Healthcheck. */
function withHealthcheck(container: unknown): unknown {
  if (typeof container !== "object" || container === null || !("HealthCheck" in container)) {
    return container;
  }
  const { HealthCheck: Healthcheck, ...rest } = container;
  return { Healthcheck, ...rest };
}

/**
 * Returns the error message for a DNS server that is not an IP address. Storing such a value would break `docker
 * service ls` in newer clients.
 */
export function invalidDnsServerMessage(server: string): string {
  return `invalid DNS server "${server}": use an IP address, such as 192.0.2.53`;
}
const servers = z
  .array(
    z.string().refine((server) => isIP(server) !== 0, {
      error: ({ input }) => `${WHOLE_TEXT}${invalidDnsServerMessage(String(input))}`,
    }),
  )
  .exactOptional();

const containerSpecFields = struct(
  {
    Image: z.string().default(""),
    Labels: textMap.exactOptional(),
    Command: texts,
    Args: texts,
    Hostname: text,
    Env: texts,
    Dir: text,
    User: text,
    Groups: texts,
    Privileges: privilegesSchema.exactOptional(),
    Init: flag,
    StopSignal: text,
    TTY: flag,
    OpenStdin: flag,
    ReadOnly: flag,
    Mounts: z.array(mountSchema).exactOptional(),
    StopGracePeriod: duration,
    Healthcheck: healthcheckSchema.exactOptional(),
    Hosts: texts,
    DNSConfig: struct({ Nameservers: servers, Search: texts, Options: texts }).exactOptional(),
    Secrets: z.array(secretReferenceSchema).exactOptional(),
    Configs: z.array(configReferenceSchema).exactOptional(),
    Isolation: anyCase(
      ISOLATIONS,
      oneOf(
        ISOLATIONS,
        (value) => `invalid isolation "${value}": use default, process or hyperv`,
      ).unwrap(),
    )
      .default("default")
      .transform((isolation) => isolation || "default"),
    Sysctls: textMap.exactOptional(),
    CapabilityAdd: texts,
    CapabilityDrop: texts,
    Ulimits: z
      .array(
        z.object({ Name: z.string().default(""), Hard: int64.default(0), Soft: int64.default(0) }),
      )
      .exactOptional(),
    OomScoreAdj: int64,
    // shoal's extra container options. They are validated in agent/specs/options/container-options.ts.
    Shoal: z.looseObject({}).exactOptional(),
  },
  // Keep an empty Image, so that validation can report it with Swarm's message.
  { keep: ["Init", "StopGracePeriod", "Image"], maps: ["Labels", "Sysctls"] },
);
const containerSpecSchema = z.preprocess(withHealthcheck, containerSpecFields);

const genericResourceSchema = z.object({
  NamedResourceSpec: z.object({ Kind: text, Value: text }).exactOptional(),
  DiscreteResourceSpec: z.object({ Kind: text, Value: int64 }).exactOptional(),
});
const limitsShape = { NanoCPUs: int64, MemoryBytes: int64 };
const resourcesSchema = z.object({
  Limits: struct({ ...limitsShape, Pids: int64 }).exactOptional(),
  Reservations: struct({
    ...limitsShape,
    GenericResources: z.array(genericResourceSchema).exactOptional(),
  }).exactOptional(),
  SwapBytes: integerIn(-1n, INT64_MAX).exactOptional(),
  MemorySwappiness: integerIn(-1n, 100n).transform(Number).exactOptional(),
});

const restartPolicySchema = struct(
  {
    Condition: oneOf(
      ["none", "on-failure", "any"],
      (value) => `invalid RestartCondition: "${value}"`,
    ),
    Delay: duration,
    MaxAttempts: uint64,
    Window: duration,
  },
  { keep: ["Delay", "MaxAttempts", "Window"] },
);

const attachmentSchema = struct(
  {
    Target: z.string().default(""),
    Aliases: texts,
    DriverOpts: textMap.exactOptional(),
  },
  { keep: ["Target"], maps: ["DriverOpts"] },
);

const placementSchema = struct({
  Constraints: texts,
  Preferences: z
    .array(
      z.object({ Spread: z.object({ SpreadDescriptor: z.string().default("") }).exactOptional() }),
    )
    .transform((list) => list.flatMap(({ Spread }) => (Spread ? [{ Spread }] : [])))
    .exactOptional(),
  MaxReplicas: uint64,
  Platforms: z.array(struct({ Architecture: text, OS: text })).exactOptional(),
});

const pluginPrivileges = z
  .array(struct({ name: text, description: text, value: texts }))
  .exactOptional();
const pluginSpecSchema = struct({
  name: text,
  remote: text,
  privileges: pluginPrivileges,
  // The API reference uses this name for `privileges`.
  PluginPrivilege: pluginPrivileges,
  disabled: flag,
  env: texts,
});

const taskSpecSchema = z.object({
  ContainerSpec: containerSpecSchema.exactOptional(),
  PluginSpec: pluginSpecSchema.exactOptional(),
  NetworkAttachmentSpec: z.object({ ContainerID: text }).exactOptional(),
  Resources: resourcesSchema.exactOptional(),
  RestartPolicy: restartPolicySchema.exactOptional(),
  Placement: placementSchema.exactOptional(),
  Networks: z.array(attachmentSchema).exactOptional(),
  LogDriver: driverSchema.exactOptional(),
  ForceUpdate: uint64.default(0),
  Runtime: text,
});

const updateConfigSchema = struct(
  {
    // As in Go, omitted Parallelism and MaxFailureRatio are zero: update all tasks at once and tolerate no failure.
    Parallelism: uint64.default(0),
    Delay: duration,
    FailureAction: oneOf(
      ["pause", "continue", "rollback"],
      (value) => `unrecognized update failure action ${value}`,
    ),
    Monitor: duration,
    MaxFailureRatio: z.number().default(0),
    Order: oneOf(["stop-first", "start-first"], (value) => `unrecognized update order ${value}`),
  },
  { keep: ["Parallelism", "MaxFailureRatio"] },
);

const portNumber = integerIn(0n, 65_535n).transform(Number);
const portSchema = struct(
  {
    Name: text,
    Protocol: anyCase(
      PROTOCOLS,
      oneOf(
        PROTOCOLS,
        (value) => `invalid port protocol "${value}": use tcp, udp or sctp`,
      ).unwrap(),
    ),
    TargetPort: portNumber.default(0),
    PublishedPort: portNumber.exactOptional(),
    PublishMode: anyCase(
      PUBLISH_MODES,
      oneOf(
        PUBLISH_MODES,
        (value) => `invalid publish mode "${value}": use ingress or host`,
      ).unwrap(),
    ),
  },
  { keep: ["TargetPort"] },
);

/** Rounding is harmless, because validation rejects any count that is not exact as a number. */
const taskCount = uint64.unwrap().transform(Number).exactOptional();
const jobSchema = z.object({ MaxConcurrent: uint64, TotalCompletions: taskCount });

/** Body of POST /services/create and /services/{id}/update. */
export const serviceSpecSchema = z.object({
  Name: z.string().default(""),
  Labels: textMap.default({}),
  TaskTemplate: taskSpecSchema.default({ ForceUpdate: 0 }),
  Mode: z
    .object({
      Replicated: z.object({ Replicas: taskCount }).exactOptional(),
      Global: emptyObject.exactOptional(),
      ReplicatedJob: jobSchema.exactOptional(),
      GlobalJob: emptyObject.exactOptional(),
    })
    .default({}),
  UpdateConfig: updateConfigSchema.exactOptional(),
  RollbackConfig: updateConfigSchema.exactOptional(),
  EndpointSpec: struct({
    Mode: oneOf(["vip", "dnsrr"], (value) => `invalid resolution mode: "${value}"`),
    Ports: z.array(portSchema).exactOptional(),
  }).exactOptional(),
  Networks: z.array(attachmentSchema).exactOptional(),
});
export type ParsedServiceSpec = z.output<typeof serviceSpecSchema>;

/** Body of POST /nodes/{id}/update. */
export const nodeSpecSchema = z.object({
  Name: text,
  Labels: textMap.default({}),
  Role: z.string().default(""),
  Availability: z.string().default(""),
});

/** Body of POST /secrets/create, /configs/create and their updates. */
export const dataSpecSchema = z.object({
  Name: z.string().default(""),
  Labels: textMap.default({}),
  Data: bytes.exactOptional(),
  Driver: driverSchema.exactOptional(),
  Templating: driverSchema.exactOptional(),
});
export type ParsedDataSpec = z.output<typeof dataSpecSchema>;

/** Body of POST /networks/create. */
export const networkCreateSchema = z.object({
  Name: z.string().default(""),
  Driver: z.string().default(""),
  Scope: z.string().default(""),
  Internal: z.boolean().default(false),
  Attachable: z.boolean().default(false),
  Ingress: z.boolean().default(false),
  EnableIPv4: flag,
  EnableIPv6: z.boolean().default(false),
  ConfigOnly: z.boolean().default(false),
  ConfigFrom: z.object({ Network: z.string().default("") }).exactOptional(),
  IPAM: z
    .object({
      Driver: z.string().default(""),
      Options: textMap.default({}),
      Config: z
        .array(
          struct({
            Subnet: text,
            IPRange: text,
            Gateway: text,
            AuxiliaryAddresses: textMap.exactOptional(),
          }),
        )
        .default([]),
    })
    .default({ Driver: "", Options: {}, Config: [] }),
  Options: textMap.default({}),
  Labels: textMap.default({}),
});
export type NetworkCreate = z.output<typeof networkCreateSchema>;
