/** Expands the short volume syntax, and converts the long syntax to ContainerSpec.Mounts or Shoal.Binds. */
import { posix } from "node:path";
import type { Context } from "./context.ts";
import { checkKeys } from "./keys.ts";
import { isNull, mapNode, type Mapping, type Node, textNode, textsNode } from "./node.ts";
import { stackLabels } from "./order.ts";
import {
  child,
  readBoolean,
  readList,
  readMap,
  readSizeBytes,
  readText,
  readTextMap,
  readInteger,
  readEnum,
} from "./read.ts";
import { type Report, reportInvalidValue, warn } from "./report.ts";

type Mount = Record<string, unknown>;

const TYPES = ["volume", "bind", "tmpfs", "image", "npipe", "cluster"] as const;
const UNSUPPORTED_MOUNTS = {
  cluster: "cluster volumes (CSI) are not supported: use a volume driver",
  npipe: "named pipes exist only on Windows: use a bind mount",
} as const;
const PROPAGATIONS = ["rprivate", "private", "rshared", "shared", "rslave", "slave"] as const;
const CONSISTENCIES = ["consistent", "cached", "delegated"];
const MODE_MAX = 0o7777;

/** Expands `[source:]target[:options]` to the long syntax. Source: docker/cli compose/loader/volume.go. */
export function expandVolume(report: Report, node: Node, isProject = false): Node[] {
  if (node.kind !== "scalar") return [node];
  const [first = "", second, options = "", ...extra] = node.text.split(":");
  const target = second ?? first;
  const source = second === undefined ? undefined : first;
  if (source === "" || !target.startsWith("/") || extra.length > 0) {
    reportInvalidValue(report, node, "must be [source:]/target[:options]");
    return [];
  }
  const isBind = source !== undefined && /^[./~]/.test(source);
  const long = textsNode(node, { type: isBind ? "bind" : "volume", source, target });
  for (const option of options.split(",").filter(Boolean)) {
    const fields = optionFields(option, isBind);
    const problem = `unknown option ${option}: use ro, rw, nocopy, z or Z`;
    // Compose skips an unknown option.
    if (!fields && isProject) warn(report, node, `ignored: ${problem}`);
    else if (!fields) reportInvalidValue(report, node, problem);
    for (const [key, value] of fields ?? []) {
      if (typeof value === "string") long.entries.set(key, textNode(node, value));
      else long.entries.set(key, withFields(long.entries.get(key) ?? mapNode(node, []), value));
    }
  }
  // In Compose, the short syntax creates a missing directory.
  if (isBind && isProject) {
    const bind = long.entries.get("bind") ?? mapNode(node, []);
    long.entries.set("bind", withFields(bind, { create_host_path: "true" }));
  }
  return [long];
}

type Field = [string, string | Record<string, string>];

function optionFields(option: string, isBind: boolean): Field[] | undefined {
  if (option === "ro") return [["read_only", "true"]];
  if (option === "rw") return [["read_only", "false"]];
  // Ignore the consistency options (`cached` and so on). They apply only to Docker Desktop, and the Docker CLI drops
  // them too.
  if (CONSISTENCIES.includes(option)) return [];
  if (option === "nocopy") return isBind ? [] : [["volume", { nocopy: "true" }]];
  if (/^z$/i.test(option)) return isBind ? [["bind", { selinux: option }]] : [];
  const isPropagation = PROPAGATIONS.some((name) => name === option);
  return isPropagation && isBind ? [["bind", { propagation: option }]] : undefined;
}

function withFields(node: Node, fields: Record<string, string>): Mapping {
  const before = node.kind === "map" ? node.entries : [];
  return mapNode(node, [...before, ...textsNode(node, fields).entries]);
}

/** Converts a service's `volumes`. `binds` holds the bind mounts that need options which the Mounts API lacks. */
export function readVolumes(
  context: Context,
  node: Node | undefined,
): { mounts: Mount[]; binds: string[] } {
  const { report } = context;
  const mounts: Mount[] = [];
  const binds: string[] = [];
  for (const item of readList(report, node)?.items ?? []) {
    const volume = readMap(report, item);
    if (!volume) continue;
    checkKeys(report, "service.volumes[]", volume);
    const mount = readMount(context, volume);
    if (typeof mount === "string") binds.push(mount);
    else if (mount) mounts.push(mount);
  }
  return { mounts, binds };
}

function readMount(context: Context, volume: Mapping): Mount | string | undefined {
  const { report } = context;
  const type = readEnum(report, child(volume, "type"), TYPES);
  const source = readText(report, child(volume, "source")) ?? "";
  const target = readText(report, child(volume, "target")) ?? "";
  if (type === undefined || target === "") {
    const missingKey = target === "" ? "target" : "type";
    if (!volume.entries.has(missingKey))
      reportInvalidValue(report, volume, `\`${missingKey}\` is required`);
    return undefined;
  }
  const options = ["bind", "volume", "tmpfs", "image"].filter((key) => !isNull(child(volume, key)));
  const mismatchedKey = options.find((key) => key !== type);
  if (mismatchedKey !== undefined) {
    reportInvalidValue(
      report,
      volume,
      `${mismatchedKey} options do not apply to a mount of type ${type}: remove them`,
    );
    return undefined;
  }
  const isReadOnly = readBoolean(report, child(volume, "read_only")) ?? false;
  const consistency = readText(report, child(volume, "consistency"));
  const mount: Mount = {
    Type: type,
    ...(source === "" ? {} : { Source: source }),
    Target: target,
    ...(isReadOnly ? { ReadOnly: true } : {}),
    ...(consistency ? { Consistency: consistency } : {}),
  };
  if (type === "bind") return readBind(context, volume, { mount, source, target, isReadOnly });
  if (type === "volume") return readVolumeMount(context, volume, mount, source);
  if (type === "tmpfs") {
    if (source !== "")
      reportInvalidValue(report, volume, "a tmpfs mount cannot have a source: remove it");
    return { ...mount, ...tmpfsOptions(report, child(volume, "tmpfs")) };
  }
  if (type === "image") {
    const image = readMap(report, child(volume, "image"));
    if (image) checkKeys(report, "service.volumes[].image", image);
    const subpath = readText(report, child(image, "subpath"));
    return { ...mount, ...(subpath ? { ImageOptions: { Subpath: subpath } } : {}) };
  }
  reportInvalidValue(report, volume, UNSUPPORTED_MOUNTS[type]);
  return undefined;
}

