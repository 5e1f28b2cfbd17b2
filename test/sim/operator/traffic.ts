/** Routes, and the checkers that compare shoal's verdicts with whether a request would really succeed. */
import { observeVolumes } from "../../../agent/features/monitoring/health/observe-state.ts";
import type { HealthHistory } from "../../../agent/features/monitoring/health/check.ts";
import { assessHealth } from "../../../agent/features/monitoring/health/model.ts";
import { buildOverview } from "../../../agent/features/monitoring/health/overview.ts";
import { listenWait, portsSeen } from "../../../agent/runtime/reconciler/listening.ts";
import { isHealthy, judgeService } from "../../../agent/specs/service-verdict.ts";
import { replicasOf, type Service } from "../../../core/objects/service.ts";
import type { Change } from "../../../core/store/action.ts";
import { aContainer } from "../../agent/runtime/reconciler/wanted.ts";
import { answersOf, type Program } from "../../fixtures/programs.ts";
import { type Container, fail, pick, type Sim, type Steps } from "./types.ts";

const PERIOD_MS = 5_000;
/** The manual promises an alert for an outage that has lasted this long. */
const ALERT_MS = 6 * 60_000;
/** A node that has stopped responding is marked as such within this time. */
const NOTICE_MS = 10_000;
/** The same for an application that has begun to answer with errors. */
const PROBE_MS = 50_000;

const PROGRAMS: Record<string, Program> = {
  "deaf:1": { port: 3000 },
  "grpc:1": { port: 80, protocol: "h2c" },
  "errors:1": { port: 80, status: 502 },
};

function programOf({ task, failsAtMs }: Container): Program {
  const program = PROGRAMS[task.spec.ContainerSpec.Image] ?? { port: 80 };
  return failsAtMs === undefined || program.protocol ? program : { ...program, status: 500 };
}

/** Applies the node's rules about ports to a running container. */
export function readinessOf(container: Container, nowMs: number) {
  const { task, startedAtMs, failsAtMs = startedAtMs } = container;
  const program = programOf(container);
  const answers = answersOf(task, program, nowMs - failsAtMs);
  const observed = aContainer({ startedAtMs, openPorts: [`${program.port}/tcp`], answers });
  return {
    seen: portsSeen(task, observed, nowMs, task.status.portsSeen),
    isWaiting: task.status.state !== "running" && listenWait(task, observed, nowMs) !== undefined,
  };
}

/** Runs the health model on the services, the nodes and the volumes. */
export function assess(view: Sim["view"], nowMs: number, history?: HealthHistory) {
  const cached = {
    ...view,
    identity: view,
    failedStacks: () => [],
    usedVolumes: () => [...view.volumes()],
  };
  const observations = { overview: buildOverview(view, nowMs), ...observeVolumes(cached, nowMs) };
  return assessHealth(observations, nowMs, history);
}

export function createTraffic(
  sim: Sim,
  file: { image: string; route: { port: number; protocol: string } },
  deploy: () => void,
) {
  const { view } = sim;
  const downSinceMs = new Map<string, number>();
  /** The outages that began with errors of the application, which take longer to find. */
  const failing = new Set<string>();
  let history: HealthHistory = new Map();
  const running = () =>
    sim.hosts.flatMap((host) =>
      host.isOn && !host.isCutOff && view.node(host.id)
        ? [...host.containers.values()].filter(({ isRunning }) => isRunning)
        : [],
    );
  const works = ({ id, spec, routing }: Service) => {
    const programs = running().flatMap((it) => (it.task.serviceId === id ? programOf(it) : []));
    const serves = ({ port, protocol }: { port: number; protocol: string }) =>
      programs.some((it) => it.port === port && (it.protocol ?? "http") === protocol && !it.status);
    return replicasOf(spec) === 0 || (programs.length > 0 && (routing?.routes ?? []).every(serves));
  };
  /** Returns for how long the service has been down beyond the time that shoal needs to find out. */
  const overdueMs = ({ id }: Service) => {
    const noticedMs = (downSinceMs.get(id) ?? Infinity) + (failing.has(id) ? PROBE_MS : NOTICE_MS);
    // Errors that begin during another outage take as long to find as any.
    const probedMs = running().flatMap(({ task, failsAtMs }) =>
      task.serviceId === id && failsAtMs !== undefined ? failsAtMs + PROBE_MS : [],
    );
    return sim.nowMs() - Math.max(noticedMs, ...probedMs);
  };
  const sample = () => {
    // An operation stops tasks on purpose.
    const isFenced = view.operations().some((it) => it.state === "running" && it.fenced[0]);
    for (const service of view.services()) {
      const { id } = service;
      if (isFenced || works(service)) downSinceMs.delete(id);
      else if (!downSinceMs.has(id)) {
        downSinceMs.set(id, sim.nowMs());
        const hasFailed = running().some((it) => it.task.serviceId === id && it.failsAtMs);
        failing[hasFailed ? "add" : "delete"](id);
      }
    }
  };
  const checkAlerts = () => {
    // A command since the last tick may have scaled a service to 0, or begun an operation.
    sample();
    const nowMs = sim.nowMs();
    const assessed = assess(view, nowMs, history);
    history = assessed.history;
    const alerts = [...assessed.firing.values()].map(({ alert }) => alert);
    for (const service of view.services()) {
      const { id, spec } = service;
      if (overdueMs(service) > 0 && isHealthy(judgeService(view, service), nowMs))
        sim.violation("false-healthy", `${spec.Name} is down, but counts as healthy`);
      if (nowMs - (downSinceMs.get(id) ?? nowMs) < ALERT_MS) continue;
      sim.count("long outage");
      if (!alerts.some((it) => it.subject.id === id && it.severity === "critical"))
        sim.violation("silent-outage", `${spec.Name} is down without a critical alert`);
    }
  };
  setInterval(checkAlerts, PERIOD_MS);

  const any = <T>(items: readonly T[]) => pick(sim, items) ?? fail("nothing to choose");
  const steps: Steps = {
    "deploy-other-program": [4, () => ((file.image = any(Object.keys(PROGRAMS))), deploy())],
    "change-route": [
      3,
      () => {
        file.route = { port: any([80, 80, 3000]), protocol: any(["http", "http", "h2c"]) };
        deploy();
      },
    ],
    "application-fails": [
      2,
      () => {
        for (const container of running()) container.failsAtMs ??= sim.nowMs();
      },
    ],
    wait: [4, () => Bun.sleep(ALERT_MS + 30_000)],
  };
  return {
    steps,
    /** Call after each tick of the hosts. */
    sample,
    observe({ table, object }: Change): void {
      const { outcome, model } = (table === "stack" && object.revisions.at(-1)) || {};
      if (outcome !== "converged" || sim.view.stack(object.id)?.version !== object.version) return;
      sim.count("converged");
      for (const service of model?.services.flatMap(({ Name }) => view.serviceByName(Name) ?? []) ??
        [])
        if (overdueMs(service) > 0)
          sim.violation("false-deployment", `it has converged while ${service.spec.Name} is down`);
    },
  };
}
