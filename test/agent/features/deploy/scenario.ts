/** Runs the real stack planner, orchestrators and watch in simulated time. An image's name selects its behaviour. */
import { expect } from "bun:test";
import { createWatch, type Watch } from "../../../../agent/features/deploy/watch.ts";
import type { StackDeployment } from "../../../../agent/specs/stacks/plan-draft.ts";
import { restoring } from "../../../../agent/specs/stacks/plan-recovery.ts";
import { planStack } from "../../../../agent/specs/stacks/plan.ts";
import { stackStatus } from "../../../../agent/specs/stacks/status.ts";
import { planAll } from "../../../../core/leader/merge-plans.ts";
import { PLANNERS } from "../../../../core/leader/planners.ts";
import type { Cluster } from "../../../../core/objects/cluster.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import {
  defaultRollbackTarget,
  STACK_LABEL,
  type Supervision,
} from "../../../../core/objects/stack.ts";
import type { Task, TaskStatus } from "../../../../core/objects/task.ts";
import { followsRoutes } from "../../../../core/placement/route-health.ts";
import { OWN_LEVEL } from "../../../../core/store/levels.ts";
import {
  fixedPortsOf,
  listenWait,
  portsSeen,
} from "../../../../agent/runtime/reconciler/listening.ts";
import { aContainer } from "../../runtime/reconciler/wanted.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import {
  aCluster,
  anAgent,
  anIngressNetwork,
  aNode,
  aServiceSpec,
  applyPlan,
  aState,
  runningTasks,
  type ServiceOptions,
  START_MS,
} from "../../../fixtures/cluster.ts";
import { taskStatus } from "../../../../net/rpc/schemas.ts";
import { answersOf, type Program } from "../../../fixtures/programs.ts";
import { createFakePorts } from "../../api/fake-ports.ts";

const TICK_MS = 200;
const ROUNDS_MAX = 200;
const SERVER_RUN_MS_MIN = 10_000;
const { vault } = createFakePorts("/nowhere");

/**
 * Builds a service. Images: `crash:N` exits with 3 after N seconds, `done:N` exits with 0 after N seconds, `slow:N`
 * needs N seconds to become healthy, `needs:N` exits until N seconds into the scenario, and `missing` is rejected.
 * The engine cannot start the container of `unstartable`.
 * `listens:N` and `checked:N`, which has a health check, listen on port N, and `late:N` on port 80 after N seconds.
 * On port N, `grpc:N` speaks h2c, and `errors:N` answers with 502. So does `proxy:N` while `errors:9` runs.
 * `breaks:N` answers with 500 on port 80 after N seconds. `loopback` has no port that others can reach, `silent`
 * has none at all, and `closes:N` closes port 80 after N seconds. `udp:N` listens on UDP port N. `opens:A-B` listens
 * on several ports, of which 0 is a Unix socket and uN a UDP port.
 * `front:N` is `proxy:N` with a health check, and `sick:N` passes its own, but answers with 500 for N seconds.
 * `mute:N` is `crash:N` and `recycles:N` is `done:N`, but their nodes report that they have no port.
 * `calls:N` answers on port 80, with 502 unless a service's `listens:N` runs.
 * `answers:N` answers with status N on port 80, and `both:A-B` serves two ports.
 * `s-NAME`, which is named like a built image, listens on port 80.
 * `tags` gives an image the ID that its tasks report.
 */
export function service(name: string, image: string, options: ServiceOptions = {}): ServiceSpec {
  const labels = { [STACK_LABEL]: "s", ...options.labels };
  return aServiceSpec(name, { replicas: 1, ...options, image, labels });
}

