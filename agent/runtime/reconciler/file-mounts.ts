/**
 * Mounts a task's secrets and configs so that its container can read them, including on engines with `userns-remap` or
 * `selinux-enabled`.
 *
 * Source: moby daemon/container_operations_unix.go, setupSecretDir.
 */

/** The engine settings that affect whether a container can read a mounted file. */
export type EngineIsolation = {
  /** With `userns-remap`, the host UID and GID of a container's root user. */
  remappedRoot?: { uid: number; gid: number };
  hasSelinux?: boolean;
};

/** Reads the isolation settings from the engine's response to GET /info. */
export function engineIsolation(info: {
  SecurityOptions?: string[] | null;
  DockerRootDir?: string;
}): EngineIsolation {
  const has = (name: string) =>
    (info.SecurityOptions ?? []).some((option) => option.split(",").includes(`name=${name}`));
  // The Engine API reveals the remapped UID and GID only in the name of the data directory:
  // /var/lib/docker/<uid>.<gid>.
  const root = has("userns") ? /\/(\d+)\.(\d+)$/.exec(info.DockerRootDir ?? "") : null;
  return {
    ...(root ? { remappedRoot: { uid: Number(root[1]), gid: Number(root[2]) } } : {}),
    ...(has("selinux") ? { hasSelinux: true } : {}),
  };
}

/**
 * Returns the file with its UID and GID translated to host IDs, for engines that use `userns-remap`. A container with
 * `usernsMode` "host" is not remapped.
 */
export function withHostOwner<File extends { uid: number; gid: number }>(
  file: File,
  { remappedRoot }: EngineIsolation,
  usernsMode: string | undefined,
): File {
  if (!remappedRoot || usernsMode === "host") return file;
  return { ...file, uid: remappedRoot.uid + file.uid, gid: remappedRoot.gid + file.gid };
}

/** Returns the entries of HostConfig.Mounts and HostConfig.Binds for read-only paths. Tasks share some of them. */
export function fileMounts(
  files: readonly { source: string; target: string; isShared?: boolean }[],
  { hasSelinux = false }: EngineIsolation,
): { mounts: Record<string, unknown>[]; binds: string[] } {
  const mounts: Record<string, unknown>[] = [];
  const binds: string[] = [];
  for (const { source, target, isShared } of files) {
    // With SELinux, use HostConfig.Binds, because only that syntax can request a label (`z` or `Z`). It cannot express
    // a path that contains a colon.
    if (hasSelinux && !target.includes(":"))
      binds.push(`${source}:${target}:ro,${isShared ? "z" : "Z"}`);
    else mounts.push({ Type: "bind", Source: source, Target: target, ReadOnly: true });
  }
  return { mounts, binds };
}
