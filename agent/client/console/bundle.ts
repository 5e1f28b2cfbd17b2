/**
 * Bundles and compresses the console's scripts and styles. The build embeds them in the binary (scripts/build.ts); when
 * running from source they are bundled on first use.
 */
import { basename, extname, join } from "node:path";

declare const SHOAL_PAGE: Record<string, string> | undefined;

/** Besides these, every file in page/lazy/ is a bundle, which the browser loads on first use. */
const ENTRIES = ["main.tsx", "style.css"];
/** Files that are served without bundling. */
const FILES = ["icon.svg"];
const TYPES: Record<string, string> = {
  ".js": "text/javascript; charset=utf-8",
  ".css": "text/css; charset=utf-8",
  ".svg": "image/svg+xml",
};

export type Asset = { type: string; gzip: Uint8Array<ArrayBuffer> };

/** Returns the assets by file name, such as `main.js` and `style.css`. */
export async function loadAssets(): Promise<Map<string, Asset>> {
  const files = typeof SHOAL_PAGE === "object" ? SHOAL_PAGE : await bundlePage();
  return new Map(
    Object.entries(files).map(([name, base64]) => [
      name,
      { type: TYPES[extname(name)] ?? "", gzip: Uint8Array.fromBase64(base64) },
    ]),
  );
}

function substituteJsxRuntime(path: string): Bun.BunPlugin {
  return {
    name: "jsx-runtime",
    setup: (build) => {
      build.onResolve({ filter: /^hono\/jsx\/dom\/jsx-(?:dev-)?runtime$/ }, ({ importer }) =>
        importer === path ? undefined : { path },
      );
    },
  };
}

/**
 * Returns the web console's assets by file name, each gzipped and base64-encoded.
 * @throws {Error} if bundling fails. The error contains the bundler's messages.
 */
export async function bundlePage(): Promise<Record<string, string>> {
  const root = join(import.meta.dir, "page");
  const result = await Bun.build({
    entrypoints: [...ENTRIES, ...new Bun.Glob("lazy/*.ts").scanSync(root)].map((name) =>
      join(root, name),
    ),
    target: "browser",
    minify: true,
    throw: false,
    plugins: [substituteJsxRuntime(join(root, "ui/jsx-runtime.ts"))],
  });
  if (!result.success) {
    throw new Error(
      `Failed to bundle the console. If packages are missing, run scripts/setup.sh:\n${result.logs.map(String).join("\n")}`,
    );
  }
  const files: Record<string, string> = {};
  const add = async (name: string, file: Blob) => {
    files[name] = Bun.gzipSync(new Uint8Array(await file.arrayBuffer()), { level: 9 }).toBase64();
  };
  for (const output of result.outputs) await add(basename(output.path), output);
  for (const name of FILES) await add(name, Bun.file(join(root, name)));
  return files;
}