export function createScenario(cluster: Cluster = aCluster()) {
  const nodes = ["n1", "n2"].map((id) => ({ ...aNode({ id }), level: OWN_LEVEL }));
  const state = aState({ cluster, nodes, networks: [anIngressNetwork()] });
  const { view, random, idleCache = expect.unreachable() } = state;
  let nowMs = START_MS;
  let [plannedIndex, wakeAtMs] = [0, 0];
  let current: { version: number; sinceMs: number; watch: Watch } | undefined;
  /** The image of every task that has started, in order. */
  const started: string[] = [];
  const tags = new Map<string, string>();
  const startedAtMs = new Map<string, number>();
  const passedAtMs = new Map<string, number>();
  const stack = () => view.stackByName("s") ?? expect.unreachable();
  const apply = (actions: StoreAction[]) => {
    if (actions.length > 0) expect(state.apply(actions, nowMs)).toBe(0);
  };

  const healthyAgent = anAgent();
  const report = (task: Task): TaskStatus | undefined => {
    const next = healthyAgent(task, nowMs);
    const { Image } = task.spec.ContainerSpec;
    const [kind, seconds] = Image.split(":");
    const ms = Number(seconds) * 1_000;
    const to = (name: TaskStatus["state"], err?: string) => ({
      state: name,
      atMs: nowMs,
      message: name,
      ...(err && { err }),
    });
    if (kind === "missing" && next?.state === "ready") return to("rejected", "No such image");
    if (kind === "unstartable" && next?.state === "running")
      return { ...to("failed", "No such file"), hasNotRun: true };
    if (next?.state === "shutdown" && startedAtMs.has(task.id)) {
      const ready = task.status.state === "running" && { wasReady: true as const };
      return { ...task.status, ...next, ...ready, container: { id: task.id, pid: 0, exitCode: 0 } };
    }
    if (next?.state === "running") {
      if (!startedAtMs.has(task.id)) started.push(Image);
      startedAtMs.set(task.id, startedAtMs.get(task.id) ?? nowMs);
    } else if (next || task.status.state !== "running") return next;
    const ageMs = nowMs - (startedAtMs.get(task.id) ?? nowMs);
    if (kind === "slow" && ageMs < ms)
      return task.status.state === "starting" ? undefined : to("starting");
    if (next) return next;
    if ((kind === "done" || kind === "recycles") && ageMs >= ms) return to("complete");
    const crashes =
      kind === "crash" || kind === "mute" ? ageMs >= ms : kind === "needs" && nowMs - START_MS < ms;
    const wasReady = ageMs >= SERVER_RUN_MS_MIN && { wasReady: true as const };
    return crashes ? { ...to("failed", "task: non-zero exit (3)"), ...wasReady } : undefined;
  };

  const programOf = ({ id, spec }: Task): Program | undefined => {
    const [kind, value, other] = spec.ContainerSpec.Image.split(/:|(?<=^both:\d+)-/);
    const port = Number(value);
    if (kind === "listens" || kind === "checked" || kind === "udp" || kind === "opens")
      return { port };
    if (kind?.startsWith("s-")) return { port: 80 };
    if (kind === "both") return { port, otherPort: Number(other) };
    if (kind === "grpc") return { port, protocol: "h2c" };
    const isBackendBroken = () =>
      view
        .tasks()
        .some((it) => it.status.state === "running" && it.spec.ContainerSpec.Image === "errors:9");
    if (kind === "proxy") return isBackendBroken() ? { port, status: 502 } : { port };
    if (kind === "front")
      return { port, hasCheck: true, ...(isBackendBroken() && { status: 502 }) };
    const isCalled = (it: Task) =>
      it.status.state === "running" &&
      view.service(it.serviceId) &&
      it.spec.ContainerSpec.Image === `listens:${port}`;
    if (kind === "calls") return { port: 80, ...(!view.tasks().some(isCalled) && { status: 502 }) };
    if (kind === "answers") return { port: 80, status: port };
    if (kind === "errors") return { port, status: 502 };
    const isDue = nowMs - (startedAtMs.get(id) ?? nowMs) >= Number(value) * 1_000;
    if (kind === "breaks") return isDue ? { port: 80, status: 500 } : { port: 80 };
    if (kind === "sick") return { port: 80, hasCheck: true, ...(!isDue && { status: 500 }) };
    if (kind === "closes") return isDue ? undefined : { port: 80 };
    return kind === "late" && isDue ? { port: 80 } : undefined;
  };
  /** Applies the node's rules about ports to a task that listens, or should. */
  const withPorts = (task: Task, next: TaskStatus | undefined): TaskStatus | undefined => {
    const [{ status }, program] = [task, programOf(task)];
    const port = program?.port;
    const isUp = (next ?? status).state === "running";
    const isMute = /^(silent|closes|late|mute|recycles)/.test(task.spec.ContainerSpec.Image);
    const isWatched =
      port !== undefined || isMute || task.spec.ContainerSpec.Image.startsWith("loopback");
    if (!isUp || (!isWatched && !view.service(task.serviceId)?.routing)) return next;
    const container = aContainer({
      startedAtMs: startedAtMs.get(task.id) ?? nowMs,
      answers: program
        ? answersOf(
            task,
            program,
            nowMs - (passedAtMs.get(task.id) ?? startedAtMs.get(task.id) ?? nowMs),
          )
        : {},
      openPorts:
        port === undefined
          ? isMute
            ? []
            : ["3000/loopback"]
          : [`${port}/${task.spec.ContainerSpec.Image.startsWith("udp") ? "udp" : "tcp"}`],
      ...(isMute && { lostPorts: ["80/tcp"] }),
      ...(task.spec.ContainerSpec.Image.match(/^(checked|front|sick)/) && { health: "healthy" }),
    });
    const [kind, ...numbers] = task.spec.ContainerSpec.Image.split(/[:-]/);
    if (program?.otherPort) container.openPorts = [`${port}/tcp`, `${program.otherPort}/tcp`];
    if (kind === "opens")
      container.openPorts = numbers.map((it) =>
        it.startsWith("u") ? `${it.slice(1)}/udp` : `${it}/${it === "0" ? "unix" : "tcp"}`,
      );
    if (/^(proxy|breaks|calls)/.test(task.spec.ContainerSpec.Image) && !program?.status)
      passedAtMs.set(task.id, nowMs);
    // A node of 0.3.0 reports any closed port after 30 s, and does not know `mustListen`.
    const isOlder = !followsRoutes(view, task);
    const isLate = isOlder && nowMs - (container.startedAtMs ?? nowMs) >= 30_000;
    const seen = portsSeen(task, container, isLate ? Infinity : nowMs, status.portsSeen);
    const { mustListen: _, ...older } = task;
    const isWaiting =
      status.state !== "running" && listenWait(isOlder ? older : task, container, nowMs);
    const state = isWaiting ? "starting" : "running";
    const listensOn = fixedPortsOf([...(container.openPorts ?? [])]);
    for (const it of status.listensOn ?? []) if (!listensOn.includes(it)) listensOn.push(it);
    if (
      state === status.state &&
      Bun.deepEquals([seen, listensOn], [status.portsSeen, status.listensOn])
    )
      return undefined;
    const facts = {
      listensOn,
      udpPorts:
        container.openPorts?.flatMap((it) =>
          it.endsWith("/udp") ? Number.parseInt(it, 10) : [],
        ) ?? [],
      ...(seen && { portsSeen: seen }),
      ...(isWaiting && { isAwaitingPorts: true as const }),
    };
    const atMs = isOlder && state === status.state ? status.atMs : nowMs;
    return { state, message: state, atMs, ...facts };
  };

  const tick = () => {
    nowMs += TICK_MS;
    if (current?.version !== stack().version)
      current = { version: stack().version, sinceMs: nowMs, watch: createWatch(stack()) };
    for (const task of view.tasks()) {
      if (view.node(task.nodeId ?? "")?.status.state !== "ready") continue;
      const status = withPorts(task, report(task));
      if (!status) continue;
      const imageId =
        task.status.imageId ?? task.ranImage?.ids[0] ?? tags.get(task.spec.ContainerSpec.Image);
      apply([
        {
          type: "task-status",
          id: task.id,
          nodeId: task.nodeId ?? "",
          status: taskStatus.parse({ ...status, ...(imageId && { imageId }) }),
        },
      ]);
      current.watch.notice(view.task(task.id));
    }
    for (let round = 0; plannedIndex !== view.index || nowMs >= wakeAtMs; round++) {
      if (round > ROUNDS_MAX) throw new Error("The planners never come to rest");
      const plan = planAll(PLANNERS, { view, nowMs, random, idleCache });
      [plannedIndex, wakeAtMs] = [view.index, plan.wakeAtMs ?? Number.POSITIVE_INFINITY];
      if (plan.actions.length > 0) state.apply(plan.actions, nowMs);
      current.watch.notice();
    }
    apply(current.watch.step(view, nowMs - current.sinceMs, { random, vault, nowMs }));
  };
  const submit = (deployment: Pick<StackDeployment, "files" | "model" | "data" | "images">) => {
    const plan = planStack(
      view,
      { name: "s", prune: true, authOf: () => undefined, ...deployment },
      { random, vault, nowMs },
    );
    apply(plan.actions);
    return plan;
  };
  const run = (seconds: number) => {
    for (const endMs = nowMs + seconds * 1_000; nowMs < endMs;) tick();
  };
  return {
    view,
    tools: () => ({ random, vault, nowMs }),
    started,
    tags,
    programOf,
    /** Lets the service's tasks exit with 0, as after `docker restart`. */
    stopTasks: (name: string) => {
      for (const { id, nodeId = "", status } of runningTasks(
        view,
        view.serviceByName(name)?.id ?? "",
      ))
        apply([
          {
            type: "task-status",
            id,
            nodeId,
            status: {
              ...status,
              state: "complete",
              atMs: nowMs,
              ...(status.portsSeen && { wasServer: true }),
            },
          },
        ]);
      run(1);
    },
    stack,
    run,
    apply,
    /** Drops the actions that conflict, as the leader's proposals do. */
    applyPlan: (actions: StoreAction[]) => applyPlan(state, actions, nowMs),
    deploy: (
      services: ServiceSpec[],
      supervision: Partial<Supervision> = {},
      more: Partial<StackDeployment> = {},
    ) => {
      const none = { networks: [], secrets: [], configs: [] };
      return submit({
        files: [],
        model: { services, ...none, externals: none },
        data: { secrets: new Map(), configs: new Map() },
        images: new Map(),
        supervision: { onFailure: "keep", ...supervision },
        ...more,
      });
    },
    rollBack: (more: Partial<StackDeployment> = {}) =>
      submit({ ...restoring(defaultRollbackTarget(stack()) ?? expect.unreachable()), ...more }),
    /** Runs until the leader has no work left, and returns how many seconds that took. */
    settle: () => {
      const startMs = nowMs;
      while (stack().revisions.at(-1)?.supervision) {
        if (nowMs - startMs > 2_000_000) throw new Error("The deployment never ends");
        tick();
      }
      return (nowMs - startMs) / 1_000;
    },
    /** Forgets everything that the leader holds in memory. */
    changeLeader: () => {
      current = undefined;
    },
    outcomes: () =>
      stack()
        .revisions.map(({ outcome }) => outcome)
        .join(" "),
    cause: () => stack().revisions.findLast(({ failure }) => failure)?.failure,
    state: () => stackStatus(view, stack()).state,
    live: (name: string) => view.serviceByName(name) ?? expect.unreachable(),
    nowMs: () => nowMs,
  };
}
