/** `shoal restart` and `shoal scale`. */
import { type StackState } from "../../../specs/service-verdict.ts";
import { invalid, refusal } from "../../../../core/errors.ts";
import { isJob, type ServiceSpec } from "../../../../core/objects/service.ts";
import type { StackDetails } from "../../../api/routes/deploy/stack-responses.ts";
import { STABLE_DEFAULT_MS } from "../../../features/deploy/verdict.ts";
import type { Overview, OverviewService } from "../../../specs/overview.ts";
import type { ApiClient } from "../../api-client.ts";
import { createProgress } from "../../progress.ts";
import { forceUpdate, scaleTo, updateService } from "../../service-api.ts";
import { print, printError } from "../common/print.ts";
import { readWithRetry } from "../common/reconnect.ts";
import { get } from "../deploy/stack-api.ts";
import { createStackCheck } from "../deploy/stack-check.ts";
import { type WaitFlags, waitSecondsOf } from "../deploy/stack-wait.ts";
import { findServices } from "../../project/names.ts";

const POLL_MS = 500;
/** Unlike the stack, it is open to the operator role. */
const OVERVIEW = "/shoal/v1/picture";

type Change = { name: string; apply: (spec: ServiceSpec) => void };

export async function restartServices(
  api: ApiClient,
  stack: string,
  refs: string[],
  flags: WaitFlags,
): Promise<void> {
  const services = await findServices(api, stack, refs);
  // A restart runs a job again.
  const chosen = services.filter(({ Spec }) => refs.length > 0 || !isJob(Spec));
  const changes = chosen.map(({ Spec }) => ({ name: Spec.Name, apply: forceUpdate }));
  await change(api, stack, changes, { ...flags, done: "Restarted" });
}

export async function scaleServices(
  api: ApiClient,
  stack: string,
  pairs: string[],
  flags: WaitFlags,
): Promise<void> {
  const parsed = pairs.map((pair) => {
    const [, ref, count] = /^(.+)=(\d{1,9})$/.exec(pair) ?? [];
    if (ref !== undefined) return { ref, count: Number(count) };
    throw invalid(
      `Invalid argument ${JSON.stringify(pair)}: expected SERVICE=REPLICAS, such as web=3`,
    );
  });
  const services = await findServices(
    api,
    stack,
    parsed.map(({ ref }) => ref),
  );
  const changes = services.map(({ Spec }, at) => {
    if (!Spec.Mode.Replicated) throw invalid(`Cannot scale ${Spec.Name}: it is global or a job`);
    return { name: Spec.Name, apply: scaleTo(parsed[at]?.count ?? 0) };
  });
  await change(api, stack, changes, { ...flags, done: "Scaled" });
}

/** Waits as a deployment does, but only for the changed services. */
async function change(
  api: ApiClient,
  stack: string,
  changes: Change[],
  flags: WaitFlags & { done: string },
): Promise<void> {
  const names = changes.map(({ name }) => name);
  if (names.length === 0)
    throw invalid(`Stack ${stack} has only jobs: name those that should run again`);
  const twice = names.find((name, at) => names.indexOf(name) !== at);
  if (twice !== undefined) throw invalid(`Service ${twice} is named twice`);
  const settings = {
    timeoutSeconds: waitSecondsOf(flags),
    stableSeconds: STABLE_DEFAULT_MS / 1_000,
  };
  const before = flags.detach ? [] : (await get<Overview>(api, OVERVIEW)).services;
  for (const { name, apply } of changes) {
    const { warnings = [] } = await updateService(api, { service: name }, apply);
    for (const warning of warnings) printError(`warning: ${warning}`);
    if (flags.detach) print(name);
  }
  if (flags.detach) return;
  const failure = (reason: string) =>
    `Cannot reach the cluster: ${reason}. The change continues there: see "shoal ps"`;
  const read = async <T>(path: string) =>
    (await readWithRetry(api, () => path, { failure })).body as T;
  const [check, progress] = [createStackCheck(read, settings), createProgress()];
  for (; ; await Bun.sleep(POLL_MS)) {
    const { services } = await read<Overview>(OVERVIEW);
    const Services = names.map((name) =>
      statusOf(name, ...[services, before].map((all) => all.find((it) => it.name === name))),
    );
    for (const { Name, State, Running, Desired, Reason } of Services)
      progress.update(
        Name,
        `${Name}  ${State}  ${Running}/${Desired}${Reason ? `: ${Reason}` : ""}`,
      );
    const verdict = await check({ Name: stack, State: "updating", UpdatedAt: "", Services });
    if (verdict.outcome === "failed")
      throw refusal(`The ${verdict.failure.message}. See "shoal why ${verdict.failure.service}"`);
    // Surplus tasks may still be running after a scale-down.
    if (verdict.outcome !== "deploying" && Services.every((it) => it.Running <= it.Desired)) break;
  }
  print(`${flags.done} ${names.join(", ")}.`);
}

/** An update that had failed before the command is not its failure. */
function statusOf(
  Name: string,
  now?: OverviewService,
  before?: OverviewService,
): StackDetails["Services"][number] {
  const {
    id: ID = "",
    running: Running = 0,
    wanted: Desired = 0,
    update,
    job,
    notServing,
  } = now ?? {};
  const { state = "", message } =
    update && update.startedAtMs !== before?.update?.startedAtMs ? update : {};
  const stateOf = (): StackState => {
    if (!now) return "missing";
    if (job)
      return ({ succeeded: "completed", failed: "failed", running: "starting" } as const)[
        job.lastRun?.result ?? "running"
      ];
    if (/paused|rollback/.test(state)) return "paused";
    if (state === "updating" && !update?.isAwaitingPromotion) return "updating";
    return notServing === undefined ? "running" : "starting";
  };
  const State = stateOf();
  const Reason =
    State === "paused"
      ? message
      : notServing || (State === "failed" ? now?.failures[0]?.error : undefined);
  return { Name, ID, Image: "", State, ...(Reason && { Reason }), Running, Desired, Completed: 0 };
}
