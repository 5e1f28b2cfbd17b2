/**
 * Holds the active backend (nftables, iptables or IPVS), and removes the rules that the other backends left in the
 * kernel.
 */
import { BACKEND_NAMES, type BackendName, type MeshBackend, type RunCommand } from "./backend.ts";
import { chooseBackend, type HostFeatures, createBackend } from "./probe.ts";

export type RunningBackend = {
  current(): MeshBackend;
  /**
   * Switches to another backend. Returns false if that backend is already active.
   * @throws {ClusterError} with code `unavailable` if the kernel does not support it. The active backend is then
   * unchanged.
   */
  switchTo(name: "auto" | BackendName): Promise<boolean>;
  /** Removes the objects of inactive backends. Call this after the active backend's rules are in place. */
  wipeOthers(): Promise<void>;
  /** Removes the objects of all backends. */
  wipe(): Promise<void>;
};

/**
 * Selects the initial packet filtering backend, and tests that it works.
 * @throws {ClusterError} with code `unavailable` if the kernel does not support the backend.
 */
export async function startBackend(
  name: "auto" | BackendName,
  run: RunCommand,
  features: HostFeatures,
  namespacePath?: string,
): Promise<RunningBackend> {
  const backends = new Map<BackendName, MeshBackend>();
  const getBackend = (name: BackendName) => {
    const backend = backends.get(name) ?? createBackend(name, run, namespacePath);
    backends.set(name, backend);
    return backend;
  };
  let current = await chooseBackend(name, getBackend, features);
  let hasOthers = true;
  const wipeOthers = async () => {
    for (const name of BACKEND_NAMES) {
      if (name === current.name) continue;
      const other = getBackend(name);
      if (await other.isPresent()) await other.wipe();
    }
    hasOthers = false;
  };
  return {
    current: () => current,
    switchTo: async (name) => {
      const next = await chooseBackend(name, getBackend, features);
      if (next.name === current.name) return false;
      current = next;
      hasOthers = true;
      return true;
    },
    wipeOthers: async () => {
      if (hasOthers) await wipeOthers();
    },
    wipe: async () => {
      await current.wipe();
      await wipeOthers();
    },
  };
}
