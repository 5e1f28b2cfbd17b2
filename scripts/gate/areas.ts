/** Divides the project into areas. An area's lab tests are the files in `test/lab/<area>/`. */

const feature = (name: string) =>
  ["features", "api/routes", "client/cli"].map((parent) => `agent/${parent}/${name}/`);

/**
 * The path prefixes of the code that each area's tests cover. A file belongs to the areas with the longest matching
 * prefix, and a test outside the lab belongs where its source does.
 */
export const AREAS: Readonly<Record<string, readonly string[]>> = {
  api: [
    "agent/api/",
    "agent/specs/request/",
    "agent/platform/streams/",
    "net/http/",
    "net/stream/",
    "test/differential/",
    "agent/api/routes/docker/",
  ],
  cluster: [
    "agent/node/bootstrap/",
    "agent/node/lifecycle/",
    "agent/node/session/",
    "agent/node/state-archive/",
    "agent/api/routes/cluster/",
    "agent/client/cli/cluster/",
    "agent/client/provision/",
    "core/dispatcher/",
    "core/leader/",
    "core/raft/",
    "core/store/",
    "net/rpc/",
    "test/checkers/",
    "test/sim/",
    "agent/client/cli/cluster/restore-state.ts",
  ],
  deploy: [
    ...feature("deploy"),
    "agent/specs/stacks/",
    "agent/client/build/",
    "agent/client/project/",
    "agent/runtime/project-files/",
    "test/differential/compose/",
    "core/orchestrator/",
  ],
  edge: [
    "agent/node/offline/",
    "agent/node/session/",
    "core/dispatcher/",
    "net/nat-tunnel/",
    "agent/runtime/reconciler/",
    "agent/node/local/",
  ],
  images: [
    ...feature("images"),
    "agent/specs/images/",
    "agent/client/build/",
    "agent/client/push/",
    "agent/platform/blobs/",
    "agent/manager/image-handlers.ts",
    "agent/node/lifecycle/cluster-images.ts",
    "agent/node/lifecycle/image-store.ts",
  ],
  import: [
    ...feature("import"),
    "agent/client/import/",
    "scripts/uml.ts",
    "scripts/uml-init.sh",
    "test/uml/",
  ],
  ingress: [...feature("ingress"), "core/certificates/", "core/ingress/", "net/proxy/"],
  install: [
    "agent/manual/",
    "agent/api/socket/",
    "scripts/",
    "agent/client/cli/cluster/systemd.ts",
    "agent/manual/backups.md",
  ],
  maintenance: [
    ...feature("maintenance"),
    "agent/api/socket/",
    "core/maintenance/",
    "core/operations/",
    "agent/runtime/reconciler/host-shutdown.ts",
    "agent/node/lifecycle/host-shutdown.ts",
  ],
  monitoring: [
    ...feature("monitoring"),
    "agent/client/console/",
    "agent/runtime/usage/",
    "agent/node/health-wiring.ts",
    "agent/node/metrics.ts",
  ],
  network: [
    "agent/node/local/",
    "core/allocator/",
    "core/encryption/",
    "net/dns/",
    "net/endpoints/",
    "net/mesh/",
    "test/uml/",
    "scripts/uml.ts",
    "scripts/uml-init.sh",
  ],
  security: [
    "agent/api/authz/",
    "agent/node/identity/",
    "agent/platform/revocation/",
    "agent/platform/sealing/",
    "agent/specs/policy/",
    "core/ca/",
    "net/pki/",
    "net/rpc/",
    "agent/api/routes/cluster/revocations.ts",
    "agent/client/cli/cluster/credentials.ts",
    "agent/client/cli/cluster/revocations.ts",
    "agent/client/cli/cluster/vault.ts",
  ],
  services: [
    "agent/platform/engine/",
    "agent/runtime/reconciler/",
    "agent/specs/options/",
    "agent/specs/validate/",
    "core/go-template/",
    "test/core/objects/cron-fuzz.test.ts",
    "core/orchestrator/",
    "core/placement/",
    "core/scheduler/",
    "agent/api/routes/docker/",
    "agent/node/local/",
  ],
  upgrade: [
    "agent/client/upgrade/",
    "agent/node/state-archive/",
    "agent/node/upgrade/",
    "agent/platform/blobs/",
    "core/frozen.ts",
    "core/store/",
    "net/rpc/",
    "scripts/build-commit.ts",
    "test/agent/compatibility/",
    "agent/api/routes/cluster/upgrade.ts",
    "agent/client/cli/cluster/upgrade.ts",
  ],
  volumes: [
    ...feature("volumes"),
    "agent/node/state-archive/",
    "core/backups/",
    "core/inventory/",
    "core/operations/",
    "core/standby/",
    "core/volumes/",
    "agent/platform/pool/",
    "agent/node/backup-wiring.ts",
    "agent/node/volume-moves.ts",
    "agent/manager/volume-handlers.ts",
    "agent/client/cli/cluster/restore-state.ts",
    "agent/manual/backups.md",
  ],
};
export const AREA_NAMES = Object.keys(AREAS);

/** Every lab test runs this code, although an area has its parent folder. */
const SHARED = ["scripts/lab/", "scripts/build.ts", "scripts/setup.sh"];
/** The default run tests these completely. */
const NO_AREA = /(?:^|\/)(?:README|DESIGN)\.md$|^scripts\/(?:gate\/|check\.ts$)|^test\/tidy\./;

/** Returns the area of a lab test, or undefined for any other file. */
export const labAreaOf = (path: string) =>
  /^test\/lab\/(?!support\/)([^/]+)\/.*\.test\.ts$/.exec(path)?.[1];

/** Returns the areas that a file belongs to, or "shared" if any test may depend on it. */
export function areasOf(path: string): string[] | "shared" {
  const labArea = labAreaOf(path);
  if (labArea !== undefined) return [labArea];
  if (NO_AREA.test(path)) return [];
  if (SHARED.some((prefix) => path.startsWith(prefix))) return "shared";
  const matchLength = (prefix: string) =>
    path.startsWith(prefix) || path.startsWith(`test/${prefix}`) ? prefix.length : 0;
  const lengths = Object.values(AREAS).map((prefixes) => Math.max(...prefixes.map(matchLength)));
  const longest = Math.max(...lengths);
  if (longest > 0) return AREA_NAMES.filter((_name, index) => lengths[index] === longest);
  // Nothing imports a test file.
  return path.endsWith(".test.ts") ? [] : "shared";
}

/** Returns the areas that a change to the files affects, each with the first file that does. */
export function affectedAreas(paths: readonly string[]): Map<string, string> {
  const affected = new Map<string, string>();
  for (const path of paths) {
    const areas = areasOf(path);
    for (const area of areas === "shared" ? AREA_NAMES : areas) {
      if (!affected.has(area)) affected.set(area, path);
    }
  }
  return affected;
}
