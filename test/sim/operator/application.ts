/** The operator's stack, and the three ways to deploy it. */
import { keepCompletedSteps } from "../../../agent/specs/stacks/completed-steps.ts";
import { rollbackSettings } from "../../../agent/client/cli/deploy/stack-submit.ts";
import { withClusterDefaults } from "../../../agent/specs/stacks/compose/project-defaults.ts";
import { newReport } from "../../../agent/specs/stacks/compose/report.ts";
import { restoring } from "../../../agent/specs/stacks/plan-recovery.ts";
import { planPromotion } from "../../../agent/specs/stacks/plan-promotion.ts";
import type { StackDeployment } from "../../../agent/specs/stacks/plan-draft.ts";
import { planStack } from "../../../agent/specs/stacks/plan.ts";
import { ClusterError } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import { defaultRollbackTarget, STACK_LABEL } from "../../../core/objects/stack.ts";
import { DEPENDS_ON_LABEL } from "../../../core/objects/start-order.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { createServiceAction, updateAction } from "../../../agent/specs/validate/service-change.ts";
import { withTakeovers } from "../../../core/scheduler/takeover.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { VAULT } from "./leader.ts";
import { chance, fail, pick, ROLE_LABEL, type Sim, STACK } from "./types.ts";

export const REPOSITORY = "s3:https://s3.test/backups";

type Request = Omit<StackDeployment, "name" | "prune" | "authOf">;

export type Application = ReturnType<typeof createApplication>;

/** Returns what `shoal deploy` sends for the same file, if its images declare no volumes. */
function asProject(request: Request): Request {
  const declared = request.model.services.map((spec) => {
    // A single replica with a volume is stateful by default.
    if ((spec.Mode.Replicated?.Replicas ?? 1) > 1) return spec;
    const { [STATEFUL_LABEL]: _, ...Labels } = spec.Labels ?? {};
    return { ...spec, Labels };
  });
  const services = declared.map((spec) => withClusterDefaults(newReport([]), spec, declared));
  const none = new Map(services.map(({ Name }): [string, string[]] => [Name, []]));
  const timeoutMs = rollbackSettings({}).TimeoutSeconds * 1_000;
  return {
    ...request,
    model: { ...request.model, services, keepsReplicas: true },
    imageVolumes: none,
    runningVolumes: none,
    supervision: { ...request.supervision, onFailure: "rollback", timeoutMs },
  };
}

