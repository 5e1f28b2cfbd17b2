/**
 * Runs cases step by step, on both sides concurrently. Differences listed in accepted.ts are counted, and any other
 * difference fails the case. Also removes the objects that a case created.
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { waitAtMost } from "../../scripts/lab/command.ts";
import { scaledForLoad } from "../fixtures/pace.ts";
import { type AcceptedDifference, findAccepted } from "./accepted.ts";
import type { Case, Step } from "./case.ts";
import { compareOutcomes, type Difference, type Outcome, type Observation } from "./compare.ts";
import type { Side } from "./sides.ts";

export type CaseResult = {
  name: string;
  durationMs: number;
  /** Differences that are not accepted, or the reason why the case could not run. */
  problems: string[];
  accepted: AcceptedDifference[];
};

/** Step timeout, scaled up on slow machines. A few steps hang or wait in vain on both sides. */
const STEP_TIMEOUT_MS = 20_000;
const UNTIL_INTERVAL_MS = 150;
/**
 * How long a read-only step is retried while the sides differ. Allocators and schedulers run asynchronously, so one
 * side may merely lag behind.
 */
const READ_TIMEOUT_MS = 1_500;
const SETTLE_TIMEOUT_MS = 20_000;

export async function runCase(
  sides: readonly Side[],
  one: Case,
  workDir: string,
  entries: readonly AcceptedDifference[],
): Promise<CaseResult> {
  const startedMs = performance.now();
  const result: CaseResult = { name: one.name, durationMs: 0, problems: [], accepted: [] };
  const dir = join(workDir, one.name.replaceAll(/[^A-Za-z0-9]+/g, "-"));
  mkdirSync(dir, { recursive: true });
  for (const [name, text] of Object.entries(one.files ?? {})) writeFileSync(join(dir, name), text);
  for (const side of sides) clearCaseValues(side);
  for (const [index, step] of one.steps.entries()) {
    const seen = await Promise.all(sides.map((side) => runStep(side, step, dir)));
    const [stock, shoal] = seen;
    if (!stock || !shoal) throw new Error("A case runs against two sides");
    const label = `step ${index + 1}, ${describeStep(step)}`;
    if (step.setup === true) {
      const failed = sides.filter((_, i) => !isSuccess(seen[i]?.outcome));
      for (const side of failed) {
        const outcome = seen[sides.indexOf(side)]?.outcome ?? new Map<string, string>();
        result.problems.push(`${label}: failed on ${side.name}: ${showOutcome(outcome)}`);
      }
      if (failed.length > 0) break;
      continue;
    }
    if (step.ignored === true) continue;
    let verdict = judge(entries, one, step, [stock, shoal]);
    const readUntilMs = performance.now() + scaledForLoad(READ_TIMEOUT_MS);
    while (verdict.unexplained.length > 0 && performance.now() < readUntilMs) {
      if (!isReadOnly(step)) break;
      await Bun.sleep(UNTIL_INTERVAL_MS);
      const [stockAgain, shoalAgain] = await Promise.all(
        sides.map((side) => runStep(side, step, dir)),
      );
      if (stockAgain && shoalAgain) verdict = judge(entries, one, step, [stockAgain, shoalAgain]);
    }
    result.accepted.push(...verdict.accepted);
    for (const difference of verdict.unexplained) {
      result.problems.push(`${label}:\n${showDifference(difference)}`);
    }
  }
  result.durationMs = performance.now() - startedMs;
  return result;
}

type Verdict = { accepted: AcceptedDifference[]; unexplained: Difference[] };

function judge(
  entries: readonly AcceptedDifference[],
  one: Case,
  step: Step,
  [stock, shoal]: [Observation, Observation],
): Verdict {
  const verdict: Verdict = { accepted: [], unexplained: [] };
  for (const difference of compareOutcomes(stock, shoal)) {
    if (step.volatile?.test(difference.where) === true) continue;
    const accepted = findAccepted(entries, one.name, difference);
    if (accepted) verdict.accepted.push(accepted);
    else verdict.unexplained.push(difference);
  }
  return verdict;
}

/** Returns true if the step is read-only and therefore safe to repeat. */
function isReadOnly(step: Step): boolean {
  if (step.kind === "http") return step.method === "GET" || step.method === "HEAD";
  return (
    /^docker (?:[a-z]+ )?(?:inspect|ls|ps|services) /.test(`${step.line} `) &&
    !/[;&]/.test(step.line)
  );
}

