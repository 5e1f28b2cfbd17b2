/**
 * Normalizes package-lock.json after a dependency change. Run `rm -r node_modules package-lock.json; npm install; bun
 * scripts/lock.ts`. (npm omits the hashes of packages that are already installed.)
 *
 * 1. Registry URLs are removed; .npmrc also keeps npm from writing them. The hashes stay, so the contents are pinned.
 * 2. Native add-ons are removed, with their exclusive dependencies and their build scripts. shoal uses none
 *    (scripts/build.ts), and building one needs a compiler and network access.
 * 3. Node.js version requirements are removed. Bun runs the packages here, and under an older Node.js npm would
 *    silently omit optional packages such as oxlint's binary.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

const NATIVE = ["cpu-features", "nan", "msgpackr-extract"];
/** The only package that keeps its install script, which puts the Bun binary in place. */
const WITH_SCRIPT = "node_modules/bun";

type Dependencies = Record<string, string>;
type LockEntry = {
  resolved?: string;
  integrity?: string;
  funding?: unknown;
  engines?: unknown;
  hasInstallScript?: true;
  dependencies?: Dependencies;
  devDependencies?: Dependencies;
  optionalDependencies?: Dependencies;
  peerDependencies?: Dependencies;
};
type Lock = { packages: Record<string, LockEntry> };

const path = join(import.meta.dir, "../package-lock.json");
// npm wrote the file; an unexpected shape fails on the first use below.
const lock = JSON.parse(readFileSync(path, "utf8")) as Lock;

for (const [place, entry] of Object.entries(lock.packages)) {
  delete entry.resolved;
  delete entry.funding;
  delete entry.engines;
  if (place !== WITH_SCRIPT) delete entry.hasInstallScript;
  const { optionalDependencies } = entry;
  if (!optionalDependencies) continue;
  for (const name of NATIVE) delete optionalDependencies[name];
  // npm omits the key when it is empty.
  if (Object.keys(optionalDependencies).length === 0) delete entry.optionalDependencies;
}

/** Resolves the package `name` from the package at `from` by Node's lookup rules, and returns its lock file key. */
function placeOf(from: string, name: string): string | undefined {
  for (let base = from; ;) {
    const place = base === "" ? `node_modules/${name}` : `${base}/node_modules/${name}`;
    if (place in lock.packages) return place;
    if (base === "") return undefined;
    const up = base.lastIndexOf("/node_modules/");
    base = up === -1 ? "" : base.slice(0, up);
  }
}

const needed = new Set([""]);
// Iterating a Set also visits the entries added during the loop.
for (const place of needed) {
  const { dependencies, devDependencies, optionalDependencies, peerDependencies } =
    lock.packages[place] ?? {};
  const names = Object.keys({
    ...dependencies,
    ...devDependencies,
    ...optionalDependencies,
    ...peerDependencies,
  });
  for (const name of names) {
    const found = placeOf(place, name);
    if (found !== undefined) needed.add(found);
  }
}
for (const place of Object.keys(lock.packages)) if (!needed.has(place)) delete lock.packages[place];

const unpinned = Object.entries(lock.packages).flatMap(([place, { integrity }]) =>
  place === "" || integrity !== undefined ? [] : [place],
);
if (unpinned.length > 0) {
  throw new Error(
    `Cannot normalize package-lock.json: hashes are missing for ${unpinned.join(", ")}; remove node_modules and regenerate it`,
  );
}
const text = `${JSON.stringify(lock, null, 2)}\n`;
if (/https?:/.test(text)) {
  throw new Error("Cannot normalize package-lock.json: it still contains a URL");
}
writeFileSync(path, text);