function readBind(
  context: Context,
  volume: Mapping,
  parsed: { mount: Mount; source: string; target: string; isReadOnly: boolean },
): Mount | string | undefined {
  const { report } = context;
  if (parsed.source === "") {
    reportInvalidValue(report, volume, "a bind mount requires a source: add the path on the node");
    return undefined;
  }
  const source = absolutePath(context, volume, parsed.source);
  const bind = readMap(report, child(volume, "bind"));
  if (bind) checkKeys(report, "service.volumes[].bind", bind);
  const propagation = readEnum(report, child(bind, "propagation"), PROPAGATIONS);
  const selinux = readEnum(report, child(bind, "selinux"), ["z"]);
  const label = selinux && readText(report, child(bind, "selinux"));
  const createsPath = readBoolean(report, child(bind, "create_host_path"));
  if (context.isProject && createsPath && label === undefined) {
    const BindOptions = {
      ...(propagation ? { Propagation: propagation } : {}),
      CreateMountpoint: true,
    };
    return { ...parsed.mount, Source: source, BindOptions };
  }
  if (createsPath || label !== undefined) {
    const options = [parsed.isReadOnly ? "ro" : "", label ?? "", propagation ?? ""].filter(Boolean);
    return [source, parsed.target, ...(options.length > 0 ? [options.join(",")] : [])].join(":");
  }
  return {
    ...parsed.mount,
    Source: source,
    ...(bind ? { BindOptions: propagation ? { Propagation: propagation } : {} } : {}),
  };
}

/**
 * Makes a bind mount's source path absolute. `~` expands to `HOME`. A relative path is resolved against `PWD`, which is
 * the directory of the first Compose file.
 */
function absolutePath(
  { report, env, isProject }: Context,
  volume: Mapping,
  source: string,
): string {
  if (source.startsWith("/")) return source;
  const home = /^~(?:\/|$)/.test(source) ? env("HOME") : undefined;
  if (home) {
    const path = posix.join(home, source.slice(1));
    if (isProject)
      warn(report, volume, `${source} is the path ${path} on the node, not on this machine`);
    return path;
  }
  const dir = env("PWD");
  if (source.startsWith("~") || !dir?.startsWith("/")) {
    reportInvalidValue(
      report,
      child(volume, "source") ?? volume,
      "cannot resolve the path: use an absolute path",
    );
    return source;
  }
  const path = posix.resolve(dir, source);
  warn(
    report,
    volume,
    `${source} is the path ${path} on the node, and must exist there; shoal deploy would send its files and create its directories`,
  );
  return path;
}

function readVolumeMount(context: Context, volume: Mapping, mount: Mount, source: string): Mount {
  const { report, stack } = context;
  const options = readMap(report, child(volume, "volume"));
  if (options) checkKeys(report, "service.volumes[].volume", options);
  const noCopy = readBoolean(report, child(options, "nocopy"));
  const subpath = readText(report, child(options, "subpath"));
  const mountLabels = readTextMap(report, child(options, "labels"));
  const mountOptions = {
    ...(noCopy ? { NoCopy: true } : {}),
    ...(subpath ? { Subpath: subpath } : {}),
    ...(mountLabels ? { Labels: mountLabels } : {}),
  };
  if (source === "" && context.isProject) {
    warn(
      report,
      volume,
      "an anonymous volume starts empty with every new task: name it to keep its data",
    );
  }
  if (source === "") return options ? { ...mount, VolumeOptions: mountOptions } : mount;
  const declared = context.declared("volumes", source);
  if (!declared) {
    reportInvalidValue(
      report,
      child(volume, "source") ?? volume,
      `undefined volume: add \`${source}:\` to the top-level volumes`,
    );
    return mount;
  }
  const { name, isExternal, map } = declared;
  if (isExternal) return { ...mount, Source: name, VolumeOptions: mountOptions };
  const driver = readText(report, child(map, "driver")) ?? "";
  const driverOptions = readTextMap(report, child(map, "driver_opts"));
  const labels = readTextMap(report, child(map, "labels"));
  return {
    ...mount,
    Source: name,
    VolumeOptions: {
      ...mountOptions,
      Labels: stackLabels(stack, { ...labels, ...mountLabels }),
      ...(driver !== "" || driverOptions
        ? {
            DriverConfig: {
              ...(driver === "" ? {} : { Name: driver }),
              ...(driverOptions ? { Options: driverOptions } : {}),
            },
          }
        : {}),
    },
  };
}

function tmpfsOptions(report: Report, node: Node | undefined): Mount {
  const options = readMap(report, node);
  if (!options) return {};
  checkKeys(report, "service.volumes[].tmpfs", options);
  const sizeBytes = readSizeBytes(report, child(options, "size"));
  const mode = readInteger(report, child(options, "mode"), { min: 0, max: MODE_MAX, isMode: true });
  return {
    TmpfsOptions: {
      ...(sizeBytes ? { SizeBytes: sizeBytes } : {}),
      ...(mode === undefined ? {} : { Mode: mode }),
    },
  };
}
