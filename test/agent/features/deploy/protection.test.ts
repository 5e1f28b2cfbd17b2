/** Random overlapping deployments of a site, in which no request may reach a private page without its protection. */
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { validateRoutesInStack } from "../../../../agent/specs/validate/routes.ts";
import {
  createServiceAction,
  rollbackAction,
  updateAction,
} from "../../../../agent/specs/validate/service-change.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { declaredRoutes } from "../../../../core/ingress/labels.ts";
import { isProtected } from "../../../../core/ingress/rules.ts";
import type { IngressSettings } from "../../../../core/objects/ingress.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isReady } from "../../../../core/placement/route-health.ts";
import { LONG_HANG_MS } from "../../../../scripts/lab/command.ts";
import { aCluster } from "../../../fixtures/cluster.ts";
import { IS_FULL } from "../../../fixtures/full.ts";
import { createScenario, service } from "./scenario.ts";

/** How long a proxy closes the protected paths of a service that has lost all routes. */
const ORPHANED_MS = 60_000;

const program = fc.record({
  image: fc.constantFrom("listens:80", "listens:80", "late:8", "late:80", "missing"),
  Order: fc.constantFrom("start-first", "start-first", "stop-first"),
  FailureAction: fc.constantFrom("pause", "pause", "rollback"),
  hasPage: fc.boolean(),
});
const step = fc.record({
  root: fc.constantFrom("web", "web", "site"),
  other: fc.constantFrom("admin", "admin", "tools", undefined),
  /** Without a new one, a service keeps its tasks if it can. */
  programs: fc.tuple(fc.option(program, { freq: 2 }), fc.option(program, { freq: 2 })),
  holder: fc.constantFrom(0, 1, undefined),
  isClosed: fc.boolean(),
  isSwapped: fc.constantFrom(false, false, false, true),
  isCanary: fc.constantFrom(false, false, true),
  isDocker: fc.constantFrom(false, false, false, true),
  onFailure: fc.constantFrom("rollback", "keep"),
  seconds: fc.constantFrom(1, 1, 5, 20, 70),
  /** What a Docker client does afterwards. */
  commands: fc.array(
    fc.record({
      name: fc.constantFrom("web", "web", "site", "admin"),
      kind: fc.constantFrom("update", "image", "rollback", "rollback", "remove", "unroute"),
      seconds: fc.constantFrom(1, 10, 70),
    }),
    { maxLength: 3 },
  ),
});
type Step = typeof step extends fc.Arbitrary<infer Value> ? Value : never;
type Program = NonNullable<Step["programs"][0]>;

/** A version has the private page only if its own deployment protects that path, and routes it or / there. */
function specsOf({ root, other, holder, isClosed, isSwapped }: Step, programs: Program[]) {
  const names = other ? [root, other] : [root];
  const isGuarded = isClosed && holder !== undefined && holder < names.length;
  return names.map((name, index) => {
    const { image, Order, FailureAction, hasPage } = programs[index] ?? expect.unreachable();
    const hasRoot = index === (isSwapped && other ? 1 : 0);
    const fields = {
      host: "shop.test",
      path: hasRoot ? "/" : "/other",
      ...(holder === index && { "x.host": "shop.test", "x.path": "/admin" }),
      ...(holder === index && isClosed && { "x.allow": "::1" }),
    };
    const labels = Object.fromEntries(
      Object.entries(fields).map(([field, value]) => [`shoal.ingress.${field}`, value]),
    );
    const rollback = { Parallelism: 1, Order };
    const update = { ...rollback, FailureAction };
    const spec = service(name, image, { replicas: 2, update, rollback, labels });
    spec.TaskTemplate.ContainerSpec.Env =
      hasPage && isGuarded && (hasRoot || holder === index) ? ["PRIVATE=1"] : [];
    return spec;
  });
}

type Scenario = ReturnType<typeof createScenario>;

const guards = (spec: ServiceSpec) => declaredRoutes(spec).routes.some(isProtected);

/** Runs `docker stack deploy --prune`, which changes one service at a time. Returns false if it ends halfway. */
function dockerDeploy(s: Scenario, specs: ServiceSpec[]): boolean {
  const pruned = s.view.services().filter(({ spec }) => !specs.some((it) => it.Name === spec.Name));
  s.apply(pruned.map(({ id }) => ({ type: "remove", table: "service", id })));
  // A page that comes before its protection is not the cluster's fault.
  for (const spec of specs.toSorted((a, b) => Number(guards(b)) - Number(guards(a)))) {
    s.run(0.2);
    const [live, nowMs] = [s.view.serviceByName(spec.Name), s.nowMs()];
    try {
      validateRoutesInStack(s.view, { open: () => expect.unreachable() }, spec, live);
      s.apply([
        live
          ? updateAction(s.view, live, spec, { version: live.version, nowMs })
          : createServiceAction(s.view, `${spec.Name}${nowMs}`, spec, nowMs),
      ]);
    } catch (error) {
      if (error instanceof ClusterError) return false;
      throw error;
    }
  }
  return true;
}

