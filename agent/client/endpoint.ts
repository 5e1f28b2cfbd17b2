/**
 * Selects the API endpoint from flags, environment variables and Docker contexts (DESIGN.md).
 *
 * Source: docker CLI, cli/command/cli.go (resolveContextName), cli/context/store and opts/hosts.go.
 */
import { createHash } from "node:crypto";
import { existsSync, realpathSync } from "node:fs";
import { join, resolve } from "node:path";
import { z } from "zod";
import { cannotUse, ClusterError } from "../../core/errors.ts";
import { DEFAULT_ENGINE, DEFAULT_SOCKET } from "../platform/host/default-paths.ts";
import { IS_LINUX, SELECT_CLUSTER_HINT } from "./client-os.ts";
import {
  dockerConfigDir,
  type Env,
  goObject,
  parseDockerJson,
  readOptionalFile,
} from "./docker-config.ts";
import { parseSshTarget, sshName, type SshTarget } from "./ssh.ts";

export type TlsOptions = { ca?: string; cert: string; key: string; rejectUnauthorized: boolean };
export type Target =
  | { type: "unix"; path: string }
  | { type: "tcp"; host: string; port: number; tls: TlsOptions }
  | SshTarget;

export type RemoteTarget = Exclude<Target, { type: "unix" }>;

export type EndpointFlags = { socket?: string; host?: string; context?: string };

export type Endpoint = {
  target: Target;
  /**
   * The setting that selected the target, such as `DOCKER_HOST`. Absent if the target is this host's agent or was given
   * with `--socket`.
   */
  selectedBy?: string;
  /** The name of the Docker context, if that is the setting. */
  context?: string;
};

/** The paths of shoal's socket and of the Docker Engine's sockets on this host. */
export type LocalSockets = { shoal: string; engines: readonly string[] };

export const LOCAL_SOCKETS: LocalSockets = {
  shoal: DEFAULT_SOCKET,
  // The last path is where `shoal host-socket` moves the engine's socket.
  engines: [DEFAULT_ENGINE, "/var/run/docker.sock", "/run/docker-engine.sock"],
};
const DEFAULT_CONTEXT = "default";
/** The default TCP port. The Docker CLI uses it both with and without TLS. */
const DEFAULT_PORT = 2_375;
const TCP_ADDRESS = /^(?:tcp:\/\/)?(?:\[([\da-fA-F:.]+)\]|([\w.-]*))(?::(\d{1,5}))?\/?$/;

const configSchema = goObject({ currentContext: z.string().nullish() });
const contextSchema = goObject({
  Endpoints: goObject({
    docker: goObject({
      Host: z.string().nullish(),
      SkipTLSVerify: z.boolean().nullish(),
    }).nullish(),
  }).nullish(),
});

/** An address, the setting that it came from, and a loader for its TLS material. */
type Selection = { address: string; context?: string; selectedBy: string; loadTls(): TlsOptions };

/**
 * Resolves the API endpoint without connecting to it. It never falls back to the local agent if the selected endpoint
 * is invalid, because a command could then change the wrong cluster.
 * @throws {ClusterError} with code `invalid-argument` if the selected endpoint is invalid.
 */
export function resolveEndpoint(flags: EndpointFlags, env: Env, local = LOCAL_SOCKETS): Endpoint {
  for (const name of ["socket", "host", "context"] as const) {
    // Reject an empty value instead of using the default cluster, because it usually comes from an unset shell
    // variable.
    if (flags[name]?.trim() === "")
      throw cannotUse(`--${name}`, "its value is empty; give a value, or omit the option");
  }
  if (flags.socket !== undefined) return { target: { type: "unix", path: flags.socket } };
  const localShoal: Endpoint = { target: { type: "unix", path: local.shoal } };
  const selection = select(flags, env);
  if (!selection && IS_LINUX) return localShoal;
  if (!selection)
    throw new ClusterError("invalid-argument", `No cluster is selected. ${SELECT_CLUSTER_HINT}`);
  const target = parseTarget(selection, local.shoal);
  if (target.type === "unix") {
    const isSame = (path: string) => realPath(path) === realPath(target.path);
    if (isSame(local.shoal)) return localShoal;
    // The selected socket is the local Docker Engine's, so use this host's shoal socket instead. The exception is a
    // container that mounts only docker.sock: shoal's socket does not exist there, and docker.sock itself serves the
    // cluster API.
    if (local.engines.some(isSame)) return existsSync(local.shoal) ? localShoal : { target };
  }
  const { selectedBy, context } = selection;
  return {
    target,
    selectedBy,
    ...(context !== undefined && target.type !== "unix" && { context }),
  };
}