function describeStep(step: Step): string {
  return step.kind === "sh" ? step.line : `${step.method} ${step.path}`;
}

function showDifference({ where, stock, shoal }: Difference): string {
  const indent = (text: string) => text.split("\n").join("\n          ");
  return `    at    ${where}\n    stock ${indent(stock)}\n    shoal ${indent(shoal)}`;
}

function showOutcome(outcome: Outcome): string {
  return [...outcome].map(([name, text]) => `${name}=${text.trim().slice(0, 500)}`).join(" ");
}

function isSuccess(outcome: Outcome | undefined): boolean {
  const code = outcome?.get("code");
  if (code !== undefined) return code === "0";
  const status = Number(outcome?.get("status"));
  return status >= 200 && status < 300;
}

/** Names of the values that phases save for all of their cases. */
const PHASE_VALUE_NAMES: ReadonlySet<string> = new Set(["node", "worker", "reg", "key"]);

/** Discards the values that earlier cases saved. */
function clearCaseValues(side: Side): void {
  for (const name of side.saved.keys()) if (!PHASE_VALUE_NAMES.has(name)) side.saved.delete(name);
}

async function runStep(side: Side, step: Step, dir: string): Promise<Observation> {
  const until = step.until;
  const timeoutMs = scaledForLoad(step.timeoutMs ?? STEP_TIMEOUT_MS);
  let outcome = await attempt(side, step, dir, timeoutMs);
  if (until) {
    const deadlineMs = performance.now() + timeoutMs;
    while (!until.test(mainText(outcome)) && performance.now() < deadlineMs) {
      await Bun.sleep(UNTIL_INTERVAL_MS);
      outcome = await attempt(side, step, dir, timeoutMs);
    }
    if (!until.test(mainText(outcome))) {
      outcome = new Map([...outcome, ["until", `${until} was not seen`]]);
      if (step.setup === true) outcome = new Map([...outcome, ["code", "until"], ["status", "0"]]);
    }
  }
  if (step.save !== undefined) {
    const value = pickValue(mainText(outcome), step.pick);
    if (value !== undefined && value !== "") side.saved.set(step.save, value);
  }
  return { outcome, known: await side.known(outcome.values()) };
}

function mainText(outcome: Outcome): string {
  return outcome.get("stdout") ?? outcome.get("body") ?? "";
}