/** `adapt` changes each service of a deployment. */
export function createApplication(
  sim: Sim,
  adapt = (spec: ServiceSpec): ServiceSpec | ServiceSpec[] => spec,
) {
  const { view, random } = sim;
  const isStateful = chance(sim, sim.hasEdits ? 0.8 : 0.5);
  /** Whether replicas mount one name, have a name each, or the service never has more than one. */
  const layout =
    sim.hasEdits || sim.remoteTargets
      ? "single"
      : pick(sim, ["single", "single", "per-slot", "common"] as const);
  // At a database server's own path, several replicas on one name, or another volume and path, would be refused.
  const targetOf = (source: string) =>
    `${source.startsWith("pgdata") ? "/srv" : ""}/${source.split("-")[0]}`;
  const isStopping = chance(sim, 0.5);
  const extras = sim.hasDisaster && {
    hasMigration: chance(sim, 0.6),
    hasCache: chance(sim, 0.3),
    hasSchedule: chance(sim, 0.3),
  };
  const file = {
    name: "db",
    volume: "data",
    /** The database's mount path, if it is not named after the volume. */
    path: undefined as string | undefined,
    replicas: 1,
    image: "db:1",
    worker: [] as string[],
    route: { port: 80, protocol: "http" },
    ...(extras && { schema: 1 }),
    ...(sim.hasDumps && { isDumped: chance(sim, sim.hasDisaster ? 0.5 : 0.9) }),
  };
  // A short run would rarely get to these by its own steps.
  if (extras && layout !== "single") file.replicas = pick(sim, [1, 2, 3]) ?? 1;
  if (extras && chance(sim, 0.3))
    file.worker = [layout === "per-slot" ? "data-1" : "data", "queue"].slice(pick(sim, [0, 1]));

  const service = (
    role: string,
    name: string,
    volumes: string[],
    Replicas: number,
  ): ServiceSpec => ({
    Name: `${STACK}_${name}`,
    Labels: {
      [STACK_LABEL]: STACK,
      [ROLE_LABEL]: role,
      sharing: layout === "common" && role === "db" ? "may" : "never",
      ...(isStateful ? { "shoal.stateful": "true" } : {}),
      ...(sim.hasRoutes &&
        role === "db" && {
          "shoal.ingress.host": "app.test",
          "shoal.ingress.port": String(file.route.port),
          "shoal.ingress.protocol": file.route.protocol,
        }),
      "shoal.backup.repository": REPOSITORY,
      "shoal.backup.password-secret": "password",
      "shoal.backup.credentials-secret": "credentials",
      "shoal.backup.keep": "last=1",
      "shoal.backup.stop": String(isStopping),
      ...(extras && extras.hasSchedule && { "shoal.backup.schedule": "* * * * *" }),
      ...(file.isDumped &&
        role === "db" && {
          "shoal.backup.dump": "dump",
          "shoal.backup.load": "load",
          "shoal.backup.stop": "false",
        }),
    },
    Mode: { Replicated: { Replicas } },
    TaskTemplate: {
      ContainerSpec: {
        Image: role === "db" ? file.image : `worker:${role === "migrate" ? file.schema : 1}`,
        Mounts: volumes.map((Source) => ({
          Type: "volume",
          Source,
          Target: (role === "db" && file.path) || targetOf(Source),
        })),
      },
      RestartPolicy: { Delay: 1e9 },
    },
  });
  /** The services that have no backup. */
  const clients = (): ServiceSpec[] => {
    if (!extras) return [];
    const client = (role: string, volumes: string[], needs: string[]): ServiceSpec => {
      const spec = service(role, role, volumes, 1);
      const labels = Object.entries(spec.Labels ?? {}).filter(
        ([name]) => !name.startsWith(volumes.length > 0 ? "shoal.backup." : "shoal."),
      );
      const order = needs.map((it) => `${STACK}_${it}`).join();
      const Labels = { ...Object.fromEntries(labels), ...(order && { [DEPENDS_ON_LABEL]: order }) };
      return { ...spec, Labels };
    };
    const db = `${file.name}:${file.replicas > 0 ? "healthy" : "started"}`;
    const Mode = { ReplicatedJob: { MaxConcurrent: 1, TotalCompletions: 1 } };
    const migration = extras.hasMigration ? [{ ...client("migrate", [], [db]), Mode }] : [];
    const cache = extras.hasCache ? [client("cache", ["cache"], [])] : [];
    const needs = [extras.hasMigration ? "migrate:completed" : db, ...cache.map(() => "cache")];
    return [...migration, ...cache, client("web", [], needs)];
  };
  const services = () => {
    const volume = layout === "per-slot" ? `${file.volume}-{{.Task.Slot}}` : file.volume;
    const worker = file.worker.length > 0 ? [service("worker", "worker", file.worker, 1)] : [];
    return [service("db", file.name, [volume], file.replicas), ...worker, ...clients()].flatMap(
      adapt,
    );
  };
  const plan = (deployment: Request, ids = random) => {
    const request = { name: STACK, prune: true, authOf: () => undefined, ...deployment };
    return planStack(view, request, { random: ids, vault: VAULT, nowMs: sim.nowMs() });
  };
  const submit = (deployment: Request) => {
    sim.propose(plan(deployment).actions);
    if (deployment.repeats !== undefined && !deployment.mayLeaveData) return;
    for (const spec of deployment.model.services)
      sim.onNamed?.(spec, true, deployment.mayLeaveData);
  };
  const isRefused = (deployment: Request) => {
    try {
      // A trial draws none of the seed's numbers, so that the pinned seeds keep their steps.
      plan(deployment, seededRandom(0));
      return false;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      return true;
    }
  };
  const removals = (keep: readonly ServiceSpec[]) =>
    view
      .services()
      .filter(({ spec }) => !keep.some(({ Name }) => Name === spec.Name))
      .map(({ id }): StoreAction => ({ type: "remove", table: "service", id }));
  let deploymentCount = 0;
  /** Like `docker stack deploy --prune`. Returns the function that sends the request for one service. */
  const beginWithDocker = (kept: readonly ServiceSpec[]) => {
    for (const action of removals(kept)) sim.propose([action]);
    const deploymentId = `d${(deploymentCount += 1)}`;
    return (spec: ServiceSpec) => {
      const old = view.serviceByName(spec.Name);
      const nowMs = sim.nowMs();
      const waits = withTakeovers(view, spec, { deploymentId, nowMs });
      if (!old && isJob(spec)) sim.propose([createServiceAction(view, newId(random), spec, nowMs)]);
      else if (!old) {
        const object = { id: newId(random), spec, ...waits };
        sim.propose([{ type: "create", table: "service", object }]);
      } else sim.propose([updateAction(view, old, spec, { version: old.version, nowMs, waits })]);
      sim.onNamed?.(spec, false);
    };
  };
  const stack = () => view.stackByName(STACK) ?? fail("the stack has no revisions");

  return {
    file,
    layout,
    isStateful,
    deploy(options: Pick<StackDeployment, "canaryTasks" | "supervision"> = {}): void {
      const none = { networks: [], secrets: [], configs: [] };
      const supervision = { onFailure: chance(sim, 0.5) ? "rollback" : "keep" } as const;
      const model = { services: services(), ...none, externals: none };
      const data = { secrets: new Map(), configs: new Map() };
      const deployment = { files: [], model, data, images: new Map(), supervision, ...options };
      const isProject = isStateful && sim.hasProject;
      submit(isProject ? asProject(deployment) : deployment);
      if (isProject) sim.count("project deployed");
    },
    deployWithDocker({ isPruning = true } = {}): void {
      const specs = services();
      specs.forEach(beginWithDocker(isPruning ? specs : view.services().map(({ spec }) => spec)));
    },
    /** Gives the database another name, and the former name to a service without volumes, whose request comes late. */
    async handOver(gapMs: number): Promise<void> {
      const former = service("former", file.name, [], 1);
      file.name = file.name === "db" ? "postgres" : "db";
      const specs = services();
      const send = beginWithDocker([...specs, former]);
      specs.forEach(send);
      await Bun.sleep(gapMs);
      const labels = Object.entries(former.Labels ?? {});
      const Labels = Object.fromEntries(labels.filter(([it]) => !it.startsWith("shoal.")));
      send({ ...former, Labels });
    },
    promote: () => sim.propose(planPromotion(view, stack(), sim.nowMs()).actions),
    /** Adds `--force` only if the rollback is refused without it. */
    rollBack(): void {
      const request = restoring(defaultRollbackTarget(stack()) ?? fail("no earlier revision"));
      const mayLeaveData = isRefused(request);
      submit({ ...request, mayLeaveData });
      if (mayLeaveData) sim.count("rollback forced");
    },
    remove(): void {
      const stacks = view
        .stacks()
        .flatMap((it): StoreAction[] => [
          ...keepCompletedSteps(view, it),
          { type: "remove", table: "stack", id: it.id },
        ]);
      sim.propose([...removals([]), ...stacks]);
    },
  };
}
