/**
 * Schemas for the specs in Docker API request bodies. Parsing drops the zero values that Go omits (`omitempty`), so
 * that equivalent specs from different clients are equal and `"TTY": false` does not replace tasks. Semantic checks are
 * in ../validate/validate.ts.
 *
 * Source: Docker Engine API v1.41; moby api/types/swarm.
 */
import { isIP } from "node:net";
import { z } from "zod";
import { WHOLE_TEXT } from "../../platform/host/shape.ts";
import {
  anyCase,
  count,
  flag,
  integer,
  logDriverSchema,
  text,
  textMap,
  texts,
} from "./field-schemas.ts";
import { isEmptyMap, omitEmpty } from "./go-values.ts";

const record = z.looseObject({});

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

/**
 * Returns a schema that accepts any object. The `fields` are listed only so that alignKeys() corrects their letter
 * case.
 */
function looseFields(...fields: string[]) {
  const shape = Object.fromEntries(fields.map((field) => [field, z.unknown().exactOptional()]));
  return z.looseObject(shape).exactOptional();
}

const privilegesSchema = z
  .looseObject({
    CredentialSpec: looseFields("Config", "File", "Registry"),
    SELinuxContext: looseFields("Disable", "User", "Role", "Type", "Level"),
    Seccomp: looseFields("Mode", "Profile"),
    AppArmor: looseFields("Mode"),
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
  .looseObject({
    Type: anyCase(MOUNT_TYPES, z.string()),
    Source: text,
    Target: text,
    ReadOnly: flag,
    Consistency: text,
    BindOptions: z.looseObject({ Propagation: anyCase(PROPAGATIONS, z.string()) }).exactOptional(),
    VolumeOptions: z
      .looseObject({
        NoCopy: flag,
        Labels: textMap.exactOptional(),
        DriverConfig: z
          .looseObject({ Name: text, Options: textMap.exactOptional() })
          .exactOptional(),
      })
      .exactOptional(),
    TmpfsOptions: z.looseObject({ SizeBytes: integer, Mode: integer }).exactOptional(),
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

const fileTargetSchema = z.looseObject({
  Name: z.string().default(""),
  UID: z.string().default("0"),
  GID: z.string().default("0"),
  Mode: z.int().default(0),
});
const secretReferenceSchema = z.looseObject({
  File: fileTargetSchema.exactOptional(),
  SecretID: z.string().default(""),
  SecretName: z.string().default(""),
});
const configReferenceSchema = z.looseObject({
  File: fileTargetSchema.exactOptional(),
  Runtime: record.exactOptional(),
  ConfigID: z.string().default(""),
  ConfigName: z.string().default(""),
});

const healthcheckSchema = struct({
  Test: texts,
  Interval: integer,
  Timeout: integer,
  Retries: integer,
  StartPeriod: integer,
  StartInterval: integer,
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
    StopGracePeriod: integer,
    Healthcheck: healthcheckSchema.exactOptional(),
    Hosts: texts,
    DNSConfig: struct({ Nameservers: servers, Search: texts, Options: texts }).exactOptional(),
    Secrets: z.array(secretReferenceSchema).exactOptional(),
    Configs: z.array(configReferenceSchema).exactOptional(),
    Isolation: z
      .string()
      .default("default")
      .transform((isolation) => isolation || "default"),
    Sysctls: textMap.exactOptional(),
    CapabilityAdd: texts,
    CapabilityDrop: texts,
    Ulimits: z.array(z.object({ Name: z.string(), Hard: z.int(), Soft: z.int() })).exactOptional(),
    OomScoreAdj: integer,
    // shoal's extra container options. They are validated in agent/specs/options/container-options.ts.
    Shoal: record.exactOptional(),
  },
  // Keep an empty Image, so that validation can report it with Swarm's message.
  { keep: ["Init", "StopGracePeriod", "Image"], maps: ["Labels", "Sysctls"] },
);
const containerSpecSchema = z.preprocess(withHealthcheck, containerSpecFields);

const limitsShape = { NanoCPUs: integer, MemoryBytes: integer };
const resourcesSchema = z.object({
  Limits: struct({ ...limitsShape, Pids: integer }).exactOptional(),
  Reservations: struct({
    ...limitsShape,
    GenericResources: z.array(record).exactOptional(),
  }).exactOptional(),
  SwapBytes: z.int().min(-1).exactOptional(),
  MemorySwappiness: z.int().min(-1).max(100).exactOptional(),
});

const restartPolicySchema = struct(
  {
    Condition: oneOf(
      ["none", "on-failure", "any"],
      (value) => `invalid RestartCondition: "${value}"`,
    ),
    Delay: integer,
    MaxAttempts: count,
    Window: integer,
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
    .array(z.object({ Spread: z.object({ SpreadDescriptor: z.string() }) }))
    .exactOptional(),
  MaxReplicas: count,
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
  NetworkAttachmentSpec: record.exactOptional(),
  Resources: resourcesSchema.exactOptional(),
  RestartPolicy: restartPolicySchema.exactOptional(),
  Placement: placementSchema.exactOptional(),
  Networks: z.array(attachmentSchema).exactOptional(),
  LogDriver: logDriverSchema.exactOptional(),
  ForceUpdate: z.int().nonnegative().default(0),
  Runtime: text,
});

const updateConfigSchema = struct(
  {
    // As in Go, omitted Parallelism and MaxFailureRatio are zero: update all tasks at once and tolerate no failure.
    Parallelism: z.int().nonnegative().default(0),
    Delay: integer,
    FailureAction: oneOf(
      ["pause", "continue", "rollback"],
      (value) => `unrecognized update failure action ${value}`,
    ),
    Monitor: integer,
    MaxFailureRatio: z.number().default(0),
    Order: oneOf(["stop-first", "start-first"], (value) => `unrecognized update order ${value}`),
  },
  { keep: ["Parallelism", "MaxFailureRatio"] },
);

const portNumber = z.int().min(0).max(65_535);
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

const jobSchema = z.object({ MaxConcurrent: count, TotalCompletions: count });
const emptyObject = z.object({}).transform((): Record<string, never> => ({}));

/** Body of POST /services/create and /services/{id}/update. */
export const serviceSpecSchema = z.object({
  Name: z.string().default(""),
  Labels: textMap.default({}),
  TaskTemplate: taskSpecSchema.default({ ForceUpdate: 0 }),
  Mode: z
    .object({
      Replicated: z.object({ Replicas: count }).exactOptional(),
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
  Data: text,
  Driver: z.looseObject({ Name: text }).exactOptional(),
  Templating: z.object({ Name: z.string(), Options: textMap.exactOptional() }).exactOptional(),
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
