import type { BuildSpec } from "../../../../agent/specs/stacks/compose/build-spec.ts";

export function buildSpec(fields: Partial<BuildSpec> = {}): BuildSpec {
  return {
    service: "web",
    image: "shop-web",
    context: "/project",
    args: {},
    labels: {},
    platforms: [],
    noCache: false,
    pull: false,
    cacheFrom: [],
    cacheTo: [],
    extraHosts: [],
    additionalContexts: {},
    secrets: [],
    ssh: [],
    ...fields,
  };
}
