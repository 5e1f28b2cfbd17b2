/**
 * A Compose project that is built from source: a web server on a base image with the Bun runtime. A response is
 * `<version>@<container's hostname> <client address>`.
 */
import { copyFileSync, mkdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { LONG_HANG_MS, run } from "./command.ts";
import type { Host } from "./host.ts";

export const SAMPLE_BASE = "sample-base:1";

export type SampleProject = {
  dir: string;
  /** Changes one line of the source. */
  setVersion(version: string): void;
};

/** `web` has the service's keys in addition to `build`. */
export function writeSampleProject(dir: string, web: object): SampleProject {
  mkdirSync(join(dir, "src"), { recursive: true });
  copyFileSync(
    join(import.meta.dir, "../../test/lab/support/traffic/server.ts"),
    join(dir, "src/server.ts"),
  );
  writeFileSync(
    join(dir, "Dockerfile"),
    `FROM ${SAMPLE_BASE}\nCOPY src /app\nCMD ["/bin/bun", "/app/main.ts"]\n`,
  );
  // JSON is valid YAML.
  writeFileSync(
    join(dir, "compose.yaml"),
    JSON.stringify({ services: { web: { build: ".", ...web } } }),
  );
  const setVersion = (version: string) =>
    writeFileSync(
      join(dir, "src/main.ts"),
      `process.env.VERSION = "${version}@" + process.env.HOSTNAME;\nawait import("/app/server.ts");\n`,
    );
  setVersion("v1");
  return { dir, setVersion };
}

/** Creates the base image in the host's engine, from this machine's Bun, its libraries and `moreMiB` of random data. */
export async function importSampleBase(host: Host, workDir: string, moreMiB = 0): Promise<void> {
  const root = join(workDir, "sample-base");
  const libraries = (await run(["ldd", process.execPath])).match(/\/\S+/g) ?? [];
  for (const [from, to] of [
    [process.execPath, "/bin/bun"] as const,
    ...libraries.map((path) => [path, path] as const),
  ]) {
    mkdirSync(dirname(join(root, to)), { recursive: true });
    copyFileSync(from, join(root, to));
  }
  const fill = moreMiB > 0 ? `head -c ${moreMiB}M /dev/urandom > "$0/data"; ` : "";
  const script = `${fill}tar -C "$0" -c . | docker import - "$1"`;
  await host.run(["bash", "-eo", "pipefail", "-c", script, root, SAMPLE_BASE], {
    engine: true,
    timeoutMs: LONG_HANG_MS,
  });
  rmSync(root, { recursive: true });
}

/** Returns the containers that responded with this version. `answers` comes from test/lab/support/traffic/load.ts. */
export function containersServing(answers: Record<string, number>, version: string): Set<string> {
  return new Set(
    Object.keys(answers).flatMap((text) =>
      text.startsWith(`${version}@`) ? text.split(" ", 1) : [],
    ),
  );
}
