/**
 * Keeps this node's HAProxy and its files in line with the routes, settings and certificates (DESIGN.md). Each pass
 * reads the worker's actual state, so a new agent continues where the previous one stopped.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { reasonOf } from "../../core/errors.ts";
import { routesDigest } from "../../core/ingress/digest.ts";
import { routeName } from "../../core/ingress/labels.ts";
import { missingUsersProblem } from "../../core/ingress/rules.ts";
import {
  type NodeIngressSettings,
  PROXY_SERVICE_NAME,
  type ProxyCertificate,
  type ProxySecret,
  type ProxyUsers,
} from "../../core/objects/ingress.ts";
import { listText } from "../../core/text.ts";
import { waitUntil, within } from "../wait.ts";
import { createCertificates } from "./certificates.ts";
import { changesFor } from "./changes.ts";
import { createProxyFiles } from "./files.ts";
import { CONTAINER_DIR, RUN_DIR } from "./layout.ts";
import { createRouteTotals } from "./metrics.ts";
import {
  type AssignedRoute,
  assignBackends,
  type BackendUse,
  NO_BACKEND_USE,
  type PlannedRoute,
  planRoutes,
  type RoutedService,
} from "./model.ts";
import { occupiedPort, reload, reloadObstacle, SEE_LOGS } from "./reload.ts";
import {
  backendsIn,
  describeStructure,
  FLAGS_MAP,
  LEAVING_FLAG,
  NO_BACKEND,
  parseDescription,
  type Platform,
  renderConfig,
  renderMaps,
  ROUTES_MAP,
  settingsProblem,
} from "./render.ts";
import { createRuleKeeper, lacksUsers, RULES_MAP } from "./rules.ts";
import { createRuntime, type WorkerInfo, type WorkerState } from "./runtime.ts";
import type { ProxyMetrics, ProxyStatus } from "./status.ts";
import { backendUseOf, createOrphanKeeper, liveRoutes } from "./transitions.ts";
import { entranceOf, trustDigest } from "./trust.ts";
import { createWatchdog } from "./watchdog.ts";

/** How often the controller looks for a new container. */
const POLL_MS = 500;
/** How soon unfinished work is tried again: a withdrawn server's deletion, a postponed reload, a failed command. */
const RETRY_MS = 2_000;
const RELOAD_RETRY_MS = 30_000;
/** After this long without a container, the node is taken to have no proxy task. */
const ABANDONED_MS = 5 * 60_000;
/** After this many starts without a worker, the certificates are suspected. Another image may reject one. */
const FAILED_STARTS_MAX = 3;
/** A route and its users arrive separately, but at about the same time. */
const USERS_WAIT = { periodMs: 20, timeoutMs: 3_000 };
/** Ends before the query for the status times out, which would not say why. */
const STATUS_MS = 3_000;
const PROBLEMS_SHOWN_MAX = 5;
/** The user `haproxy` of the official image. */
const WORKER_ID = 99;
/** Deployments ask for the status twice a second. */
const digests = new WeakMap<readonly RoutedService[], string>();

export type ProxyInput = {
  settings: NodeIngressSettings;
  services: readonly RoutedService[];
  /** The services that publish one of the proxy's ports. */
  publishers: readonly { serviceName: string; port: number }[];
};

export type ProxyOptions = {
  dir: string;
  /** Called once for each new problem. */
  onProblem(message: string): void;
  platform?: Platform;
  abandonedMs?: number;
  hungMs?: number;
};

export type ProxyController = {
  update(input: ProxyInput): void;
  setCertificates(certificates: ProxySecret[]): void;
  /** Fails the health URL, although the proxy is not about to stop. */
  setUnhealthy(isUnhealthy: boolean): void;
  /** Resolves once a pass has handled all updates so far. */
  settled(): Promise<void>;
  status(): Promise<ProxyStatus>;
  metrics(): Promise<ProxyMetrics>;
  /** Leaves HAProxy and its files as they are. */
  stop(): Promise<void>;
};

