/**
 * What browsers load: the page's programs and styles, each one file, compressed. The compiler puts them into the binary
 * (scripts/build.ts); from source they are made when they are first needed.
 */
import { basename, extname, join } from "node:path";

declare const SHOAL_PAGE: Record<string, string> | undefined;

const ENTRIES = ["main.tsx", "terminal.ts", "style.css"];
/** Files that are served as they are. */
const FILES = ["icon.svg"];
const TYPES: Record<string, string> = {
  ".js": "text/javascript; charset=utf-8",
  ".css": "text/css; charset=utf-8",
  ".svg": "image/svg+xml",
};

export type Asset = { type: string; gzip: Uint8Array<ArrayBuffer> };

/** By their names: `main.js`, `style.css`. */
export async function loadAssets(): Promise<Map<string, Asset>> {
  const files = typeof SHOAL_PAGE === "object" ? SHOAL_PAGE : await bundlePage();
  return new Map(
    Object.entries(files).map(([name, base64]) => [
      name,
      { type: TYPES[extname(name)] ?? "", gzip: Uint8Array.fromBase64(base64) },
    ]),
  );
}

/** Gzip in base64, by file name. @throws {Error} with the compiler's messages. */
export async function bundlePage(): Promise<Record<string, string>> {
  const root = join(import.meta.dir, "page");
  const result = await Bun.build({
    entrypoints: ENTRIES.map((name) => join(root, name)),
    target: "browser",
    minify: true,
    throw: false,
  });
  if (!result.success) {
    throw new Error(
      `Cannot bundle the console's page; packages that are missing scripts/setup.sh installs:\n${result.logs.map(String).join("\n")}`,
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
