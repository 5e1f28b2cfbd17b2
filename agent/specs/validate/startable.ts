/**
 * Detects spec values that would prevent a container from starting on any node, so that the API request fails instead
 * of every task. Values that contain templates are checked later, by the node that expands them.
 *
 * Source: the errors of Docker Engine 20.10 for POST /containers/create and /start; runc's cgroup and rlimit errors.
 */
import { isIP } from "node:net";
import { constants } from "node:os";
import { posix } from "node:path";
import { TEXT_BYTES_MAX } from "../../../core/objects/secret-variables.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { ContainerSpec, TaskSpec } from "../../../core/objects/task.ts";
import { type Int64, toBigInt } from "../../../core/objects/int64.ts";

/**
 * The maximum size of a spec as JSON. The size is limited because every task stores a copy, and because Linux limits
 * arguments plus environment to 2 MiB. Source: SwarmKit manager/state/raft, which has the same limit per transaction.
 */
export const SPEC_BYTES_MAX = 1.5 * 1024 * 1024;
const MEMORY_LIMIT_BYTES_MIN = 6 * 1024 * 1024;
/** The maximum hostname length. Source: Linux, __NEW_UTS_LEN. */
const HOSTNAME_LENGTH_MAX = 64;
const VOLUME_NAME = /^[a-zA-Z0-9][a-zA-Z0-9_.-]+$/;
const PROBES = new Set(["NONE", "CMD", "CMD-SHELL"]);

/** Normalizes a path to its absolute form. */
export function normalizePath(path: string): string {
  return posix.resolve("/", path);
}

/** Returns an error message if the spec is too large. The message names the largest part of the spec. */
export function sizeProblem(spec: ServiceSpec): string | undefined {
  const sizeOf = (value: unknown) => Buffer.byteLength(JSON.stringify(value ?? null));
  const size = sizeOf(spec);
  if (size <= SPEC_BYTES_MAX) return undefined;
  const { ContainerSpec: container } = spec.TaskTemplate;
  const parts = [
    ["environment", container.Env],
    ["labels", [spec.Labels, container.Labels]],
    ["command", [container.Command, container.Args]],
  ] as const;
  const [[partName, value] = ["", undefined]] = parts.toSorted(
    (a, b) => sizeOf(b[1]) - sizeOf(a[1]),
  );
  return `the spec has ${size} bytes (${sizeOf(value)} in its ${partName}), more than the limit of ${SPEC_BYTES_MAX}; move large values to a config (docker config create)`;
}

/** Returns the reason why the task's container could never start, or undefined if there is none. */
export function startProblem({
  ContainerSpec: container,
  Resources,
}: TaskSpec): string | undefined {
  return (
    limitProblem(Resources?.Limits) ??
    variableProblem(container.Env ?? []) ??
    argumentProblem([...(container.Command ?? []), ...(container.Args ?? [])]) ??
    mountProblem(container) ??
    processProblem(container)
  );
}

function limitProblem(limits: NonNullable<TaskSpec["Resources"]>["Limits"]): string | undefined {
  const { MemoryBytes: bytes } = limits ?? {};
  if (bytes !== undefined && Number(bytes) < MEMORY_LIMIT_BYTES_MIN) {
    return `invalid memory limit ${bytes}: must be at least 6MiB`;
  }
  return undefined;
}

function variableProblem(lines: readonly string[]): string | undefined {
  for (const line of lines) {
    const [name = ""] = line.split("=", 1);
    if (name === "")
      return `invalid environment variable "${line.slice(0, 40)}": the name is empty`;
    if (line.includes("\0")) {
      return `invalid environment variable ${name.replaceAll("\0", "\\0")}: contains a NUL byte; use a secret or config for binary data`;
    }
    const bytes = Buffer.byteLength(line);
    if (bytes >= TEXT_BYTES_MAX) {
      return `invalid environment variable ${name.slice(0, 40)}: it has ${bytes} bytes, but Linux requires fewer than ${TEXT_BYTES_MAX}; use a config`;
    }
  }
  return undefined;
}

function argumentProblem(args: readonly string[]): string | undefined {
  const long = args.find((arg) => Buffer.byteLength(arg) >= TEXT_BYTES_MAX);
  if (long === undefined) return undefined;
  return `invalid argument "${long.slice(0, 40)}…": it has ${Buffer.byteLength(long)} bytes, but Linux requires fewer than ${TEXT_BYTES_MAX}; use a config`;
}

function isTemplate(text: string): boolean {
  return text.includes("{{");
}

/** The string fields of a mount. The request schema has already checked their types. */
type MountTexts = { Type?: string; Source?: string; Target?: string };

