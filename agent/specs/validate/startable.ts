/**
 * Values of a spec with which no engine starts a container, on whatever node: told at the call, with value and cure,
 * and not by tasks that are rejected again and again. Texts with templates are left to the node that knows them.
 *
 * Source: what Docker Engine 20.10 answers to POST /containers/create and /start; runc's cgroup and rlimit errors.
 */
import { isIP } from "node:net";
import { constants } from "node:os";
import { posix } from "node:path";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { ContainerSpec, TaskSpec } from "../../../core/objects/task.ts";

/**
 * How large a whole spec may be as JSON: each task has a copy of it, and a kernel gives a program 2 MiB of arguments
 * and variables. Source: SwarmKit manager/state/raft, the largest change that stock stores.
 */
export const SPEC_BYTES_MAX = 1.5 * 1024 * 1024;
/** The smallest part of a CPU that the kernel gives a container: 1 ms of each 100. */
const CPU_LIMIT_NANO_MIN = 10_000_000;
const MEMORY_LIMIT_BYTES_MIN = 6 * 1024 * 1024;
/** The longest host name. Source: Linux, __NEW_UTS_LEN. */
const HOSTNAME_LENGTH_MAX = 64;
/** How long one argument or variable of a program may be, with its zero byte. Source: Linux, MAX_ARG_STRLEN. */
const TEXT_BYTES_MAX = 128 * 1024;
const VOLUME_NAME = /^[a-zA-Z0-9][a-zA-Z0-9_.-]+$/;
const PROBES = new Set(["NONE", "CMD", "CMD-SHELL"]);

/** Where a path leads to, however it is written. */
export function placeOf(path: string): string {
  return posix.resolve("/", path);
}

/** Why the spec is too large, with its largest part. */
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
  const [[what, value] = ["", undefined]] = parts.toSorted((a, b) => sizeOf(b[1]) - sizeOf(a[1]));
  return `the spec has ${size} bytes, ${sizeOf(value)} of them in its ${what}: ${SPEC_BYTES_MAX} are possible; large texts belong in a config (docker config create)`;
}

/** Why no container of this task could start; undefined when it could. */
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
  const { NanoCPUs: nano, MemoryBytes: bytes } = limits ?? {};
  if (nano !== undefined && nano < CPU_LIMIT_NANO_MIN) {
    return `invalid cpu limit ${nano / 1e9}: no kernel gives a container less than ${CPU_LIMIT_NANO_MIN / 1e9}`;
  }
  if (bytes !== undefined && bytes < MEMORY_LIMIT_BYTES_MIN) {
    return `invalid memory limit ${bytes}: no engine starts a container with less than 6MiB`;
  }
  return undefined;
}

function variableProblem(lines: readonly string[]): string | undefined {
  for (const line of lines) {
    const [name = ""] = line.split("=", 1);
    if (name === "") return `invalid environment variable "${line.slice(0, 40)}": it has no name`;
    if (line.includes("\0")) {
      return `invalid environment variable ${name.replaceAll("\0", "\\0")}: it has a zero byte, which ends a text there; use a secret or config`;
    }
    const bytes = Buffer.byteLength(line);
    if (bytes >= TEXT_BYTES_MAX) {
      return `invalid environment variable ${name.slice(0, 40)}: it has ${bytes} bytes, and Linux starts no program with one of ${TEXT_BYTES_MAX}; use a config`;
    }
  }
  return undefined;
}

function argumentProblem(words: readonly string[]): string | undefined {
  const long = words.find((word) => Buffer.byteLength(word) >= TEXT_BYTES_MAX);
  if (long === undefined) return undefined;
  return `invalid argument "${long.slice(0, 40)}…": it has ${Buffer.byteLength(long)} bytes, and Linux starts no program with one of ${TEXT_BYTES_MAX}; use a config`;
}

function isTemplate(text: string): boolean {
  return text.includes("{{");
}

/** The schema has checked that they are texts, if they are there. */
type MountTexts = { Type?: string; Source?: string; Target?: string };

