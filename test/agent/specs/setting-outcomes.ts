/**
 * The outcome of every field of a service, a network and the swarm spec in Docker Engine API 1.56. A new field in
 * agent/specs/request/spec-schema.ts or swarm-schema.ts needs a row here. Paths skip list indexes.
 */

/** Other fields that the sample value needs, by path. */
type Context = Record<string, unknown>;

export type Outcome =
  /** The sample value changes the container that the engine is asked to create. */
  | { kind: "container"; value: unknown; context?: Context }
  /** The cluster applies the field; `file` reads it, and that file's tests cover the behaviour. */
  | { kind: "read"; file: string }
  /** The request with the sample value gets a warning, or fails, with a message that contains `text`. */
  | { kind: "warning" | "error"; value: unknown; text: string; context?: Context }
  /** Swarm does not act on the field either. */
  | { kind: "inert"; reason: string };

const container = (value: unknown, context: Context = {}): Outcome => ({
  kind: "container",
  value,
  context,
});
const read = (file: string): Outcome => ({ kind: "read", file });
const warning = (value: unknown, text: string, context: Context = {}): Outcome => ({
  kind: "warning",
  value,
  text,
  context,
});
const error = (value: unknown, text: string): Outcome => ({ kind: "error", value, text });
const inert = (reason: string): Outcome => ({ kind: "inert", reason });

function below(prefix: string, rows: Record<string, Outcome>): Record<string, Outcome> {
  return Object.fromEntries(Object.entries(rows).map(([path, row]) => [`${prefix}.${path}`, row]));
}

/** The fields that hold lists of objects. */
export const LISTS = new Set([
  "Mounts",
  "Secrets",
  "Configs",
  "Ulimits",
  "Networks",
  "Ports",
  "Config",
]);

const C = "TaskTemplate.ContainerSpec";
const VOLUME = { [`${C}.Mounts.Type`]: "volume", [`${C}.Mounts.Source`]: "data" };
const TMPFS = { [`${C}.Mounts.Type`]: "tmpfs", [`${C}.Mounts.Source`]: "" };
const IMAGE = { [`${C}.Mounts.Type`]: "image", [`${C}.Mounts.Source`]: "busybox" };
const MEMORY = { "TaskTemplate.Resources.Limits.MemoryBytes": 2 ** 26 };
const SECCOMP = { [`${C}.Privileges.Seccomp.Mode`]: "custom" };
const CONTAINER_SPEC = "agent/runtime/reconciler/container-spec.ts";
const VALIDATE = "agent/specs/validate/validate.ts";
const UPDATE = read("core/orchestrator/update.ts");
const GENERIC = read("core/objects/generic-resource.ts");
const PLUGIN = read("agent/runtime/reconciler/plugins.ts");

const FILE = {
  Name: container("other"),
  UID: container("5"),
  GID: container("6"),
  Mode: container(0o400),
};
const UPDATE_CONFIG = {
  Parallelism: UPDATE,
  Delay: UPDATE,
  FailureAction: UPDATE,
  Monitor: UPDATE,
  MaxFailureRatio: UPDATE,
  Order: UPDATE,
};
const PLUGIN_PRIVILEGE = {
  name: PLUGIN,
  description: inert("it is a text for people"),
  value: PLUGIN,
};

