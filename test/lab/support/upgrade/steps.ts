/**
 * Runs upgrade steps under traffic. After each step it checks that all desired tasks run, all managers return the same
 * lists, no request failed, and no container was replaced except in services that the step changes.
 */
import type { Host } from "../../../../scripts/lab/host.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { type Load, LOAD_COMMAND, startLoad } from "../traffic/start-load.ts";
import { replacements, runningContainers } from "./containers.ts";
import { type Lists, waitEqualLists } from "./lists.ts";
import { CHANGING_PORT, STEADY_PORT, waitSettled } from "./work.ts";

export type StepReport = {
  step: string;
  seconds: number;
  requests: number;
  lost: number;
  replaced: number;
  /** One message per failed check. */
  problems: string[];
};

export type StepOptions = {
  /** Services whose containers the step may replace. */
  changed?: readonly string[];
  /** The step stops containers on purpose, so replaced containers and failed requests are not counted. */
  isOutage?: boolean;
};

export type Steps = {
  /** Runs `act`, which may return problems, and then the checks. Returns false if the scenario cannot continue. */
  step(title: string, act: () => Promise<string[] | void>, options?: StepOptions): Promise<boolean>;
  lists(): Promise<Lists>;
  /** Stops the traffic. */
  close(): void;
  reports: StepReport[];
};

/** Steady load that is light enough to leave CPU time for the agents. */
const LOAD = { users: 8, pauseMs: 15, requestsMin: 0, requestsMax: Number.MAX_SAFE_INTEGER };

/** Starts traffic to the published ports of work.ts through all `hosts`, and returns a runner for steps. */
export function createSteps(options: {
  lab: Lab;
  hosts: readonly Host[];
  /** Returns the managers and their versions. Managers of the same version must return identical lists. */
  managers(): { host: Host; version: string }[];
  onStep(report: StepReport): void;
}): Steps {
  const { lab, hosts, managers, onStep } = options;
  const reports: StepReport[] = [];
  const lists = () => waitEqualLists(managers());
  let traffic = startTraffic(lab, hosts);

  const step: Steps["step"] = async (title, act, { changed = [], isOutage = false } = {}) => {
    const startedMs = performance.now();
    const problems: string[] = [];
    let replaced: string[] = [];
    let isDone = false;
    if (isOutage) traffic.stop();
    try {
      const before = await runningContainers(hosts, changed);
      problems.push(...((await act()) ?? []));
      const [manager] = managers();
      if (manager) await waitSettled(manager.host);
      await lists();
      if (!isOutage) replaced = replacements(before, await runningContainers(hosts, changed));
      isDone = true;
    } catch (error) {
      problems.push(describeError(error));
    }
    if (isOutage) traffic = startTraffic(lab, hosts);
    const { requests, lost, texts } = await traffic.sinceLast();
    const report: StepReport = {
      step: title,
      seconds: (performance.now() - startedMs) / 1_000,
      requests,
      lost,
      replaced: replaced.length,
      problems: [...problems, ...replaced, ...texts],
    };
    reports.push(report);
    onStep(report);
    return isDone;
  };
  return { step, lists, reports, close: () => traffic.stop() };
}

type Traffic = {
  stop(): void;
  /** Returns the requests and failures since the previous call. */
  sinceLast(): Promise<{ requests: number; lost: number; texts: string[] }>;
};

function startTraffic(lab: Lab, hosts: readonly Host[]): Traffic {
  const targets = hosts.flatMap(({ address: host }) =>
    [STEADY_PORT, CHANGING_PORT].map((port) => ({ host, port })),
  );
  const load: Load = startLoad(lab.client.enter(LOAD_COMMAND), { ...LOAD, targets });
  let counted = { requests: 0, lost: 0 };
  return {
    stop: load.kill,
    sinceLast: async () => {
      const last = counted;
      const { requestCount, failureCount, failures } = await load.soFar();
      counted = { requests: requestCount, lost: failureCount };
      const lost = failureCount - last.lost;
      const texts = failures.slice(last.lost);
      // load.ts keeps the messages of only the first few failures.
      if (lost > texts.length) texts.push(`${lost - texts.length} more requests failed`);
      return { requests: requestCount - last.requests, lost, texts };
    },
  };
}

/** Formats a step's report: a summary line, then one line per problem. */
export function describeStep(report: StepReport): string {
  const time = `${report.seconds.toFixed(1).padStart(6)} s`;
  const counts = `${report.requests} requests, ${report.lost} lost, ${report.replaced} containers replaced`;
  const lines = [`${time}  ${report.step}: ${counts}`];
  return [...lines, ...report.problems.map((text) => `            WRONG: ${text}`)].join("\n");
}

function describeError(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  const { cause, message } = error;
  return cause === undefined ? message : `${message}: ${describeError(cause)}`;
}