function mountProblem(container: ContainerSpec): string | undefined {
  const places = new Map<string, string>();
  for (const mount of container.Mounts ?? []) {
    const { Type: type = "", Source: source = "", Target: target = "" } = mount as MountTexts;
    if (isTemplate(target)) continue;
    if (!target.startsWith("/")) {
      return `invalid mount target "${target}": begin at the container's root, as in /${target}`;
    }
    const place = placeOf(target);
    if (place === "/") return `invalid mount target "${target}": the root itself is the image's`;
    const other = places.get(place);
    if (other !== undefined) {
      return `duplicate mount point: ${target} is ${other === target ? "there twice" : `the same as ${other}`}`;
    }
    places.set(place, target);
    const problem = isTemplate(source) ? undefined : sourceProblem(mount, type, source);
    if (problem !== undefined) return problem;
  }
  return fileProblem(container, places);
}

function sourceProblem(
  mount: Record<string, unknown>,
  type: string,
  source: string,
): string | undefined {
  if (type === "bind" && !source.startsWith("/")) {
    return `invalid bind source "${source}": name the path from the host's root; for a volume of that name use type=volume`;
  }
  if (type === "tmpfs") {
    const { SizeBytes = 0 } = (mount["TmpfsOptions"] ?? {}) as { SizeBytes?: number };
    return SizeBytes < 0 ? `invalid tmpfs size ${SizeBytes}: it is less than nothing` : undefined;
  }
  const options = mount["VolumeOptions"] as { DriverConfig?: { Name?: string } } | undefined;
  const isLocal = ["", "local"].includes(options?.DriverConfig?.Name ?? "");
  if (type !== "volume" || !isLocal || source === "" || VOLUME_NAME.test(source)) return undefined;
  const instead = source.startsWith("/") ? "; for a path of the host use type=bind" : "";
  return `invalid volume name "${source}": use two or more of [a-zA-Z0-9_.-], the first a letter or digit${instead}`;
}

/** Secrets and configs are mounted too. */
function fileProblem(
  container: ContainerSpec,
  places: ReadonlyMap<string, string>,
): string | undefined {
  for (const [references, folder] of [
    [container.Secrets ?? [], "/run/secrets"],
    [container.Configs ?? [], "/"],
  ] as const) {
    for (const { File } of references) {
      const { Name: name } = (File ?? {}) as { Name?: string };
      const place = name === undefined ? undefined : posix.resolve(folder, name);
      const other = place === undefined ? undefined : places.get(place);
      if (other !== undefined)
        return `duplicate mount point: ${other} is a secret's or config's too`;
    }
  }
  return undefined;
}

function processProblem(container: ContainerSpec): string | undefined {
  const { Dir = "", Hostname = "", StopSignal = "", Healthcheck, Hosts = [] } = container;
  if (Dir !== "" && !Dir.startsWith("/")) {
    return `invalid working directory "${Dir}": begin at the container's root, as in /${Dir}`;
  }
  if (!isTemplate(Hostname) && Hostname.length > HOSTNAME_LENGTH_MAX) {
    return `invalid hostname "${Hostname}": it has ${Hostname.length} characters, ${HOSTNAME_LENGTH_MAX} are possible`;
  }
  if (StopSignal !== "" && !isSignal(StopSignal)) {
    return `invalid stop signal "${StopSignal}": use a name such as SIGTERM, or a number`;
  }
  const [probe] = Healthcheck?.Test ?? [];
  if (probe !== undefined && probe !== "" && !PROBES.has(probe)) {
    return `invalid healthcheck "${probe}": begin it with CMD, CMD-SHELL or NONE`;
  }
  for (const { Name, Soft, Hard } of container.Ulimits ?? []) {
    if (Hard !== -1 && (Soft > Hard || Soft === -1)) {
      return `invalid ulimit ${Name}: its soft limit ${Soft} is above the hard one, ${Hard}`;
    }
  }
  for (const line of Hosts) {
    const [address = "", ...names] = line.trim().split(/\s+/);
    // An address without a name is left out, as in stock.
    if (names.length === 0) continue;
    if (address !== "host-gateway" && isIP(address) === 0) {
      return `invalid host entry "${line}": "${address}" is no IP address`;
    }
  }
  return undefined;
}

/** Source: moby/sys/signal, ParseSignal. */
function isSignal(text: string): boolean {
  const number = Number(text);
  if (Number.isInteger(number)) return number > 0;
  const name = text.toUpperCase().replace(/^SIG/, "");
  return (
    Object.hasOwn(constants.signals, `SIG${name}`) ||
    /^(?:CLD|RTMIN(?:\+\d+)?|RTMAX(?:-\d+)?)$/.test(name)
  );
}