/** Starts the controller. It writes nothing until it has an update and a proxy container has started. */
export function startProxyController(options: ProxyOptions): ProxyController {
  const proxy = new ProxyReconciler(options);
  let tail = Promise.resolve();
  let isQueued = false;
  let isStopped = false;
  const schedule = () => {
    if (isQueued || isStopped) return;
    isQueued = true;
    tail = tail.then(async () => {
      isQueued = false;
      if (!isStopped && (await proxy.pass()) === "again") schedule();
    });
  };
  const timer = setInterval(schedule, POLL_MS);
  let sampling: Promise<ProxyMetrics> | undefined;
  return {
    update: (input) => {
      proxy.update(input);
      schedule();
    },
    setCertificates: (certificates) => {
      proxy.setCertificates(certificates);
      schedule();
    },
    setUnhealthy: (isUnhealthy) => void (proxy.isUnhealthy = isUnhealthy),
    settled: () => tail,
    status: () => proxy.status(),
    metrics: () => {
      // Each pass then waits for its timeout, and the sample would come too late.
      if (proxy.isDown()) return Promise.resolve({ ...proxy.lastMetrics(), isDown: true });
      // A sample must not overlap a pass, which can move backends or replace the worker.
      if (!sampling) {
        sampling = tail.then(() => proxy.metrics()).finally(() => (sampling = undefined));
        tail = sampling.then(() => undefined);
      }
      return sampling;
    },
    stop: () => {
      isStopped = true;
      clearInterval(timer);
      return tail;
    },
  };
}

type Assignment = ReturnType<typeof assignBackends>;
type Desired = { settings: NodeIngressSettings; routes: PlannedRoute[] };

class ProxyReconciler {
  isUnhealthy = false;
  readonly #options: ProxyOptions;
  readonly #platform: Platform;
  readonly #files;
  readonly #runtime;
  readonly #certificates;
  readonly #watchdog;
  readonly #totals = createRouteTotals();
  readonly #keepRules = createRuleKeeper();
  #orphansOf: ReturnType<typeof createOrphanKeeper> | undefined;
  #users = new Map<string, ProxyUsers>();
  /** The secrets that the routes of the last pass have named. */
  #awaited = new Set<string>();
  #withoutUsers: string[] = [];
  #isLeaving = false;
  /** True until a worker that has started without its certificates, as after a boot, has loaded them. */
  #isLoading = false;
  #input: ProxyInput | undefined;
  /** The last input whose settings were valid. */
  #valid: ProxyInput | undefined;
  #pendingCertificates: ProxyCertificate[] | undefined;
  /** When the next full pass is due, on the monotonic clock. */
  #dueMs = 0;
  #use: BackendUse = NO_BACKEND_USE;
  /** Identifies the container and its worker. PIDs alone repeat in each container. */
  #workerKey: string | undefined;
  #container = { mark: undefined as number | undefined, seenMs: 0, failedStarts: 0 };
  #served: Pick<ProxyStatus, "certificateIds" | "acmeThumbprint"> = { certificateIds: [] };
  #failedReload = { description: "", retryMs: 0 };
  #problems: string[] = [];
  #isBehind = false;
  /** The services of the last pass that has reached a worker. */
  #applied: readonly RoutedService[] | undefined;

