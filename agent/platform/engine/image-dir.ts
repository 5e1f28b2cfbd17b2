/** Finds the directory in which the engine stores images. The engine's `data-root` does not move containerd's. */
import { existsSync, readFileSync } from "node:fs";

const SYSTEM_SOCKET = /^(?:\/var)?\/run\/containerd\/containerd\.sock$/;
const SYSTEM_CONTAINERD = {
  socket: "/run/containerd/containerd.sock",
  config: "/etc/containerd/config.toml",
  root: "/var/lib/containerd",
};

/** The fields of GET /info. Engines before 27 do not report containerd's address. */
export type StorageInfo = {
  DockerRootDir?: string | undefined;
  DriverStatus?: unknown;
  Containerd?: { Address?: string | undefined } | null | undefined;
};

/** This DriverStatus entry identifies the containerd image store. Source: moby, daemon/containerd/service.go. */
export const hasContainerdStore = ({ DriverStatus }: StorageInfo) =>
  JSON.stringify(DriverStatus ?? []).includes('"io.containerd.snapshotter.v1"');

export function imageDirOf(info: StorageInfo, system = SYSTEM_CONTAINERD): string | undefined {
  const address = info.Containerd?.Address;
  // Without the system's containerd, the engine starts one whose directory is inside its own.
  const usesSystem = address ? SYSTEM_SOCKET.test(address) : existsSync(system.socket);
  if (!hasContainerdStore(info) || !usesSystem) return info.DockerRootDir;
  const root = configuredRoot(system.config) ?? system.root;
  return existsSync(root) ? root : info.DockerRootDir;
}

function configuredRoot(path: string): string | undefined {
  if (!existsSync(path)) return undefined;
  // Plugins have keys of the same name in their tables.
  const [topLevel = ""] = readFileSync(path, "utf8").split(/^\s*\[/m);
  return /^\s*root\s*=\s*["']([^"']+)["']/m.exec(topLevel)?.[1];
}