/** Leaves out the commands that ask for a protection to go. */
function command(s: Scenario, { name, kind }: Step["commands"][number]): void {
  const live = s.view.serviceByName(name);
  if (!live) return;
  const { id, spec, previousSpec = spec, version } = live;
  const { ContainerSpec } = spec.TaskTemplate;
  const options = { version, nowMs: s.nowMs() };
  const isGuard = live.routing?.routes.some((it) => isProtected(it) && guards(spec));
  if (kind === "update" || kind === "image") {
    const change =
      kind === "image" ? { Image: `listens:80:${version}` } : { Hostname: `h${version}` };
    const changed = { ...ContainerSpec, ...change };
    const TaskTemplate = { ...spec.TaskTemplate, ContainerSpec: changed };
    s.apply([updateAction(s.view, live, { ...spec, TaskTemplate }, options)]);
  } else if (kind === "rollback") {
    if (!guards(spec) || guards(previousSpec)) s.apply([rollbackAction(s.view, live, options)]);
  } else if (isGuard || live.routing?.awaited?.some(isProtected)) {
    return;
  } else if (kind === "remove") {
    s.apply([{ type: "remove", table: "service", id }]);
  } else {
    s.apply([updateAction(s.view, live, { ...spec, Labels: { [STACK_LABEL]: "s" } }, options)]);
  }
}

function findExposure(steps: Step[]): string | undefined {
  const ingress = { httpPort: 80, httpsPort: 443 } as IngressSettings;
  const s = createScenario({ ...aCluster(), ingress });
  const first: Program = {
    image: "listens:80",
    Order: "start-first",
    FailureAction: "pause",
    hasPage: true,
  };
  let programs = [first, first];
  let closed = { id: "", atMs: 0 };
  const exposed = () => {
    const routes = s.view
      .services()
      .flatMap(({ id, routing }) => routing?.routes.map((route) => ({ id, route })) ?? []);
    const admin = routes.find(({ route }) => route.path === "/admin");
    if (admin && isProtected(admin.route)) {
      closed = { id: admin.id, atMs: s.nowMs() };
      return undefined;
    }
    const isOrphaned = !admin && !routes.some(({ id }) => id === closed.id);
    if (isOrphaned && s.nowMs() - closed.atMs < ORPHANED_MS) return undefined;
    // Another spelling of an open path reaches the shorter one.
    return routes
      .filter(({ route }) => route.path !== "/other" && !isProtected(route))
      .flatMap(({ id }) => s.view.tasksByService(id))
      .find((it) => isReady(s.view, it) && it.spec.ContainerSpec.Env?.length);
  };
  for (const [index, it] of steps.entries()) {
    programs = programs.map((last, at) => it.programs[at] ?? last);
    const canary = it.isCanary ? { canaryTasks: 1 } : {};
    const specs = specsOf(it, programs);
    const isDocker = it.isDocker && index > 0;
    if (isDocker && !dockerDeploy(s, specs)) return undefined;
    const deploy = () => isDocker || s.deploy(specs, { onFailure: it.onFailure }, canary);
    const changes = [
      { change: deploy, seconds: it.seconds },
      ...it.commands.map((one) => ({ change: () => command(s, one), seconds: one.seconds })),
    ];
    for (const [at, { change, seconds }] of changes.entries()) {
      try {
        change();
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
      }
      for (let passed = 0; passed < seconds; passed += 0.2) {
        s.run(0.2);
        const task = exposed();
        if (task) return `${task.serviceName} is open ${passed} s after step ${index}.${at}`;
      }
    }
  }
  return undefined;
}

test(
  "no deployment, move, rename, canary, rollback or update by hand opens a private page",
  async () => {
    const property = fc.property(fc.array(step, { minLength: 2, maxLength: 5 }), (steps) => {
      expect(findExposure(steps)).toBeUndefined();
    });
    await fc.assert(property, { seed: 45, numRuns: IS_FULL ? 1_000 : 40 });
  },
  LONG_HANG_MS,
);

const PLAIN: Step = {
  root: "web",
  other: "admin",
  programs: [null, null],
  holder: 0,
  isClosed: false,
  isSwapped: true,
  isCanary: false,
  isDocker: false,
  onFailure: "rollback",
  seconds: 1,
  commands: [],
};
const REMOVE = { name: "web", kind: "remove", seconds: 1 } as const;
const TOOLS = { other: "tools", holder: 1, isSwapped: false } as const;

test.each<[string, Partial<Step>[]]>([
  ["during a deployment", [{ isClosed: true }]],
  ["after its prune", [TOOLS, { isClosed: true, commands: [REMOVE] }]],
  [
    "that a renamed service has held",
    [TOOLS, { isClosed: true, commands: [{ ...REMOVE, seconds: 70 }] }],
  ],
  [
    "of a service that has waited for its route",
    [
      { ...TOOLS, isSwapped: true, isClosed: true },
      { isClosed: true, commands: [REMOVE] },
    ],
  ],
])("docker stack deploy does not open the former tasks' page %s", (_name, steps) => {
  expect(
    findExposure([...steps, { isDocker: true }].map((it) => ({ ...PLAIN, ...it }))),
  ).toBeUndefined();
});
