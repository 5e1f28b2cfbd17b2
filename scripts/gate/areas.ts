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
  ],
  cluster: [
    "agent/manager/",
    "agent/node/",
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
  ],
  deploy: [
    ...feature("deploy"),
    "agent/specs/stacks/",
    "agent/client/build/",
    "agent/client/project/",
    "core/orchestrator/",
  ],
  edge: ["agent/node/offline/", "agent/node/session/", "core/dispatcher/", "net/nat-tunnel/"],
  images: [
    ...feature("images"),
    "agent/specs/images/",
    "agent/client/build/",
    "agent/client/push/",
    "agent/platform/blobs/",
  ],
  import: [...feature("import"), "agent/client/import/"],
  ingress: [...feature("ingress"), "core/certificates/", "core/ingress/", "net/proxy/"],
  install: ["agent/manual/", "agent/api/socket/", "scripts/"],
  maintenance: [
    ...feature("maintenance"),
    "agent/api/socket/",
    "core/maintenance/",
    "core/operations/",
  ],
  monitoring: [...feature("monitoring"), "agent/client/console/", "agent/runtime/usage/"],
  network: [
    "agent/node/local/",
    "core/allocator/",
    "core/encryption/",
    "net/dns/",
    "net/endpoints/",
    "net/mesh/",
    "test/uml/",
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
  ],
  services: [
    "agent/platform/engine/",
    "agent/runtime/reconciler/",
    "agent/specs/options/",
    "agent/specs/validate/",
    "core/go-template/",
    "core/orchestrator/",
    "core/placement/",
    "core/scheduler/",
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
  ],
  volumes: [
    ...feature("volumes"),
    "agent/node/state-archive/",
    "core/backups/",
    "core/inventory/",
    "core/operations/",
    "core/volumes/",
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