  constructor(options: ProxyOptions) {
    this.#options = options;
    this.#platform = options.platform ?? {
      dir: CONTAINER_DIR,
      listenAddresses: existsSync("/proc/net/if_inet6") ? ["0.0.0.0", "::"] : ["0.0.0.0"],
      workerId: WORKER_ID,
    };
    this.#watchdog = createWatchdog(this.#platform.dir, options.hungMs);
    this.#files = createProxyFiles(options.dir);
    this.#runtime = createRuntime(join(options.dir, RUN_DIR));
    this.#certificates = createCertificates(this.#files.savedCertificates());
  }

  update(input: ProxyInput): void {
    if (Bun.deepEquals(input, this.#input)) return;
    this.#input = input;
    const isValid = settingsProblem(input.settings) === undefined;
    const settings = isValid ? input.settings : this.#valid?.settings;
    if (settings) this.#valid = { ...input, settings };
    this.#dueMs = 0;
  }

  setCertificates(secrets: ProxySecret[]): void {
    this.#pendingCertificates = secrets.filter((it) => "pem" in it);
    this.#users = new Map(secrets.filter((it) => "digests" in it).map((it) => [it.auth, it]));
    this.#dueMs = 0;
  }

  /** Does the work that is due. Never rejects. */
  async pass(): Promise<"again" | "done"> {
    try {
      const worker = await this.#findWorker();
      const input = this.#valid;
      if (!worker && this.#container.mark === undefined && !this.#files.hasConfig()) return "done";
      if (!worker && this.#isAbandoned()) this.#files.remove();
      else if (input && (performance.now() >= this.#dueMs || !this.#files.hasConfig())) {
        this.#dueMs = Infinity;
        if (this.#pendingCertificates) this.#certificates.replace(this.#pendingCertificates);
        this.#pendingCertificates = undefined;
        this.#orphansOf ??= createOrphanKeeper(
          worker && (await this.#runtime.state()).maps[ROUTES_MAP],
        );
        const orphans = this.#orphansOf(input.services);
        if (orphans.length > 0) this.#retryIn(RETRY_MS);
        const { routes, problems } = planRoutes([...input.services, ...orphans]);
        if (worker) await this.#awaitUsers(routes);
        const desired = { settings: input.settings, routes };
        const failures = await (worker ? this.#apply(worker, desired) : this.#prepare(desired));
        this.#applied = worker && input.services;
        this.#report([...failures, ...problems, ...this.#certificates.problems()]);
        return this.#dueMs === 0 ? "again" : "done";
      }
    } catch (error) {
      this.#dueMs = performance.now() + RETRY_MS;
      this.#isBehind = true;
      this.#report([`failed to configure HAProxy: ${reasonOf(error)}`]);
    }
    return "done";
  }

  /** Gives the users of new secrets time to arrive. The notice of a stop must not wait for that. */
  async #awaitUsers(routes: readonly PlannedRoute[]): Promise<void> {
    const before = this.#awaited;
    this.#awaited = new Set(routes.flatMap(({ rules }) => rules?.auth ?? []));
    const read = () => [...this.#awaited].filter((auth) => !this.#users.has(auth));
    await waitUntil(USERS_WAIT, read, (list) => {
      const isStopping = this.#files.isLeaving();
      this.#isLeaving ||= isStopping;
      return isStopping || list.every((it) => before.has(it));
    });
  }

  /** Logs the routes that have begun to lack their users. The worker keeps those that the node has lost. */
  #reportUsers(routes: readonly AssignedRoute[], rules: ReadonlyMap<string, string>): void {
    const before = new Set(this.#withoutUsers);
    this.#withoutUsers = routes.filter((it) => lacksUsers(it, rules)).map(routeName);
    const fresh = this.#withoutUsers.filter((it) => !before.has(it));
    if (fresh.length > 0)
      this.#options.onProblem(summarize(fresh.map((it) => missingUsersProblem(it, "this node"))));
  }

  /** Returns the running worker, and makes a pass due if it or the container has changed. */
  async #findWorker(): Promise<WorkerInfo | undefined> {
    const mark = this.#files.startMark();
    let worker: WorkerInfo | undefined;
    try {
      worker = await this.#runtime.info();
    } finally {
      if (worker) this.#watchdog.answered();
      else if (mark !== undefined) await this.#killIfHung();
    }
    const container = this.#container;
    if (worker || mark !== container.mark) container.seenMs = performance.now();
    if (worker) container.failedStarts = 0;
    else if (mark !== container.mark) container.failedStarts += 1;
    container.mark = mark;
    const isLeaving = worker !== undefined && (this.isUnhealthy || this.#files.isLeaving());
    if (isLeaving !== this.#isLeaving) this.#dueMs = 0;
    this.#isLeaving = isLeaving;
    const key = `${mark} ${worker?.pid}`;
    if (key !== this.#workerKey) {
      if (this.#workerKey !== undefined) this.#totals.reset();
      this.#workerKey = key;
      this.#dueMs = 0;
    }
    return worker;
  }

  async #killIfHung(): Promise<void> {
    const settings = this.#valid?.settings;
    if (settings && (await this.#watchdog.unanswered([settings.httpPort, settings.httpsPort])))
      this.#options.onProblem("HAProxy has hung, and was killed so that its task is replaced");
  }

  #isAbandoned(): boolean {
    return performance.now() - this.#container.seenMs > (this.#options.abandonedMs ?? ABANDONED_MS);
  }

  #retryIn(delayMs: number): void {
    this.#dueMs = Math.min(this.#dueMs, delayMs === 0 ? 0 : performance.now() + delayMs);
  }

  #mapsOf(
    routes: readonly AssignedRoute[],
    { acmeThumbprint }: NodeIngressSettings,
    isLeaving: boolean,
  ) {
    const names = this.#certificates.accepted().flatMap((certificate) => certificate.names);
    const maps = renderMaps(routes, names, acmeThumbprint, this.#users);
    if (this.#isLoading || isLeaving) maps[FLAGS_MAP].set(LEAVING_FLAG, "1");
    return maps;
  }

  /** Writes the files from which a worker starts. Only one that follows in the same container may be leaving. */
  async #write(settings: NodeIngressSettings, { routes, sizes }: Assignment, isLeaving = false) {
    const config = renderConfig({ settings, sizes, platform: this.#platform }, routes);
    const maps = this.#mapsOf(routes, settings, isLeaving);
    await this.#files.write(config, maps, this.#certificates.accepted());
    this.#use = { sizes, backendOf: backendsIn(maps[ROUTES_MAP]), occupied: new Set() };
  }

  async #prepare({ settings, routes }: Desired): Promise<string[]> {
    this.#certificates.withoutWorker(this.#container.failedStarts > FAILED_STARTS_MAX);
    this.#isLoading = !this.#certificates.isComplete();
    this.#served = { certificateIds: [] };
    await this.#write(settings, assignBackends(routes, this.#use));
    return [];
  }

  /** Updates the running worker and the files. Returns the failures. */
  async #apply(worker: WorkerInfo, { settings, routes }: Desired): Promise<string[]> {
    const state = await this.#runtime.state();
    const use = backendUseOf(worker, state, routes);
    const assignment = assignBackends(routes, use);
    await this.#totals.assign(this.#runtime, assignment.routes);
    if (await this.#certificates.sync(this.#runtime, state.certificates)) this.#isLoading = false;
    else this.#retryIn(0);

    const failures: string[] = [];
    const obstacle = await this.#reloadIfNeeded(worker, settings, assignment);
    if (obstacle === "reloaded") return [];
    if (obstacle !== undefined) failures.push(obstacle.reason);
    const live = liveRoutes(worker, assignment.routes);
    failures.push(...(await this.#changeWorker(state, live, settings)));
    const served = live.filter(({ backend }) => backend !== NO_BACKEND);
    if (served.length < routes.length) {
      this.#isBehind = true;
      failures.push(`${routes.length - served.length} routes are not served until the next reload`);
    }
    // The files come last, so that a full file system does not keep a task from being withdrawn.
    await this.#write(settings, assignment);
    return failures;
  }

  async #changeWorker(state: WorkerState, routes: AssignedRoute[], settings: NodeIngressSettings) {
    const maps = this.#mapsOf(routes, settings, this.#isLeaving);
    // The files leave these rules out, because they concern only this worker.
    if (this.#keepRules(state.maps[RULES_MAP], maps[RULES_MAP], routes)) this.#retryIn(RETRY_MS);
    this.#reportUsers(routes, maps[RULES_MAP]);
    const { commands, cleanup } = changesFor(state, routes, maps);
    const output = await this.#runtime.run([...commands, ...cleanup]);
    const after = commands.length + cleanup.length > 0 ? await this.#runtime.state() : state;
    const left = changesFor(after, routes, maps);
    const acmeThumbprint = after.maps[FLAGS_MAP].get("thumbprint");
    this.#served = {
      certificateIds: this.#certificates.accepted().map(({ id }) => id),
      ...(acmeThumbprint === undefined ? {} : { acmeThumbprint }),
    };
    if (left.commands.length + left.cleanup.length > 0) this.#retryIn(RETRY_MS);
    const [failed] = left.commands;
    this.#isBehind = failed !== undefined;
    return failed === undefined ? [] : [`HAProxy did not apply "${failed}": ${errorsIn(output)}`];
  }

  /** Returns undefined if no reload is needed, and a reason if one is needed but did not happen. */
  async #reloadIfNeeded(
    worker: WorkerInfo,
    settings: NodeIngressSettings,
    assignment: Assignment,
  ): Promise<"reloaded" | { reason: string } | undefined> {
    const { sizes } = assignment;
    const description = describeStructure({ settings, sizes, platform: this.#platform });
    if (description === worker.description) return undefined;
    this.#retryIn(RETRY_MS);
    const failed = {
      reason: `HAProxy failed to reload and keeps its previous settings: ${SEE_LOGS}`,
    };
    const last = this.#failedReload;
    if (last.description === description && performance.now() < last.retryMs) return failed;
    const reason = await reloadObstacle(this.#runtime, worker, settings);
    if (reason !== undefined) return { reason };

    // This is recorded first, so that an exception is also followed by the delay.
    this.#failedReload = { description, retryMs: performance.now() + RELOAD_RETRY_MS };
    await this.#write(settings, assignment, this.#isLeaving);
    await this.#totals.sample(this.#runtime);
    const successor = await reload(this.#runtime, worker);
    this.#retryIn(0);
    if (successor?.description !== description) return failed;
    this.#failedReload = { description: "", retryMs: 0 };
    return "reloaded";
  }

  #report(problems: string[]): void {
    const known = new Set(this.#problems);
    const fresh = problems.filter((problem) => !known.has(problem));
    if (fresh.length > 0) this.#options.onProblem(summarize(fresh));
    this.#problems = problems;
  }

  async status(): Promise<ProxyStatus> {
    const input = this.#input;
    const ports = input ? [input.settings.httpPort, input.settings.httpsPort] : [];
    const asked = this.#runtime.info().then((worker) => ({ worker }));
    const response = await within(
      asked.catch(() => undefined),
      STATUS_MS,
    );
    const worker = response?.worker;
    const diverted = (input?.publishers ?? []).map(
      ({ serviceName, port }) =>
        `port ${port} is published by service ${serviceName}, which gets its connections: remove the published port and use ingress labels`,
    );
    const invalid = input && settingsProblem(input.settings);
    const problems = [...(invalid === undefined ? [] : [invalid]), ...diverted];
    if (!worker) {
      // A worker that has its socket open but does not answer is also what holds the ports.
      const isHung = response === undefined;
      const reason =
        (isHung
          ? `HAProxy does not respond: kill the node's container of ${PROXY_SERVICE_NAME}, which is then replaced`
          : await occupiedPort(ports)) ??
        `the proxy is not running: see \`docker service ps ${PROXY_SERVICE_NAME}\``;
      const problem = summarize([reason, ...problems, ...this.#problems]);
      return {
        isServing: false,
        ...(isHung && { isHung }),
        problem,
        certificateIds: [],
        oldWorkers: 0,
      };
    }
    problems.push(...this.#problems);
    const running = parseDescription(worker.description);
    const processes = await this.#runtime.processes().catch(() => undefined);
    const isTrustCurrent = running.trust === trustDigest(this.#valid?.settings);
    if (!isTrustCurrent && problems.length > 0)
      problems.unshift("it still answers, but with the former trusted proxies");
    const hasPorts = Bun.deepEquals(running.ports, ports);
    if (!hasPorts && problems.length > 0)
      problems.push(`it still answers on ports ${running.ports.join(" and ")}`);
    return {
      isServing: diverted.length === 0 && hasPorts && isTrustCurrent,
      entrance: entranceOf(input?.settings),
      ...(problems.length > 0 ? { problem: summarize(problems) } : {}),
      ...(this.#isBehind && { isBehind: true }),
      ...(this.#applied && {
        routesDigest: digests.getOrInsertComputed(this.#applied, routesDigest),
      }),
      ...(this.#withoutUsers.length > 0 && { routesWithoutUsers: this.#withoutUsers }),
      haproxyVersion: worker.version,
      ...this.#served,
      oldWorkers: processes?.oldWorkers ?? 0,
    };
  }

  /** Returns the last totals if HAProxy does not respond. */
  async metrics(): Promise<ProxyMetrics> {
    try {
      if (await this.#findWorker()) {
        await this.#totals.sample(this.#runtime);
        const { oldWorkers } = await this.#runtime.processes();
        return {
          isRunning: true,
          oldWorkers,
          routes: this.#totals.read(),
          failing: this.#totals.failing(),
          served: this.#totals.served(),
        };
      }
    } catch (error) {
      this.#report([`failed to read HAProxy's counters: ${reasonOf(error)}`]);
      this.#retryIn(RETRY_MS);
    }
    return this.lastMetrics();
  }

  lastMetrics(): ProxyMetrics {
    return { isRunning: false, oldWorkers: 0, routes: this.#totals.read() };
  }

  isDown(): boolean {
    return this.#watchdog.isDown();
  }
}

/** Returns the lines of a worker's output that do not confirm a command. */
function errorsIn(output: string): string {
  const errors = output.split("\n").filter((line) => !/^$|registered|deleted|still/.test(line));
  return summarize([...new Set(errors)]);
}

function summarize(problems: readonly string[]): string {
  return listText(problems, PROBLEMS_SHOWN_MAX, "; ", "; ");
}