function pickValue(text: string, pick: string | undefined): string | undefined {
  const trimmed = text.trim();
  if (!/^[[{"]/.test(trimmed)) return trimmed;
  let value: unknown;
  try {
    value = JSON.parse(trimmed);
  } catch {
    return trimmed;
  }
  if (typeof value === "string") return value;
  for (const key of pick?.split(".") ?? []) value = at(value, key);
  if (pick === undefined) value = at(value, "ID") ?? at(value, "Id");
  return typeof value === "string" || typeof value === "number" ? String(value) : undefined;
}

function at(value: unknown, key: string): unknown {
  return typeof value === "object" && value !== null
    ? new Map(Object.entries(value)).get(key)
    : undefined;
}

async function attempt(side: Side, step: Step, dir: string, timeoutMs: number): Promise<Outcome> {
  const fill = (text: string) =>
    text.replaceAll(/\$([a-z]\w*)/g, (whole, name: string) => side.saved.get(name) ?? whole);
  const host = step.host ?? 1;
  if (step.kind === "sh") {
    const result = await side.shell(fill(step.line), dir, host, timeoutMs);
    return new Map([
      ["code", String(result.code)],
      ["stdout", result.stdout],
      ["stderr", result.stderr],
    ]);
  }
  const given = step.body;
  const body =
    given === undefined
      ? undefined
      : fill(typeof given === "string" ? given : JSON.stringify(given));
  const headers = step.headers ?? {};
  try {
    const answer = await side.request(host, step.method, fill(step.path), body, headers, timeoutMs);
    return new Map([
      ["status", String(answer.status)],
      ...["content-type", "api-version", "ostype", "docker-experimental", "server"].map(
        (name) => [`header ${name}`, answer.headers.get(name) ?? "(absent)"] as const,
      ),
      ["body", answer.text],
    ]);
  } catch (error) {
    return new Map([["error", error instanceof Error ? error.message : String(error)]]);
  }
}

// ---- cleaning up ------------------------------------------------------------------------------

type Listed = { ID?: string; Id?: string; Name?: string; Labels?: Record<string, string> | null };

async function list(side: Side, path: string): Promise<Listed[]> {
  const answer = await side.request(1, "GET", path, undefined, {}, scaledForLoad(STEP_TIMEOUT_MS));
  if (answer.status !== 200) return [];
  const parsed: unknown = JSON.parse(answer.text);
  // The cast is safe: every item of these API lists has an ID.
  return Array.isArray(parsed) ? (parsed as Listed[]) : [];
}

/**
 * Removes all services, secrets, configs and user networks. A network cannot be removed until its last task is gone, so
 * the next sweep retries it.
 */
export async function sweep(side: Side): Promise<void> {
  const remove = async (path: string) =>
    (await side.request(1, "DELETE", path, undefined, {}, scaledForLoad(STEP_TIMEOUT_MS))).status <
    300;
  if (side.name === "stock") await awaitReaper(side);
  for (const kind of ["services", "secrets", "configs"]) {
    for (const { ID } of await list(side, `/${kind}`)) await remove(`/${kind}/${ID}`);
  }
  const custom = `/networks?filters=${encodeURIComponent('{"type":["custom"]}')}`;
  for (const { Id, Name } of await list(side, custom)) {
    if (Name === "ingress" || Name === "docker_gwbridge") continue;
    if (side.name === "stock") await awaitStoppedTasks(side, Name ?? "");
    await remove(`/networks/${Id}`);
  }
}

const STOP_WAIT_MS = 5_000;

/** Newer engines hand out a removed network's subnet at once, and a node that still has that network refuses it. */
async function awaitStoppedTasks(side: Side, network: string): Promise<void> {
  const filters = JSON.stringify({ network: [network], label: ["com.docker.swarm.task.id"] });
  const path = `/containers/json?filters=${encodeURIComponent(filters)}`;
  const deadlineMs = performance.now() + scaledForLoad(STOP_WAIT_MS);
  while (performance.now() < deadlineMs && (await list(side, path)).length > 0)
    await Bun.sleep(REAPER_POLL_MS);
}

const REAPER_WAIT_MS = 2_000;
const REAPER_POLL_MS = 100;
/** SwarmKit's reaper deletes a task in one of these states within 250 ms of its removal. */
const REAPED_STATES = new Set(["new", "pending", "complete", "shutdown", "failed", "rejected"]);

/**
 * Waits until the reaper has deleted the tasks that a scale-down removed. Engine 20.10 panics if it deletes a task
 * while the task's service is being removed (swarmkit, orchestrator.SetServiceTasksRemove).
 */
async function awaitReaper(side: Side): Promise<void> {
  const services = new Set((await list(side, "/services")).map(({ ID }) => ID));
  const isDue = (task: unknown) =>
    services.has(String(at(task, "ServiceID"))) &&
    at(task, "DesiredState") === "remove" &&
    REAPED_STATES.has(String(at(at(task, "Status"), "State")));
  const deadlineMs = performance.now() + scaledForLoad(REAPER_WAIT_MS);
  while (services.size > 0 && performance.now() < deadlineMs) {
    if (!(await list(side, "/tasks")).some(isDue)) return;
    await Bun.sleep(REAPER_POLL_MS);
  }
}

/**
 * Sweeps until no task is left, so that the next phase starts with an empty cluster. Returns the tasks that remain
 * after the timeout.
 */
export async function settle(side: Side): Promise<string[]> {
  let left: string[] = [];
  try {
    await waitAtMost(
      scaledForLoad(SETTLE_TIMEOUT_MS),
      `${side.name} to be empty`,
      async () => {
        await sweep(side);
        const answer = await side.request(
          1,
          "GET",
          "/tasks",
          undefined,
          {},
          scaledForLoad(STEP_TIMEOUT_MS),
        );
        left = describeTasks(answer.text);
        return left.length === 0;
      },
      { intervalMs: 300 },
    );
    return [];
  } catch {
    return left;
  }
}

function describeTasks(text: string): string[] {
  const parsed: unknown = JSON.parse(text);
  if (!Array.isArray(parsed)) return [text];
  // Swarm never deletes the tasks of a job, even after the job is removed.
  const staying = parsed.filter((task: unknown) => at(task, "JobIteration") === undefined);
  return staying.map((task: unknown) => {
    const status = at(task, "Status");
    const words = [
      at(task, "DesiredState"),
      at(status, "State"),
      at(status, "Message"),
      at(status, "Err"),
    ];
    return `task ${String(at(task, "ID"))}: ${words.map(String).join(", ")}`;
  });
}