export const SERVICE_OUTCOMES: Record<string, Outcome> = {
  Name: container("other"),
  Labels: read("agent/api/routes/docker/services.ts"),
  ...below(C, {
    Image: container("nginx"),
    Labels: container({ a: "b" }),
    Command: container(["a"]),
    Args: container(["a"]),
    Hostname: container("a"),
    Env: container(["A=b"]),
    Dir: container("/a"),
    User: container("a"),
    Groups: container(["a"]),
    ...below("Privileges", {
      // Linux engines reject a credential spec, and the task shows the engine's error.
      ...below("CredentialSpec", {
        Config: read(VALIDATE),
        File: container("a"),
        Registry: container("a"),
      }),
      ...below("SELinuxContext", {
        Disable: container(true),
        User: container("a"),
        Role: container("a"),
        Type: container("a"),
        Level: container("a"),
      }),
      "Seccomp.Mode": container("unconfined"),
      "Seccomp.Profile": container(btoa("{}"), SECCOMP),
      "AppArmor.Mode": container("disabled"),
      NoNewPrivileges: container(true),
    }),
    TTY: container(true),
    OpenStdin: container(true),
    ReadOnly: container(true),
    ...below("Mounts", {
      Target: container("/other"),
      Source: container("/other"),
      Type: container("volume", { [`${C}.Mounts.Source`]: "{{.Service.Name}}" }),
      ReadOnly: container(true),
      Consistency: inert("only Docker Desktop reads it"),
      ...below("BindOptions", {
        Propagation: container("rslave"),
        NonRecursive: container(true),
        CreateMountpoint: container(true),
        ReadOnlyNonRecursive: container(true),
        ReadOnlyForceRecursive: container(true),
      }),
      ...below("VolumeOptions", {
        NoCopy: container(true, VOLUME),
        Labels: container({ a: "b" }, VOLUME),
        "DriverConfig.Name": container("nfs", VOLUME),
        "DriverConfig.Options": container({ a: "b" }, VOLUME),
        Subpath: container("a", VOLUME),
      }),
      "ImageOptions.Subpath": container("a", IMAGE),
      ...below("TmpfsOptions", {
        SizeBytes: container(1024, TMPFS),
        Mode: container(0o700, TMPFS),
        Options: container([["exec"]], TMPFS),
      }),
    }),
    StopSignal: container("SIGHUP"),
    StopGracePeriod: container(3e9),
    ...below("Healthcheck", {
      Test: container(["NONE"]),
      Interval: container(1e9),
      Timeout: container(1e9),
      Retries: container(2),
      StartPeriod: container(1e9),
      StartInterval: container(1e9),
    }),
    Hosts: container(["192.0.2.1 a"]),
    ...below("DNSConfig", {
      Nameservers: container(["192.0.2.53"]),
      Search: container(["example"]),
      Options: container(["rotate"]),
    }),
    ...below("Secrets.File", FILE),
    "Secrets.SecretID": read(VALIDATE),
    "Secrets.SecretName": read(VALIDATE),
    ...below("Configs.File", FILE),
    "Configs.Runtime": read(VALIDATE),
    "Configs.ConfigID": read(VALIDATE),
    "Configs.ConfigName": read(VALIDATE),
    OomScoreAdj: container(5),
    Isolation: container("process"),
    Init: container(true),
    Sysctls: container({ "net.core.somaxconn": "9" }),
    CapabilityAdd: container(["CAP_NET_ADMIN"]),
    CapabilityDrop: container(["CAP_CHOWN"]),
    ...below("Ulimits", { Name: container("nproc"), Soft: container(2), Hard: container(8) }),
    Shoal: container({ ShmSize: 2 ** 20 }),
  }),
  ...below("TaskTemplate", {
    ...below("PluginSpec", {
      name: read("core/objects/task.ts"),
      remote: PLUGIN,
      disabled: read("agent/runtime/reconciler/execute.ts"),
      env: PLUGIN,
      ...below("privileges", PLUGIN_PRIVILEGE),
      ...below("PluginPrivilege", PLUGIN_PRIVILEGE),
    }),
    "NetworkAttachmentSpec.ContainerID": error("a", "runtime attachment"),
    ...below("Resources", {
      ...below("Limits", {
        NanoCPUs: container(1e9),
        MemoryBytes: container(2 ** 26),
        Pids: container(9),
      }),
      ...below("Reservations", {
        NanoCPUs: read("core/placement/node-info.ts"),
        MemoryBytes: read("core/placement/node-info.ts"),
        ...below("GenericResources.NamedResourceSpec", { Kind: GENERIC, Value: GENERIC }),
        ...below("GenericResources.DiscreteResourceSpec", { Kind: GENERIC, Value: GENERIC }),
      }),
      SwapBytes: container(2 ** 20, MEMORY),
      MemorySwappiness: container(10),
    }),
    ...below("RestartPolicy", {
      Condition: read("core/placement/may-restart.ts"),
      Delay: read("core/placement/slot.ts"),
      MaxAttempts: read("core/placement/may-restart.ts"),
      Window: read("core/placement/may-restart.ts"),
    }),
    ...below("Placement", {
      Constraints: read("core/placement/filters.ts"),
      "Preferences.Spread.SpreadDescriptor": read("core/scheduler/schedule.ts"),
      MaxReplicas: read("core/placement/filters.ts"),
      "Platforms.Architecture": read("core/placement/constraint.ts"),
      "Platforms.OS": read("core/placement/constraint.ts"),
    }),
    // Any difference in the task spec replaces the tasks, so no code has to name this field.
    ForceUpdate: read("core/objects/task.ts"),
    Runtime: read(VALIDATE),
    ...below("Networks", {
      Target: read(VALIDATE),
      Aliases: read("core/allocator/allocate.ts"),
      DriverOpts: read(CONTAINER_SPEC),
    }),
    "LogDriver.Name": container("local"),
    "LogDriver.Options": container({ a: "b" }, { "TaskTemplate.LogDriver.Name": "local" }),
  }),
  ...below("Mode", {
    "Replicated.Replicas": read("core/objects/service.ts"),
    Global: read("core/objects/service.ts"),
    "ReplicatedJob.MaxConcurrent": read("core/orchestrator/jobs.ts"),
    "ReplicatedJob.TotalCompletions": read("core/objects/service.ts"),
    GlobalJob: read("core/objects/service.ts"),
  }),
  ...below("UpdateConfig", UPDATE_CONFIG),
  ...below("RollbackConfig", UPDATE_CONFIG),
  // The list at the top level is used in place of an empty TaskTemplate.Networks.
  ...below("Networks", {
    Target: warning("other", "Networks has no effect", { "TaskTemplate.Networks.Target": "net1" }),
    Aliases: read("core/allocator/allocate.ts"),
    DriverOpts: read(CONTAINER_SPEC),
  }),
  ...below("EndpointSpec", {
    Mode: read("core/allocator/allocate.ts"),
    ...below("Ports", {
      Name: inert("it only names the port"),
      Protocol: read("core/allocator/ports.ts"),
      TargetPort: read(CONTAINER_SPEC),
      PublishedPort: read("core/allocator/ports.ts"),
      PublishMode: read("core/allocator/ports.ts"),
    }),
  }),
};

