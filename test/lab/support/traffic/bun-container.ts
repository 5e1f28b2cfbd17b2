/**
 * Runs Bun in a container. The lab's image contains only busybox, so the machine's Bun binary is bind-mounted into it.
 */
import { existsSync } from "node:fs";

/**
 * Returns `docker service create` flags that mount Bun at /bin/bun, this folder at /traffic, and the `more` paths. They
 * are sorted by source, because `docker service update` sorts them, and a new order would replace the tasks.
 */
export function bunMounts(...more: (readonly [source: string, target: string])[]): string[] {
  return [
    ...["/lib", "/lib64", "/usr/lib"]
      .filter((path) => existsSync(path))
      .map((path) => [path, path] as const),
    [process.execPath, "/bin/bun"] as const,
    [import.meta.dir, "/traffic"] as const,
  ]
    .map(([source, target]) => `type=bind,source=${source},target=${target},readonly`)
    .concat(more.map(([source, target]) => `type=bind,source=${source},target=${target}`))
    .sort()
    .flatMap((mount) => ["--mount", mount]);
}
