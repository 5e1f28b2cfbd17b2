import type { Route } from "../objects/ingress.ts";
import { checksumOf } from "../text.ts";

/** Identifies where the routes lead and whom they admit, in any order. */
export function routesDigest(routes: readonly Route[]): string {
  const lines = routes.map(({ host, path, port, rules: it = {} }) =>
    JSON.stringify([host, path, port, it.allow, it.auth, it.redirectTo, it.stripsPrefix]),
  );
  return checksumOf(lines.sort().join());
}
