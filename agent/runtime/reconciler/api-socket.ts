/**
 * Mounts shoal's API socket into containers whose service mounts the Docker socket, so that they can use the cluster
 * API as they would on a Swarm manager. Only the container's mounts are rewritten. The service spec is unchanged, so no
 * task is replaced.
 */
import { basename, dirname, join, normalize } from "node:path";

export type ApiSockets = {
  /** The path of the local Docker Engine's socket. */
  engine: string;
  /** The path of the agent's API socket for clients on the host. */
  agent: string;
  /** The path that is mounted into containers. It is a hard link to the agent's socket. */
  shared: string;
};

export function apiSocketsOf(engine: string, agent: string): ApiSockets {
  return { engine, agent, shared: sharedSocketOf(agent) };
}

/** Returns the path under which the agent's socket is shared with containers. */
export function sharedSocketOf(agent: string): string {
  return join(dirname(agent), "cluster.sock");
}

/** The conventional path of the Docker socket, recognized even if the engine is configured to use another. */
const DEFAULT_SOCKET_PATH = "/run/docker.sock";
/**
 * The mount propagation modes that propagate to the host. With these, mounting shoal's socket inside a bind-mounted
 * directory would also replace the host's socket.
 */
const HOST_PROPAGATING_MODES = new Set(["shared", "rshared"]);

/**
 * Redirects bind mounts of the Docker socket to shoal's API socket. Some users mount the socket's parent directory
 * instead, to survive engine restarts. In that case, shoal's socket is mounted over the Docker socket inside that
 * directory.
 */
export function shareApiSocket(
  host: { Mounts: Record<string, unknown>[]; Binds?: string[] },
  sockets: ApiSockets,
): void {
  const files = new Set([DEFAULT_SOCKET_PATH, sockets.engine, sockets.agent].map(canonical));
  const folders = new Map([sockets.engine, sockets.agent].map((path) => [folderOf(path), path]));
  const extra: Record<string, unknown>[] = [];
  const overlaySocketIn = (
    source: string,
    target: string,
    isReadOnly: boolean,
    propagation: string,
  ) => {
    const socket = folders.get(canonical(source));
    if (socket === undefined || HOST_PROPAGATING_MODES.has(propagation)) return;
    const mount = { Type: "bind", Source: sockets.shared, Target: join(target, basename(socket)) };
    extra.push(isReadOnly ? { ...mount, ReadOnly: true } : mount);
  };

  host.Mounts = host.Mounts.map((mount) => {
    const { Type, Source, Target, BindOptions } = mount;
    if (Type !== "bind" || typeof Source !== "string" || typeof Target !== "string") return mount;
    const options = { ...(BindOptions as Record<string, unknown> | undefined) };
    if (!files.has(canonical(Source))) {
      overlaySocketIn(Source, Target, mount["ReadOnly"] === true, String(options["Propagation"]));
      return mount;
    }
    // If the socket is missing, fail instead of creating a directory at its path.
    delete options["CreateMountpoint"];
    return { ...mount, Source: sockets.shared, ...(BindOptions ? { BindOptions: options } : {}) };
  });
  if (host.Binds) {
    host.Binds = host.Binds.map((bind) => {
      const [source = "", target = "", optionText = ""] = bind.split(":");
      if (files.has(canonical(source)))
        return [sockets.shared, ...bind.split(":").slice(1)].join(":");
      const options = optionText.split(",");
      const propagation = options.find((word) => HOST_PROPAGATING_MODES.has(word)) ?? "";
      overlaySocketIn(source, target, options.includes("ro"), propagation);
      return bind;
    });
  }
  const taken = new Set([
    ...host.Mounts.map(({ Target }) => Target),
    ...(host.Binds ?? []).map((bind) => bind.split(":")[1]),
  ]);
  host.Mounts.push(...extra.filter(({ Target }) => !taken.has(Target)));
}

/** Normalizes a path. `/var/run` is a symlink to `/run` on every supported distribution. */
function canonical(path: string): string {
  return normalize(path)
    .replace(/(.)\/$/, "$1")
    .replace(/^\/var\/run(?=\/|$)/, "/run");
}

function folderOf(path: string): string {
  return dirname(canonical(path));
}
