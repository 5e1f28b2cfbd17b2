/** Warnings for service settings that are accepted, as in Swarm, but have no effect on the current nodes. */
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { maxUnavailableWarning } from "../../../core/objects/max-unavailable.ts";
import { msOf } from "../../../core/objects/object-meta.ts";
import { callsSecret } from "../../../core/objects/secret-variables.ts";
import { restartDelayMs } from "../../../core/placement/slot.ts";
import {
  type GenericResource,
  readGenericResources,
} from "../../../core/objects/generic-resource.ts";
import { type ContainerSpec, CPU_LIMIT_NANO_MIN } from "../../../core/objects/task.ts";
import { fenceWarnings } from "../../../core/leases/report.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { plural, showDuration } from "../../../core/text.ts";
import { attachmentWarnings } from "./network-warnings.ts";
import { standbyWarnings } from "./standby-warnings.ts";
import { volumeWarnings } from "./volume-warnings.ts";
import type { ParsedServiceSpec } from "../request/spec-schema.ts";
import { ingressWarning, routeWarning, ruleWarnings } from "./routes.ts";

/** Namespaced sysctls, which a container can set. Source: runc libcontainer/configs/validate. */
const NAMESPACED_SYSCTL =
  /^(?:net\.|fs\.mqueue\.|kernel\.(?:msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced|domainname)$)/;
const HOST_SYSCTL = /^(?:vm|fs|kernel|dev|abi|debug)\./;

/**
 * The first Docker Engine that supports a health check's start interval. Source: Docker Engine API, changes in v1.44.
 */
const START_INTERVAL_SINCE = 25;

/** Returns the warnings for the response to a service create or update. */
export function specWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  const { ContainerSpec: container, Resources } = spec.TaskTemplate;
  const warnings = [
    restartWarning(spec),
    maxUnavailableWarning(spec),
    ...fenceWarnings(view, spec),
    routeWarning(view, spec),
    ...ruleWarnings(view, spec),
    ingressWarning(view, spec),
    cpuWarning(view, Number(Resources?.Limits?.NanoCPUs ?? 0)),
    container.Healthcheck?.StartInterval
      ? startIntervalWarning(view, msOf(container.Healthcheck.StartPeriod))
      : undefined,
    ...attachmentWarnings(view, spec),
    ...volumeWarnings(view, spec),
    ...standbyWarnings(view, spec),
    ...privilegeWarnings(container.Privileges),
    ...ownerWarnings(container),
    secretCallWarning(container),
    ...(container.Mounts ?? []).map(tmpfsWarning),
    ...readGenericResources(Resources?.Reservations?.GenericResources ?? []).map(resourceWarning),
    ...(container.Hosts ?? []).map(hostsWarning),
  ];
  for (const name of Object.keys(container.Sysctls ?? {})) {
    if (NAMESPACED_SYSCTL.test(name) || !HOST_SYSCTL.test(name)) continue;
    warnings.push(
      `sysctl ${name} applies to the whole host, so a container cannot set it: remove it and run sysctl -w on the nodes`,
    );
  }
  return warnings.filter((warning) => warning !== undefined);
}

/** Returns warnings for the fields of a request that normaliseServiceSpec() leaves out of the stored spec. */
export function droppedFieldWarnings({ TaskTemplate, Networks }: ParsedServiceSpec): string[] {
  const { Runtime, Resources, LogDriver, Networks: attachments = [] } = TaskTemplate;
  if (Runtime !== "plugin") {
    // Clients that support old engines send the same list in `Networks` and `TaskTemplate.Networks`, so warn only about
    // networks that are missing from the latter.
    const isDropped = (Networks ?? []).some(
      ({ Target }) =>
        attachments.length > 0 && attachments.every((attachment) => attachment.Target !== Target),
    );
    return isDropped
      ? ["Networks has no effect when TaskTemplate.Networks is set: list all networks there"]
      : [];
  }
  const dropped = {
    ContainerSpec: TaskTemplate.ContainerSpec?.Image,
    Resources: Object.keys({ ...Resources?.Limits, ...Resources?.Reservations }).length,
    LogDriver: LogDriver?.Name,
    Networks: attachments.length + (Networks?.length ?? 0),
  };
  return Object.entries(dropped)
    .filter(([, value]) => Boolean(value))
    .map(([name]) => `${name} has no effect on a plugin service: remove it`);
}