const NETWORK_PLAN = read("agent/specs/validate/network-plan.ts");
const BRIDGE = read("net/mesh/plan/docker-network.ts");

export const NETWORK_OUTCOMES: Record<string, Outcome> = {
  Name: BRIDGE,
  Driver: NETWORK_PLAN,
  Scope: NETWORK_PLAN,
  Internal: BRIDGE,
  Attachable: read("core/allocator/attachments.ts"),
  Ingress: read("core/allocator/allocate.ts"),
  ConfigOnly: NETWORK_PLAN,
  // Only local-driver networks support ConfigFrom.
  "ConfigFrom.Network": error("cfg", "cannot use the node-local configuration cfg"),
  "IPAM.Driver": error("other", 'IPAM driver "other"'),
  "IPAM.Config.Subnet": NETWORK_PLAN,
  "IPAM.Config.IPRange": read("core/allocator/ipam.ts"),
  "IPAM.Config.Gateway": NETWORK_PLAN,
  "IPAM.Config.AuxiliaryAddresses": warning({ a: "10.9.0.7" }, "aux-address 10.9.0.7", {
    "IPAM.Config.Subnet": "10.9.0.0/24",
  }),
  "IPAM.Options": warning({ a: "b" }, "IPAM option a"),
  EnableIPv4: warning(false, "EnableIPv4=false"),
  EnableIPv6: NETWORK_PLAN,
  // Options other than the MTU, encryption and the VXLAN ID cause a warning.
  Options: warning({ a: "b" }, "driver option a"),
  Labels: BRIDGE,
};

const CA_CONFIG = read("agent/api/routes/docker/ca-config.ts");

/** The outcomes for the swarm spec. Its warnings appear in GET /info after an update. */
export const SWARM_OUTCOMES: Record<string, Outcome> = {
  Name: error("other", 'must be named "default"'),
  Labels: inert("they are only shown"),
  "Orchestration.TaskHistoryRetentionLimit": read("core/orchestrator/reaper.ts"),
  ...below("Raft", {
    SnapshotInterval: read("agent/manager/manager.ts"),
    KeepOldSnapshots: warning(2, "Raft.KeepOldSnapshots=2"),
    LogEntriesForSlowFollowers: read("agent/manager/manager.ts"),
    ElectionTick: warning(20, "Raft.ElectionTick=20"),
    HeartbeatTick: warning(2, "Raft.HeartbeatTick=2"),
  }),
  "Dispatcher.HeartbeatPeriod": read("core/dispatcher/heartbeat-period.ts"),
  ...below("CAConfig", {
    NodeCertExpiry: read("agent/platform/sealing/identity-signer.ts"),
    ...below("ExternalCAs", {
      Protocol: CA_CONFIG,
      URL: CA_CONFIG,
      Options: inert("the CFSSL protocol has no options"),
      CACert: CA_CONFIG,
    }),
    SigningCACert: CA_CONFIG,
    SigningCAKey: CA_CONFIG,
    ForceRotate: CA_CONFIG,
  }),
  "EncryptionConfig.AutoLockManagers": read("agent/api/routes/docker/swarm.ts"),
  "TaskDefaults.LogDriver.Name": read(CONTAINER_SPEC),
  "TaskDefaults.LogDriver.Options": read(CONTAINER_SPEC),
};