/**
 * Returns the name and the address of a Docker context. Without a name, returns the endpoint that the Docker CLI would
 * use, which has no name if DOCKER_HOST selects it. Returns undefined for the default context's own socket.
 * @throws {ClusterError} with code `invalid-argument` if the context does not exist or cannot be read.
 */
export function dockerEndpoint(
  env: Env,
  context?: string,
): { context?: string; address: string } | undefined {
  const selection = select(context === undefined ? {} : { context }, env);
  if (!selection) return undefined;
  const address = selection.address.trim();
  return selection.context === undefined ? { address } : { context: selection.context, address };
}

/** Returns the target as a URL for messages. */
export function targetName(target: Target): string {
  if (target.type === "ssh") return sshName(target);
  if (target.type === "unix") return `unix://${target.path}`;
  return `tcp://${target.host.includes(":") ? `[${target.host}]` : target.host}:${target.port}`;
}

/** Returns the target as the address of a context. Without the path, `docker` would connect to an SSH host's engine. */
export const addressOf = (target: RemoteTarget) =>
  `${targetName(target)}${target.type === "ssh" ? target.path : ""}`;

/** Returns the target at another address, with the credentials of `like`. @throws {ClusterError} if that is invalid. */
export function targetAt(address: string, like: RemoteTarget): RemoteTarget {
  const invalid = () => cannotUse(`the address ${address}`, `expected ${like.type}://`);
  const sameTls = () => {
    if (like.type === "tcp") return like.tls;
    throw invalid();
  };
  const target = parseTarget(
    { address, selectedBy: "a known manager", loadTls: sameTls },
    DEFAULT_SOCKET,
  );
  if (target.type === "unix" || target.type !== like.type) throw invalid();
  return target;
}

function select({ host, context }: EndpointFlags, env: Env): Selection | undefined {
  if (host !== undefined && context !== undefined) {
    throw cannotUse("both --host and --context", "specify only one");
  }
  const fromAddress = (address: string, selectedBy: string): Selection => ({
    address,
    selectedBy,
    loadTls: () => loadTls(`${selectedBy} "${address}"`, certificateDir(env), { needsCa: true }),
  });
  if (host !== undefined) return fromAddress(host, "--host");
  const envHost = env["DOCKER_HOST"];
  const name =
    context ?? (envHost ? DEFAULT_CONTEXT : env["DOCKER_CONTEXT"] || currentContext(env));
  if (name !== DEFAULT_CONTEXT) return fromContext(name, env);
  return envHost ? fromAddress(envHost, "DOCKER_HOST") : undefined;
}

export function currentContext(env: Env): string {
  const path = join(dockerConfigDir(env), "config.json");
  try {
    const config = parseDockerJson(path, readOptionalFile(path) ?? "", configSchema);
    return config.currentContext || DEFAULT_CONTEXT;
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    // `sudo docker login` often leaves a config.json that only root can read. Ignore the file, as the Docker CLI does.
    if ((error.cause as NodeJS.ErrnoException | undefined)?.code === "EACCES") {
      process.stderr.write(`warning: ${error.message}; using the default context\n`);
      return DEFAULT_CONTEXT;
    }
    throw new ClusterError(
      "invalid-argument",
      `${error.message}. This file determines which Docker context to use: repair it, or pass --context or --socket`,
      { cause: error },
    );
  }
}

/** Returns the locations of a context's files in the Docker CLI's store. */
export function contextPaths(name: string, env: Env): { store: string; meta: string; tls: string } {
  const store = join(dockerConfigDir(env), "contexts");
  const id = createHash("sha256").update(name).digest("hex");
  return {
    store,
    meta: join(store, "meta", id, "meta.json"),
    tls: join(store, "tls", id, "docker"),
  };
}

