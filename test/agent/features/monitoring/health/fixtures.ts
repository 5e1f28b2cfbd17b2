/** Builders of overviews and observations for the health model's tests. */
import type { Alert, HealthReport } from "../../../../../agent/features/monitoring/health/alert.ts";
import type { HealthHistory } from "../../../../../agent/features/monitoring/health/check.ts";
import { assessHealth } from "../../../../../agent/features/monitoring/health/model.ts";
import type {
  Observations,
  UsageObservation,
} from "../../../../../agent/features/monitoring/health/observations.ts";
import { groupAlerts } from "../../../../../agent/features/monitoring/health/report.ts";
import type {
  Overview,
  OverviewFailure,
  OverviewNode,
  OverviewService,
  OverviewTask,
} from "../../../../../agent/specs/overview.ts";

export const NOW = 1_800_000_000_000;
export const MINUTE = 60_000;
export const DAY = 86_400_000;

export const node = (name: string, set: Partial<OverviewNode> = {}): OverviewNode => ({
  id: name,
  name,
  role: "worker",
  state: "ready",
  message: "",
  availability: "active",
  addr: "",
  engine: "",
  cpus: 1,
  memoryBytes: 1,
  labels: {},
  ...set,
});

export const service = (name: string, set: Partial<OverviewService> = {}): OverviewService => ({
  id: name,
  name,
  mode: "replicated",
  image: "",
  running: 2,
  wanted: 2,
  completed: 0,
  changedAtMs: NOW - DAY,
  ports: [],
  canUndo: false,
  failures: [],
  ...set,
});

/** Returns a service as version 0.2.0 describes it. */
export function oldService(name: string, set: Partial<OverviewService> = {}): OverviewService {
  const { changedAtMs: _, ...old } = service(name, set);
  return old;
}

export const failure = (agoMs: number, set: Partial<OverviewFailure> = {}): OverviewFailure => ({
  taskId: `t${agoMs}`,
  name: "web.1",
  node: "h3",
  atMs: NOW - agoMs,
  error: "task: non-zero exit (1)",
  ...set,
});

export const task = (
  name: string,
  state: string,
  set: Partial<OverviewTask> = {},
): OverviewTask => ({
  id: `${name} ${state}`,
  serviceId: name.split(".")[0] ?? "",
  name,
  state,
  desired: "running",
  sinceMs: NOW - MINUTE,
  message: state,
  ...set,
});

export const usage = (nodeId: string, disk = 0.1, memory = 0.1): UsageObservation => ({
  nodeId,
  host: {
    cpus: 0,
    memoryBytes: memory * 1_000,
    memoryLimitBytes: 1_000,
    space: { sizeBytes: 1_000, freeBytes: 1_000 - disk * 1_000 },
  },
  certificate: { notAfterMs: NOW + 80 * DAY },
});

export type Situation = Partial<Omit<Overview, "index">> & Omit<Observations, "overview">;

/** Completes a situation with observations that show no problem. */
export function observe({
  nodes = [],
  services = [],
  tasks = [],
  ...rest
}: Situation): Observations {
  return {
    overview: { nodes, services, tasks },
    managers: [],
    usage: nodes.map(({ id }) => usage(id)),
    backups: [],
    deployments: [],
    certificates: { ingress: [] },
    volumes: [],
    lostImages: [],
    ...rest,
  };
}

/** Returns a function that evaluates one situation after the other, as a monitor does. */
export function createPoller() {
  let history: HealthHistory = new Map();
  return (situation: Situation, afterMs = 0, stacks?: string[]): HealthReport => {
    const assessment = assessHealth(observe(situation), NOW + afterMs, history);
    ({ history } = assessment);
    return groupAlerts(assessment, stacks);
  };
}

/** Lists the alerts, with consequences indented. */
export function outline({ alerts }: HealthReport): string[] {
  const line = ({ severity, title }: Alert) => `${severity}: ${title}`;
  return alerts.flatMap((root) => [
    line(root),
    ...root.consequences.map((alert) => `  ${line(alert)}`),
  ]);
}

export const evaluate = (situation: Situation) => createPoller()(situation);
export const titles = (situation: Situation) => outline(evaluate(situation));
