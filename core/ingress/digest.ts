import type { Route } from "../objects/ingress.ts";
import { checksumOf } from "../text.ts";

/** Identifies to which service the routes lead and whom they admit, in any order. */
export function routesDigest(
  services: readonly { name: string; routes: readonly Route[] }[],
): string {
  const lines = services.flatMap(({ name, routes }) =>
    routes.map(({ host, path, port, rules: it = {} }) =>
      JSON.stringify([name, host, path, port, it.allow, it.auth, it.redirectTo, it.stripsPrefix]),
    ),
  );
  return checksumOf(lines.sort().join());
}
