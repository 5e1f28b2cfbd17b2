/**
 * Compiles the agent into one file: `bun scripts/build.ts [--arm64] [--outfile PATH]`. The default output is
 * `dist/shoal` or `dist/shoal-arm64`. `--level N` builds a binary that reports another feature level
 * (core/store/levels.ts).
 *
 * Native add-ons and unused dependencies are replaced by stubs, because they cost memory in every thread. An add-on
 * would also make the binary open the build machine's node_modules by absolute path and load libraries that it unpacks
 * into the temporary directory, which other users of the host could exploit. For the same reason the binary ignores
 * .env and bunfig.toml in its working directory.
 */
import { $ } from "bun";
import { existsSync, mkdirSync, renameSync, rmSync, statSync } from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { bundlePage } from "../agent/client/console/bundle.ts";
import { VERSION } from "../agent/platform/host/version.ts";
import { OWN_PLATFORM, type Platform, PLATFORMS } from "./release/platforms.ts";
import { unpackRuntime } from "./release/runtimes.ts";

const ROOT = join(import.meta.dir, "..");

/** main.ts and the entry file of each worker thread. The binary cannot start a worker that is not listed here. */
export const ENTRY_POINTS = [
  "agent/main.ts",
  "agent/consensus-worker.ts",
  "agent/state-worker.ts",
  "agent/reconciler-worker.ts",
  "agent/mesh-worker.ts",
  "agent/dns-worker.ts",
  "agent/compose-worker.ts",
  "agent/nat-tunnel-worker.ts",
];

/** Replacements for packages that shoal never calls or that Bun provides itself. */
const STUBS: Record<string, string> = {
  // msgpackr falls back to JavaScript only when its add-on throws.
  "msgpackr-extract": `throw new Error("The native add-on of msgpackr is not used");`,
  // dockerode uses these for SSH connections, image builds and debug logging.
  ssh2: "module.exports = {};",
  "@grpc/grpc-js": "module.exports = {};",
  "@grpc/proto-loader": "module.exports = {};",
  protobufjs: "module.exports = {};",
  "tar-fs": "module.exports = {};",
  "@balena/dockerignore": "module.exports = {};",
  debug: "module.exports = () => () => {};",
  "readable-stream": `module.exports = require("node:stream");`,
  // pino uses this to write logs from a worker thread.
  "thread-stream": "module.exports = {};",
};

const stubPlugin: Bun.BunPlugin = {
  name: "stubs",
  setup(build) {
    const names = Object.keys(STUBS).join("|");
    build.onResolve({ filter: new RegExp(`^(?:${names})$`) }, (args) => ({
      path: args.path,
      namespace: "stub",
    }));
    build.onLoad({ filter: /.*/, namespace: "stub" }, (args) => ({
      contents: STUBS[args.path] ?? "",
      loader: "js",
    }));
  },
};

/**
 * Bundles acme-client with its own copy of its dependencies. It requires the CommonJS form of the ASN.1 packages. In a
 * shared bundle, every manager would then load them whole, instead of only the parts that it uses.
 */
async function acmePlugin(): Promise<Bun.BunPlugin> {
  // This cannot happen in `onLoad`, because a build that starts inside another build never finishes.
  const { outputs } = await Bun.build({
    entrypoints: [Bun.resolveSync("acme-client", ROOT)],
    target: "node",
    format: "cjs",
    plugins: [stubPlugin],
  });
  const contents = (await outputs[0]?.text()) ?? "";
  return {
    name: "acme-client",
    setup(build) {
      const filter = /node_modules\/acme-client\/src\/index\.js$/;
      build.onLoad({ filter }, () => ({ contents, loader: "js" }));
    },
  };
}

export type BuildOptions = {
  outfile: string;
  /** Defaults to the platform of this machine. */
  platform?: Platform;
  /** Defaults to {@link ENTRY_POINTS}. The first entry is the main module. */
  entryPoints?: string[];
  /** Overrides the feature level of core/store/levels.ts, so that upgrade tests can simulate a future version. */
  level?: number;
};

/** Returns the abbreviated HEAD commit, with `-dirty` if there are uncommitted changes, or "unknown" outside git. */
async function gitCommit(): Promise<string> {
  const commit = await $`git -C ${ROOT} rev-parse --short=12 HEAD`.quiet().nothrow();
  if (commit.exitCode !== 0) return "unknown";
  const changes = await $`git -C ${ROOT} status --porcelain`.quiet().nothrow();
  return commit.text().trim() + (changes.text().trim() === "" ? "" : "-dirty");
}

/** Compiles the agent and replaces the output file atomically. Throws with the compiler's messages on failure. */
export async function build(options: BuildOptions): Promise<{ sizeBytes: number }> {
  const outfile = resolve(options.outfile);
  // Build in a separate directory, because Bun writes source maps next to the binary, which also embeds them.
  const workDir = join(dirname(outfile), `.build-${process.pid}`);
  const temporary = join(workDir, basename(outfile));
  mkdirSync(workDir, { recursive: true });
  try {
    await compile(temporary, options);
    // A running binary cannot be written to (ETXTBSY), but it can be replaced.
    renameSync(temporary, outfile);
  } finally {
    rmSync(workDir, { recursive: true, force: true });
  }
  return { sizeBytes: statSync(outfile).size };
}

async function compile(outfile: string, options: BuildOptions): Promise<void> {
  const { platform = OWN_PLATFORM } = options;
  const crossCompile = platform !== OWN_PLATFORM && {
    target: PLATFORMS[platform].target,
    executablePath: await unpackRuntime(platform, dirname(outfile)),
  };
  const result = await Bun.build({
    entrypoints: (options.entryPoints ?? ENTRY_POINTS).map((path) => resolve(ROOT, path)),
    compile: {
      outfile,
      autoloadDotenv: false,
      autoloadBunfig: false,
      ...crossCompile,
    },
    plugins: [stubPlugin, await acmePlugin()],
    minify: true,
    // Splitting stores code shared by threads and commands once, and loads dynamic imports only on demand.
    splitting: true,
    bytecode: true,
    format: "esm",
    sourcemap: "inline",
    define: {
      SHOAL_VERSION: JSON.stringify(VERSION.version),
      SHOAL_COMMIT: JSON.stringify(await gitCommit()),
      SHOAL_PAGE: JSON.stringify(await bundlePage()),
      ...(options.level === undefined ? {} : { SHOAL_LEVEL: JSON.stringify(options.level) }),
    },
    throw: false,
  });
  if (!result.success)
    throw new Error(`Cannot compile the agent:\n${result.logs.map(String).join("\n")}`);
}

if (import.meta.main) {
  const { values } = parseArgs({
    options: {
      arm64: { type: "boolean", default: false },
      outfile: { type: "string" },
      level: { type: "string" },
    },
  });
  const missing = ENTRY_POINTS.filter((path) => !existsSync(join(ROOT, path)));
  if (missing.length > 0) {
    console.error(`Cannot compile the agent: ${missing.join(", ")} not found`);
    process.exit(1);
  }
  const outfile = values.outfile ?? join(ROOT, "dist", values.arm64 ? "shoal-arm64" : "shoal");
  const startedMs = performance.now();
  const { sizeBytes } = await build({
    outfile,
    ...(values.arm64 ? { platform: "linux-arm64" as const } : {}),
    ...(values.level === undefined ? {} : { level: Number(values.level) }),
  });
  const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
  console.log(`${outfile}: ${(sizeBytes / 1e6).toFixed(1)} MB, built in ${seconds} s`);
}