function fromContext(name: string, env: Env): Selection {
  const selectedBy = `Docker context ${JSON.stringify(name)}`;
  const { store, meta: path, tls: dir } = contextPaths(name, env);
  const text = readOptionalFile(path);
  if (text === undefined) {
    throw cannotUse(
      selectedBy,
      `the context does not exist in ${store}; "docker context ls" lists the contexts`,
    );
  }
  const docker = parseDockerJson(path, text, contextSchema).Endpoints?.docker;
  if (!docker?.Host)
    throw cannotUse(selectedBy, `${path} has no Docker endpoint; recreate the context`);
  return {
    address: docker.Host,
    context: name,
    selectedBy,
    loadTls: () => ({
      ...loadTls(selectedBy, dir, { needsCa: false }),
      rejectUnauthorized: docker.SkipTLSVerify !== true,
    }),
  };
}

function certificateDir(env: Env): string {
  if (env["DOCKER_CERT_PATH"]) return env["DOCKER_CERT_PATH"];
  const dir = dockerConfigDir(env);
  // Fall back to the certificates in ~/.docker, because shoal 0.2.0 read them there even if DOCKER_CONFIG was set.
  const home = dockerConfigDir({ HOME: env["HOME"] });
  return !existsSync(join(dir, "cert.pem")) && existsSync(join(home, "cert.pem")) ? home : dir;
}

/**
 * Loads the client's TLS files. A client certificate is always required, because the API accepts TCP connections only
 * with mutual TLS.
 */
function loadTls(subject: string, dir: string, { needsCa }: { needsCa: boolean }): TlsOptions {
  const read = (file: string) => {
    const text = readOptionalFile(join(dir, file));
    // The TLS library would report this as a wrong address.
    if (text !== undefined && !/-----BEGIN [A-Z\d ]+-----\s*\n[^]+\n-----END /.test(text))
      throw cannotUse(
        subject,
        `${join(dir, file)} is ${text.trim() ? "not in PEM format" : "empty"}. Copy the content of that file from "shoal api-certs", with its line breaks`,
      );
    if (text !== undefined) return text;
    const hint = needsCa ? "Set DOCKER_CERT_PATH" : "Add ca, cert and key to the context";
    const orLocal = IS_LINUX ? `, or pass --socket ${DEFAULT_SOCKET} for this host` : "";
    throw cannotUse(
      subject,
      `a TCP endpoint requires a client certificate, and ${join(dir, file)} does not exist. ${hint} (see "shoal help security")${orLocal}`,
    );
  };
  const ca = needsCa || readOptionalFile(join(dir, "ca.pem")) ? read("ca.pem") : undefined;
  const identity = { cert: read("cert.pem"), key: read("key.pem") };
  return { ...(ca === undefined ? {} : { ca }), ...identity, rejectUnauthorized: true };
}

function parseTarget(selection: Selection, shoalSocket: string): Target {
  const address = selection.address.trim();
  if (address.startsWith("unix://")) {
    return { type: "unix", path: address.slice("unix://".length) || DEFAULT_ENGINE };
  }
  if (address.startsWith("npipe://")) {
    throw cannotUse(
      selection.selectedBy,
      `the named pipe ${address} belongs to this machine's Docker Engine. ${SELECT_CLUSTER_HINT}`,
    );
  }
  const ssh = parseSshTarget(address, shoalSocket);
  if (ssh) return ssh;
  const match = address === "" ? null : TCP_ADDRESS.exec(address);
  const port = Number(match?.[3] ?? DEFAULT_PORT);
  if (!match || port < 1 || port > 65_535) {
    throw cannotUse(
      `the address ${JSON.stringify(address)} of ${selection.selectedBy}`,
      "expected unix://<path>, tcp://<host>:<port> or ssh://<user>@<host>:<port>",
    );
  }
  return { type: "tcp", host: match[1] || match[2] || "localhost", port, tls: selection.loadTls() };
}

function realPath(path: string): string {
  return existsSync(path) ? realpathSync(path) : resolve(path);
}
