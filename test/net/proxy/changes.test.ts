import { expect, test } from "bun:test";
import type { RouteRules } from "../../../core/objects/ingress.ts";
import { changesFor } from "../../../net/proxy/changes.ts";
import { assignBackends, NO_BACKEND_USE, planRoutes } from "../../../net/proxy/model.ts";
import { renderMaps, serversOf } from "../../../net/proxy/render.ts";

function stateOf(addresses: string[], rules: RouteRules) {
  const route = {
    host: "a.test",
    path: "/",
    port: 80,
    protocol: "http",
    tls: "off",
    rules,
  } as const;
  const planned = planRoutes([{ name: "web", routes: [route], hasAffinity: false, addresses }]);
  const { routes } = assignBackends(planned.routes, NO_BACKEND_USE);
  const ids = routes.flatMap((it) => [...serversOf(it).keys()].map((id) => `${it.backend}/${id}`));
  const maps = renderMaps(routes, [], undefined, new Map());
  return {
    routes,
    maps,
    servers: new Map(ids.map((id) => [id, true])),
    certificates: new Set<string>(),
  };
}

test("a former task is withdrawn before its route loses its protection", () => {
  const before = stateOf(["10.0.0.1", "10.0.0.2"], { allow: ["::1"] });
  const { routes, maps } = stateOf(["10.0.0.2"], {});
  const commands = changesFor(before, routes, maps).commands.filter((it) => !it.startsWith("del"));
  expect(commands.map((it) => it.split(" ", 2).join(" "))).toEqual(["disable server", "set map"]);
});
