/**
 * Finds the user's own Docker Engine and runs the `docker` CLI against it. DOCKER_HOST and the current context usually
 * select the cluster, so they are followed only to a local socket that is not shoal's (build/DESIGN.md).
 */
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import { IS_WINDOWS } from "./client-os.ts";
import type { Env } from "./docker-config.ts";
import { dockerEndpoint, LOCAL_SOCKETS } from "./endpoint.ts";

export type LocalDocker = {
  /** The Docker context or address, for messages. */
  name: string;
  /** Starts `docker ARGS` with all three streams piped. `env` adds variables. */
  spawn(args: readonly string[], env?: Env): ChildProcessWithoutNullStreams;
  /**
   * Runs `docker ARGS` and returns its standard output.
   * @throws {ClusterError} with code `docker` and the command's error output if it fails.
   */
  run(args: readonly string[]): Promise<string>;
};

export type LocalDockerOptions = {
  /** `auto`, `local`, `cluster`, or a Docker context or address. The default is SHOAL_BUILDER, and then `auto`. */
  builder?: string | undefined;
  env?: Env;
  /** The sockets of a system-wide engine. */
  engineSockets?: readonly string[];
};

type Candidate = { context?: string; address: string };

const PROBE_TIMEOUT_MS = 10_000;
/** The contexts that Docker Desktop, rootless Docker, Colima, OrbStack and Rancher Desktop create. */
const LOCAL_CONTEXTS = ["desktop-linux", "rootless", "colima", "orbstack", "rancher-desktop"];
const WINDOWS_ENGINE = "npipe:////./pipe/docker_engine";
const ENDPOINT_VARIABLES = new Set([
  "DOCKER_HOST",
  "DOCKER_CONTEXT",
  "DOCKER_TLS",
  "DOCKER_TLS_VERIFY",
  "DOCKER_CERT_PATH",
]);

/**
 * Returns the user's Docker. Returns undefined if the builder is `cluster`, or if it is `auto` and this machine has no
 * running Docker Engine.
 * @throws {ClusterError} with code `invalid-argument` or `unavailable` if the requested builder cannot be used.
 */
export async function localDocker(
  options: LocalDockerOptions = {},
): Promise<LocalDocker | undefined> {
  const { env = process.env, engineSockets = LOCAL_SOCKETS.engines } = options;
  const builder = options.builder ?? (env["SHOAL_BUILDER"] || "auto");
  if (builder === "cluster") return undefined;
  const cannotUse = (reason: string) =>
    new ClusterError(
      "unavailable",
      `Cannot use the builder ${JSON.stringify(builder)}: ${reason}. The builder is "auto", "local", "cluster", or a Docker context or address`,
    );
  if (builder.trim() === "") throw cannotUse("its name is empty");
  const program = Bun.which("docker", { PATH: env["PATH"] ?? "" });
  if (program === null) {
    if (builder === "auto") return undefined;
    throw cannotUse("docker is not installed on this machine");
  }
  if (builder === "auto" || builder === "local") {
    for (const candidate of localCandidates(env, engineSockets)) {
      const docker = createDocker(program, candidate, env);
      const isPipe = candidate.address.startsWith("npipe://");
      if (await (isPipe ? isLinuxEngine(docker) : isPlainEngine(candidate.address))) return docker;
    }
    if (builder === "auto") return undefined;
    throw cannotUse("no Docker Engine that you may use is running on this machine");
  }
  const candidate = builder.includes("://")
    ? { address: builder }
    : { context: builder, address: "" };
  const docker = createDocker(program, candidate, env);
  try {
    await docker.run(["version", "--format", "{{.Server.Version}}"]);
  } catch (error) {
    throw cannotUse(reasonOf(error).replace(/\.$/, ""));
  }
  return docker;
}

function localCandidates(env: Env, engineSockets: readonly string[]): Candidate[] {
  const endpointOf = (context?: string) => {
    try {
      return dockerEndpoint(env, context) ?? [];
    } catch (error) {
      // Most of these contexts do not exist. A broken selection is reported when the command connects to the cluster.
      if (error instanceof ClusterError) return [];
      throw error;
    }
  };
  const runtimeDir = env["XDG_RUNTIME_DIR"];
  const userSockets = [
    ...(runtimeDir ? [join(runtimeDir, "docker.sock")] : []),
    join(env["HOME"] || homedir(), ".docker", "run", "docker.sock"),
  ];
  return [
    ...[undefined, ...LOCAL_CONTEXTS].flatMap(endpointOf),
    ...[...engineSockets, ...userSockets].map((path) => ({ address: `unix://${path}` })),
    ...(IS_WINDOWS ? [{ address: WINDOWS_ENGINE }] : []),
  ];
}

/**
 * Probes a named pipe through the CLI, because Bun's `fetch` cannot. shoal never serves a pipe, but Docker Desktop may
 * be in its mode for Windows containers.
 */
function isLinuxEngine(docker: LocalDocker): Promise<boolean> {
  return docker.run(["version", "--format", "{{.Server.Os}}"]).then(
    (os) => os.trim() === "linux",
    () => false,
  );
}

/** Reports whether the address is a local socket on which an engine responds, and not shoal or a tunnel to it. */
async function isPlainEngine(address: string): Promise<boolean> {
  const unix = address.startsWith("unix://") ? address.slice("unix://".length) : "";
  if (!existsSync(unix)) return false;
  try {
    const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
    const response = await fetch("http://docker/shoal/v1/access", { unix, signal });
    await response.arrayBuffer();
    return response.status === 404;
  } catch {
    // The engine is stopped, or this user may not connect to it.
    return false;
  }
}

function createDocker(program: string, { context, address }: Candidate, env: Env): LocalDocker {
  // The TLS variables belong to DOCKER_HOST, so they are kept only if that is the builder, as with Docker in Docker.
  const isDockerHost = context === undefined && address === env["DOCKER_HOST"];
  const base = isDockerHost
    ? env
    : {
        ...Object.fromEntries(
          Object.entries(env).filter(([name]) => !ENDPOINT_VARIABLES.has(name)),
        ),
        ...(context === undefined ? { DOCKER_HOST: address } : { DOCKER_CONTEXT: context }),
      };
  const start: LocalDocker["spawn"] = (args, added) =>
    spawn(program, args, { env: { ...base, ...added } });
  return {
    name: context ?? address,
    spawn: start,
    run: async (args) => {
      const child = start(args);
      child.stdin.end();
      const [stdout, stderr, code] = await Promise.all([
        text(child.stdout),
        text(child.stderr),
        exitCodeOf(child),
      ]);
      if (code === 0) return stdout;
      throw new ClusterError(
        "docker",
        stderr.trim() || `docker ${args[0]} exited with code ${code}`,
      );
    },
  };
}

/** Waits until the process has exited and its streams are closed. Returns null if a signal ended it. */
export function exitCodeOf(child: ChildProcessWithoutNullStreams): Promise<number | null> {
  return new Promise((resolve, reject) => child.once("close", resolve).once("error", reject));
}
