/** Checks which modules the agent loads at startup, because each one costs memory on every host. */
import { expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { dirname, join, relative } from "node:path";

const ROOT = join(import.meta.dir, "../..");
const transpiler = new Bun.Transpiler({ loader: "ts" });

/** Returns the module and its transitive static imports. Packages are listed by name. */
async function loadedWith(entry: string): Promise<Set<string>> {
  const found = new Set([entry]);
  for (const path of found) {
    if (!path.endsWith(".ts")) continue;
    const text = await Bun.file(join(ROOT, path)).text();
    for (const one of transpiler.scanImports(text)) {
      if (one.kind !== "import-statement") continue;
      const isOurs = one.path.startsWith(".");
      found.add(isOurs ? relative(ROOT, join(ROOT, dirname(path), one.path)) : one.path);
    }
  }
  return found;
}

/** Returns those of `paths` that are loaded. A path that names no file would never be, so it counts too. */
function loadedOf(paths: string[], loaded: Set<string>): string[] {
  const isStale = (path: string) => path.endsWith(".ts") && !existsSync(join(ROOT, path));
  return paths.filter((path) => loaded.has(path) || isStale(path));
}

test("an agent starts without loading manager-only and on-demand modules", async () => {
  const loaded = await loadedWith("agent/agent.ts");
  expect(loaded).toContain("agent/node/lifecycle/join.ts");
  const rare = [
    "agent/api/app.ts",
    "agent/specs/policy/write-policy.ts",
    "agent/api/routes/all.ts",
    "agent/api/routes/docker/services.ts",
    "agent/features/monitoring/doctor/doctor.ts",
    "agent/features/ingress/certificates/duties.ts",
    "agent/features/ingress/certificates/node-sync.ts",
    "agent/features/monitoring/notifications/notifier.ts",
    "agent/features/images/site-cache/site-images.ts",
    "agent/manager/manager.ts",
    "agent/node/state-archive/archive.ts",
    "agent/node/lifecycle/init.ts",
    "agent/runtime/reconciler/docker.ts",
    "agent/specs/request/spec-schema.ts",
    "agent/node/upgrade/patch.ts",
    "core/placement/filters.ts",
    "core/store/sqlite-store.ts",
    "@peculiar/asn1-x509",
    "acme-client",
    "dockerode",
    "re2js",
    "yaml",
  ];
  expect(loadedOf(rare, loaded)).toEqual([]);
});

test("the entry point loads neither the client commands nor the agent", async () => {
  const loaded = await loadedWith("agent/main.ts");
  const later = ["agent/client/cli/commands.ts", "agent/agent.ts", "zod"];
  expect(loadedOf(later, loaded)).toEqual([]);
});

test.each(["consensus", "reconciler", "state", "mesh"])(
  "the %s thread builds no RPC schemas",
  async (name) => {
    expect(await loadedWith(`agent/${name}-worker.ts`)).not.toContain("net/rpc/schemas.ts");
  },
);

test("a manager starts without the doctor and the code of unused features", async () => {
  const loaded = await loadedWith("agent/node/manager-deps.ts");
  const rare = [
    "agent/features/volumes/backups/jobs.ts",
    "agent/features/ingress/certificates/duties.ts",
    "agent/features/monitoring/doctor/doctor.ts",
    "agent/features/monitoring/health/monitor.ts",
    "agent/features/monitoring/notifications/notifier.ts",
    "agent/features/deploy/watch.ts",
    "core/leader/planners.ts",
  ];
  expect(loadedOf(rare, loaded)).toEqual([]);
});

test("the API's routes load no ingress or certificate code until it is used", async () => {
  const loaded = [...(await loadedWith("agent/api/routes/all.ts"))];
  expect(loaded.filter((path) => path.startsWith("agent/features/ingress/"))).toEqual([]);
});

test("the mesh thread starts without the proxy's controller", async () => {
  const loaded = [...(await loadedWith("agent/mesh-worker.ts"))];
  expect(loaded.filter((path) => path.startsWith("net/proxy/"))).toEqual(["net/proxy/layout.ts"]);
});

test("the DNS thread loads no packages", async () => {
  const packages = [...(await loadedWith("agent/dns-worker.ts"))].filter(
    (path) => !/^(?:bun|node):|\.ts$/.test(path),
  );
  expect(packages).toEqual([]);
});