function privilegeWarnings(privileges: ContainerSpec["Privileges"]): (string | undefined)[] {
  // The cast is safe because the request schema has checked that Seccomp and AppArmor are objects.
  const { Seccomp = {}, AppArmor = {} } = (privileges ?? {}) as Record<
    string,
    { Mode?: unknown; Profile?: unknown }
  >;
  const unknownMode = (name: string, mode: unknown, modes: unknown[]) =>
    !mode || modes.includes(mode)
      ? undefined
      : `Privileges.${name}.Mode ${JSON.stringify(mode)} has no effect: use one of ${modes.join(", ")}`;
  return [
    unknownMode("Seccomp", Seccomp.Mode, ["default", "unconfined", "custom"]),
    unknownMode("AppArmor", AppArmor.Mode, ["default", "disabled"]),
    (Seccomp.Mode === "custom") === Boolean(Seccomp.Profile)
      ? undefined
      : 'Privileges.Seccomp has no effect with only one of Mode "custom" and Profile: set both',
  ];
}

function ownerWarnings({ Secrets = [], Configs = [] }: ContainerSpec): string[] {
  return [...Secrets, ...Configs].flatMap(({ File }) => {
    // The cast is safe because the request schema has checked that these fields are strings.
    const { Name, UID = "", GID = "" } = (File ?? {}) as Record<string, string>;
    return Object.entries({ UID, GID })
      .filter(([, id]) => !/^\d*$/.test(id))
      .map(
        ([field, id]) =>
          `${field} "${id}" of file ${Name} has no effect, so root owns the file: use a numeric ID`,
      );
  });
}

function tmpfsWarning({ Type, Source, Target }: Record<string, unknown>): string | undefined {
  if (Type !== "tmpfs" || !Source) return undefined;
  return `the source of tmpfs mount ${String(Target)} has no effect, and its data is lost when the task stops: remove the source, or use type=volume`;
}

function resourceWarning(resource: GenericResource): string | undefined {
  if (!("NamedResourceSpec" in resource)) return undefined;
  const { Kind, Value } = resource.NamedResourceSpec;
  return `the name "${Value}" of generic resource ${Kind} has no effect, so each task gets any one ${Kind}: reserve an amount, such as ${Kind}=1`;
}

function hostsWarning(line: string): string | undefined {
  if (/\S\s+\S/.test(line)) return undefined;
  return `Hosts entry "${line}" has no effect: write it as "<address> <name>"`;
}

/**
 * Warns if MaxAttempts can never be reached. This happens when the restart delays for that many attempts add up to more
 * than the restart window.
 */
function restartWarning({ TaskTemplate: { RestartPolicy: policy } }: ServiceSpec) {
  const { MaxAttempts = 0, Window = 0, Condition = "any" } = policy ?? {};
  const windowMs = msOf(Window);
  const totalDelayMs = Number(MaxAttempts) * restartDelayMs(policy);
  if (Condition === "none" || MaxAttempts === 0 || windowMs === 0 || totalDelayMs <= windowMs) {
    return undefined;
  }
  return `restart-max-attempts is never reached: ${MaxAttempts} attempts take at least ${showDuration(totalDelayMs)}, but restart-window is ${showDuration(windowMs)}; increase the window or reduce the delay`;
}

function cpuWarning(view: ClusterView, limitNano: number): string | undefined {
  if (limitNano > 0 && limitNano < CPU_LIMIT_NANO_MIN)
    return `the CPU limit ${limitNano / 1e9} is below the kernel's minimum, so tasks get ${CPU_LIMIT_NANO_MIN / 1e9}`;
  const largestNano = Math.max(
    0,
    ...view.nodes().map((node) => node.description?.Resources.NanoCPUs ?? 0),
  );
  if (largestNano === 0 || limitNano <= largestNano) return undefined;
  return `no node has ${limitNano / 1e9} CPUs (the largest has ${largestNano / 1e9}), so every Docker Engine will reject this CPU limit`;
}

/**
 * Warns if a health check has a start interval but no start period, or if some nodes' engines would silently ignore the
 * start interval.
 */
function startIntervalWarning(view: ClusterView, startPeriodMs: number): string | undefined {
  if (startPeriodMs === 0) {
    return "the healthcheck's start interval has no effect without a start period: set one (--health-start-period)";
  }
  const older = view.nodes().filter(({ description }) => {
    const major = Number.parseInt(description?.Engine.EngineVersion ?? "", 10);
    return major < START_INTERVAL_SINCE;
  });
  if (older.length === 0) return undefined;
  const nodes = plural(older.length, "node has", "nodes have");
  return `the healthcheck's start interval needs Docker Engine ${START_INTERVAL_SINCE}; ${nodes} an older engine, which uses the regular interval instead`;
}

/** The program would take the text of the call for its password. */
function secretCallWarning({ Command = [], Args = [], Healthcheck, Secrets = [] }: ContainerSpec) {
  const words = [...Command, ...Args, ...(Healthcheck?.Test ?? [])];
  return Secrets.length > 0 && words.some(callsSecret)
    ? "{{secret}} in a command or health check stays literal text: put it in an environment variable, and let a shell expand that"
    : undefined;
}
