/**
 * Reads the dockerd settings that affect Swarm but that the Engine API does not report. Settings that the engine
 * applies to every container by itself, such as `default-ulimits`, are not needed here.
 *
 * Source: moby daemon/config/config.go.
 */
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { z } from "zod";
import { isSystemError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { MTU_OPTION, MTU_OPTION_RANGE, mtuOption } from "../../../net/mesh/plan/docker-network.ts";

const DEFAULT_CONFIG_FILE = "/etc/docker/daemon.json";

/** Numeric settings that Swarm applies and that have no equivalent in shoal. */
const UNUSED_NUMBERS = {
  "network-control-plane-mtu": "shoal has no gossip protocol",
  "network-diagnostic-port": "use shoal net doctor",
};

const stringList = z.array(z.string()).catch([]);
const fileSchema = z.looseObject({
  dns: stringList,
  "dns-search": stringList,
  "dns-opts": stringList,
  "resolv-conf": z.string().catch(""),
  "swarm-default-advertise-addr": z.string().catch(""),
  "default-network-opts": z
    .object({ overlay: z.record(z.string(), z.string()).default({}) })
    .catch({ overlay: {} }),
});

export type EngineConfig = {
  defaultAdvertiseAddr?: string;
  /** The default options for overlay networks, from dockerd's `default-network-opts` setting. */
  overlayOptions: Record<string, string>;
  dns: { servers: string[]; search: string[]; options: string[] };
  /** The file that the engine reads in place of the host's resolv.conf. */
  resolvConfPath?: string;
  /** The names of the dockerd settings that are set but have no effect in shoal (see UNUSED_NUMBERS). */
  unused: string[];
};

/**
 * Reads the flags and the configuration file of the running dockerd. Returns empty settings if the dockerd process is
 * not found.
 */
export function readEngineConfig(engineSocket: string): EngineConfig {
  const { args, fileText } = readSources(engineSocket);
  return parseEngineConfig(args, fileText);
}

/**
 * Reports whether Docker Engine manages iptables rules. Returns false if dockerd runs with `--iptables=false`, or if
 * its process is not found.
 */
export const engineUsesIptables = (engineSocket: string) =>
  readSwitch(engineSocket, "iptables") === true;

/** Reports whether iptables rules alone serve the engine's published ports, without docker-proxy. */
export const engineLacksProxy = (engineSocket: string) =>
  readSwitch(engineSocket, "userland-proxy") === false && engineUsesIptables(engineSocket);

/** Reads a setting that is true by default. Returns undefined if the dockerd process is not found. */
function readSwitch(engineSocket: string, name: string): boolean | undefined {
  const { args, fileText } = readSources(engineSocket);
  if (!args[0]) return undefined;
  // A boolean flag takes its value only after "=".
  const flag = args.findLast((arg) => arg.split("=")[0] === `--${name}`);
  if (flag !== undefined) return !/=(false|f|0)$/i.test(flag);
  return fileSchema.safeParse(parseJson(fileText.trim())).data?.[name] !== false;
}

function readSources(engineSocket: string): { args: string[]; fileText: string } {
  // Look for dockerd's PID file next to its socket. By default both are in /run.
  const pid = readOrEmpty(join(dirname(engineSocket), "docker.pid")).trim();
  const args = /^\d+$/.test(pid) ? readOrEmpty(`/proc/${pid}/cmdline`).split("\0") : [];
  const path = flagValues(args, "config-file").at(-1) ?? DEFAULT_CONFIG_FILE;
  return { args, fileText: args[0] ? readOrEmpty(path) : "" };
}

/**
 * Merges the settings from dockerd's command line and from its configuration file. The two cannot conflict, because
 * dockerd refuses to start if a setting is in both.
 */
export function parseEngineConfig(args: readonly string[], fileText: string): EngineConfig {
  const file = fileSchema.safeParse(parseJson(fileText.trim())).data ?? fileSchema.parse({});
  const overlayOptions = { ...file["default-network-opts"].overlay };
  for (const value of flagValues(args, "default-network-opt")) {
    const [, name, setting = ""] = /^overlay=([^=]+)(?:=(.*))?$/.exec(value) ?? [];
    if (name !== undefined) overlayOptions[name] = setting;
  }
  const address =
    flagValues(args, "swarm-default-advertise-addr").at(-1) ?? file["swarm-default-advertise-addr"];
  return {
    ...(address === "" ? {} : { defaultAdvertiseAddr: address }),
    ...(file["resolv-conf"] === "" ? {} : { resolvConfPath: file["resolv-conf"] }),
    overlayOptions,
    dns: {
      servers: [...flagValues(args, "dns").flatMap((value) => value.split(",")), ...file.dns],
      search: [...flagValues(args, "dns-search"), ...file["dns-search"]],
      options: [...flagValues(args, "dns-opt"), ...file["dns-opts"]],
    },
    unused: Object.keys(UNUSED_NUMBERS).filter(
      (key) => Number(flagValues(args, key).at(-1) ?? file[key]) > 0,
    ),
  };
}

const infoSchema = z.looseObject({
  Plugins: z.looseObject({ Authorization: z.array(z.string()).nullish() }).nullish(),
});

/** Returns a warning for each engine setting that Swarm would apply and shoal does not. `info` is GET /info. */
export function engineConfigWarnings(config: EngineConfig, info: unknown): string[] {
  const warnings = Object.entries(UNUSED_NUMBERS)
    .filter(([key]) => config.unused.includes(key))
    .map(([key, reason]) => `The engine setting ${key} has no effect: ${reason}.`);
  for (const [name, value] of Object.entries(config.overlayOptions)) {
    if (name === MTU_OPTION && (value === "0" || mtuOption(config.overlayOptions))) continue;
    const hint =
      name === MTU_OPTION
        ? `use a number from ${MTU_OPTION_RANGE.min} to ${MTU_OPTION_RANGE.max}`
        : "pass it to docker network create with --opt";
    warnings.push(
      `The engine setting default-network-opts has no effect for the overlay option ${name}: ${hint}.`,
    );
  }
  const plugins = infoSchema.safeParse(info).data?.Plugins?.Authorization ?? [];
  if (plugins.length > 0) {
    warnings.push(
      `The engine setting authorization-plugins (${plugins.join(", ")}) has no effect on cluster requests such as service create: limit clients with shoal api-certs --role.`,
    );
  }
  return warnings;
}

/** Returns the values of `--name value` and `--name=value`. */
function flagValues(args: readonly string[], name: string): string[] {
  return args.flatMap((arg, index) => {
    if (arg === `--${name}`) return args[index + 1] ?? [];
    return arg.startsWith(`--${name}=`) ? arg.slice(`--${name}=`.length) : [];
  });
}

export function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    if (isSystemError(error)) return "";
    throw error;
  }
}