function mountProblem(container: ContainerSpec): string | undefined {
  const targets = new Map<string, string>();
  for (const mount of container.Mounts ?? []) {
    const { Type: type = "", Source: source = "", Target: target = "" } = mount as MountTexts;
    if (isTemplate(target)) continue;
    if (!target.startsWith("/")) {
      return `invalid mount target "${target}": must be an absolute path, such as /${target}`;
    }
    const path = normalizePath(target);
    if (path === "/")
      return `invalid mount target "${target}": cannot mount over the container's root directory`;
    const other = targets.get(path);
    if (other !== undefined) {
      return `duplicate mount point: ${target} is ${other === target ? "listed twice" : `the same as ${other}`}`;
    }
    targets.set(path, target);
    const problem = isTemplate(source) ? undefined : sourceProblem(mount, type, source);
    if (problem !== undefined) return problem;
  }
  return fileProblem(container, targets);
}

function sourceProblem(
  mount: Record<string, unknown>,
  type: string,
  source: string,
): string | undefined {
  if (type === "bind" && !source.startsWith("/")) {
    return `invalid bind source "${source}": must be an absolute path; for a named volume use type=volume`;
  }
  if (type === "tmpfs") {
    const { SizeBytes = 0 } = (mount["TmpfsOptions"] ?? {}) as { SizeBytes?: Int64 };
    return Number(SizeBytes) < 0
      ? `invalid tmpfs size ${SizeBytes}: must not be negative`
      : undefined;
  }
  const options = mount["VolumeOptions"] as { DriverConfig?: { Name?: string } } | undefined;
  const isLocal = ["", "local"].includes(options?.DriverConfig?.Name ?? "");
  if (type !== "volume" || !isLocal || source === "" || VOLUME_NAME.test(source)) return undefined;
  const hint = source.startsWith("/") ? "; for a host path use type=bind" : "";
  return `invalid volume name "${source}": use at least two characters from [a-zA-Z0-9_.-], starting with a letter or digit${hint}`;
}

/** Detects a secret or config whose target is also a mount point. */
function fileProblem(
  container: ContainerSpec,
  targets: ReadonlyMap<string, string>,
): string | undefined {
  for (const [references, folder] of [
    [container.Secrets ?? [], "/run/secrets"],
    [container.Configs ?? [], "/"],
  ] as const) {
    for (const { File } of references) {
      const { Name: name } = (File ?? {}) as { Name?: string };
      const path = name === undefined ? undefined : posix.resolve(folder, name);
      const other = path === undefined ? undefined : targets.get(path);
      if (other !== undefined)
        return `duplicate mount point: ${other} is also the target of a secret or config`;
    }
  }
  return undefined;
}

function processProblem(container: ContainerSpec): string | undefined {
  const { Dir = "", Hostname = "", StopSignal = "", Healthcheck, Hosts = [] } = container;
  if (Dir !== "" && !Dir.startsWith("/")) {
    return `invalid working directory "${Dir}": must be an absolute path, such as /${Dir}`;
  }
  if (!isTemplate(Hostname) && Hostname.length > HOSTNAME_LENGTH_MAX) {
    return `invalid hostname "${Hostname}": it has ${Hostname.length} characters, more than the limit of ${HOSTNAME_LENGTH_MAX}`;
  }
  if (StopSignal !== "" && !isSignal(StopSignal)) {
    return `invalid stop signal "${StopSignal}": use a name such as SIGTERM, or a number`;
  }
  const [probe] = Healthcheck?.Test ?? [];
  if (probe !== undefined && probe !== "" && !PROBES.has(probe)) {
    return `invalid healthcheck "${probe}": must start with CMD, CMD-SHELL or NONE`;
  }
  for (const { Name, Soft, Hard } of container.Ulimits ?? []) {
    if (Hard !== -1 && (toBigInt(Soft) > toBigInt(Hard) || Soft === -1)) {
      return `invalid ulimit ${Name}: the soft limit ${Soft} exceeds the hard limit ${Hard}`;
    }
  }
  for (const line of Hosts) {
    const [address = "", ...names] = line.trim().split(/\s+/);
    // As in Swarm, an entry without a hostname is ignored.
    if (names.length === 0) continue;
    if (address !== "host-gateway" && isIP(address) === 0) {
      return `invalid host entry "${line}": "${address}" is not an IP address`;
    }
  }
  return undefined;
}

/** Returns true if the text is a valid signal name or number. Source: moby/sys/signal, ParseSignal. */
function isSignal(text: string): boolean {
  const number = Number(text);
  if (Number.isInteger(number)) return number > 0;
  const name = text.toUpperCase().replace(/^SIG/, "");
  return (
    Object.hasOwn(constants.signals, `SIG${name}`) ||
    /^(?:CLD|RTMIN(?:\+\d+)?|RTMAX(?:-\d+)?)$/.test(name)
  );
}
