/** What an agent loads as it starts: each module takes memory on every host, for as long as the agent runs. */
import { expect, test } from "bun:test";
import { dirname, join, relative } from "node:path";

const ROOT = join(import.meta.dir, "../..");
const transpiler = new Bun.Transpiler({ loader: "ts" });

/** The module and all that come with it, packages by their names; not what is imported when it is needed. */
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

test("an agent starts without what only managers need, or those who ask for it", async () => {
  const loaded = await loadedWith("agent/agent.ts");
  expect(loaded).toContain("agent/node/lifecycle/join.ts");
  const rare = [
    "agent/api/app.ts",
    "agent/api/routes/all.ts",
    "agent/api/routes/services.ts",
    "agent/doctor/doctor.ts",
    "agent/images/site-images.ts",
    "agent/manager/manager.ts",
    "agent/node/backup/backup.ts",
    "agent/node/lifecycle/init.ts",
    "agent/reconciler/docker.ts",
    "core/store/sqlite-store.ts",
    "@peculiar/x509",
    "dockerode",
    "re2js",
    "yaml",
  ];
  expect(rare.filter((path) => loaded.has(path))).toEqual([]);
});

test("the thread that answers names loads next to nothing", async () => {
  const packages = [...(await loadedWith("agent/dns-worker.ts"))].filter(
    (path) => !/^(?:bun|node):|\.ts$/.test(path),
  );
  expect(packages).toEqual([]);
});
