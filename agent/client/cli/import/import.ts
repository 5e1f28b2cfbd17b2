/** Runs the subcommands of `shoal import`. See ../../import/DESIGN.md. */
import { ClusterError } from "../../../../core/errors.ts";
import type { ApiClient } from "../../api-client.ts";
import { type BackPlan, moveBack, type MoveResult, planBack } from "../../import/back.ts";
import { shoalCaller } from "../../import/calls.ts";
import { copyConfigs, copyNodeSettings, transferSecrets } from "../../import/copy.ts";
import type { DockerData } from "../../import/docker-objects.ts";
import { differsText, findLeftovers } from "../../import/finish.ts";
import { dataOfGroup } from "../../import/group-checks.ts";
import { titleOf } from "../../import/groups.ts";
import type { Options } from "../../import/handover.ts";
import { moveGroup } from "../../import/move.ts";
import {
  buildPlan,
  type Entry,
  type ImportPlan,
  listEntries,
  selectEntries,
} from "../../import/plan.ts";
import { isRecord, parseRecord, removeRecord } from "../../import/records.ts";
import { openSession, readHosts, type Session } from "../../import/survey.ts";
import { imageOf } from "../../import/translate.ts";
import { createProgress } from "../../progress.ts";
import { registryAuths } from "../../registry-auth.ts";
import { confirm } from "../common/confirm.ts";
import { bullets, HOW_TO_LEAVE, renderPlan } from "./import-text.ts";
import { print, printError, printJson } from "../common/print.ts";
import { stableSecondsOf, waitSecondsOf } from "../deploy/stack-wait.ts";

export type ImportFlags = {
  json?: boolean;
  yes?: boolean;
  all?: boolean;
  force?: boolean;
  withRegistryAuth?: boolean;
  timeout?: string;
  stable?: string;
};

export async function showPlan(api: ApiClient, names: string[], flags: ImportFlags): Promise<void> {
  const session = await openSession(api);
  const all = listEntries(session);
  const entries = names.length === 0 ? all : selectEntries(all, names, { isPartial: true });
  const plan = await buildPlan(session, entries);
  if (flags.json) printJson(plan);
  else print(renderPlan(plan));
  requireNoProblems(plan);
  if (flags.json) return;
  const next = plan.Groups.find(({ State }) => State !== "imported");
  const hasData = plan.Secrets.length + plan.Configs.length > 0;
  const command = next ? `move ${next.Members.join(" ")}` : hasData ? "move --all" : "finish";
  print(`\nNothing was changed. Next: shoal import ${command}`);
}

function requireNoProblems({ Problems, Groups }: ImportPlan): void {
  const blocked = Groups.filter((group) => group.Problems.length > 0).map(titleOf);
  if (Problems.length + blocked.length === 0) return;
  const subject = Problems.length > 0 ? "any group" : blocked.join("; ");
  throw new ClusterError(
    "failed-precondition",
    `Nothing was changed. Fix the problems in the plan before you move ${subject}`,
  );
}

/** Validates the flags. The credentials are looked up once the images are known. */
function optionsOf(flags: ImportFlags): (entries: readonly Entry[]) => Options {
  const timeoutMs = waitSecondsOf(flags) * 1_000;
  const stableMs = (stableSecondsOf(flags) ?? 0) * 1_000;
  const progress = createProgress(flags.json ? process.stderr : process.stdout);
  return (entries) => {
    const images = entries.flatMap(({ group }) => group.Services.map(({ Spec }) => imageOf(Spec)));
    const auths = flags.withRegistryAuth ? registryAuths(images.filter(Boolean)) : {};
    return { timeoutMs, stableMs, progress, auths };
  };
}

export async function move(api: ApiClient, names: string[], flags: ImportFlags): Promise<void> {
  if (names.length > 0 === Boolean(flags.all)) {
    throw new ClusterError(
      "invalid-argument",
      'Either name the stacks to move, or pass --all. "shoal import" lists them',
    );
  }
  const withEntries = optionsOf(flags);
  const session = await openSession(api);
  const all = listEntries(session);
  const entries = flags.all ? all : selectEntries(all, names);
  const options = withEntries(entries);
  const { progress } = options;
  const plan = await buildPlan(session, entries);
  progress.log(`${renderPlan(plan, flags.withRegistryAuth ? options.auths : undefined)}\n`);
  requireNoProblems(plan);
  const pending = plan.Groups.filter(({ State }) => State !== "imported");
  const results: MoveResult[] = [];
  if (pending.length > 0 || flags.all) {
    const question =
      pending.length > 0
        ? `Move ${pending.map(titleOf).join("; ")} to shoal? Each group is down while it moves.`
        : "Copy the remaining secrets, configs and node labels?";
    if (!flags.yes) await confirm(question);
    const secretIds = await prepare(session, entries, flags, options);
    explainInterruption();
    for (const group of pending) {
      results.push(report(await moveGroup(api, group, secretIds, options), "shoal", options));
    }
  }
  if (flags.json) printJson({ Groups: results });
  else if (flags.all) print("Everything has moved. Next: shoal import finish");
}

/** Copies everything that needs no downtime. Returns the Swarm IDs of the secrets that shoal now has. */
async function prepare(
  session: Session,
  entries: readonly Entry[],
  { all }: ImportFlags,
  { progress }: Options,
): Promise<Set<string>> {
  const needed = entries
    .filter(({ record }) => !record || record.phase === "stopping")
    .map(({ group }) => dataOfGroup(session, group));
  const neededSecrets = needed.flatMap(({ secrets }) => secrets);
  const secrets = all ? session.swarm.secrets : neededSecrets;
  const configs = all ? session.swarm.configs : needed.flatMap((data) => data.configs);
  progress.log("Copying node settings, configs and secrets");
  await copyNodeSettings(session);
  await copyConfigs(session, [...new Set(configs)]);
  const outcomes = await transferSecrets(session, secrets, { CompareOnly: false });
  const differing = outcomes.filter(({ Outcome }) => Outcome === "different");
  const blocking = differing.filter(({ Name }) =>
    neededSecrets.some(({ Spec }) => Spec.Name === Name),
  );
  const linesOf = (list: typeof outcomes) => list.map(({ Name }) => differsText("secret", Name));
  if (blocking.length > 0) throw listError("No service was stopped", linesOf(blocking));
  for (const line of linesOf(differing)) progress.log(`Warning: ${line}`);
  return new Set(secrets.map(({ ID }) => ID));
}

function explainInterruption(): void {
  process.once("SIGINT", () => {
    printError(
      'Interrupted. A group may be down: run the command again, or "shoal import" to see its state',
    );
    process.kill(process.pid, "SIGINT");
  });
}

function report(result: MoveResult, cluster: string, { progress }: Options): MoveResult {
  const outage = result.OutageSeconds === undefined ? "" : ` after ${result.OutageSeconds} s`;
  progress.log(`${titleOf(result)}: running in ${cluster}${outage}`);
  return result;
}

function listError(heading: string, lines: readonly string[]): ClusterError {
  return new ClusterError("failed-precondition", [`${heading}:`, ...bullets(lines)].join("\n"));
}

export async function back(api: ApiClient, names: string[], flags: ImportFlags): Promise<void> {
  const withEntries = optionsOf(flags);
  const session = await openSession(api);
  const entries = selectEntries(listEntries(session), names);
  const options = withEntries(entries);
  const check = async (current: Session, { group }: Entry): Promise<BackPlan | undefined> => {
    const record = current.records.find((one) => titleOf(one.group) === titleOf(group));
    const plan = record && (await planBack(current, record));
    const changes = plan?.changes.map((text) => `${text}: pass --force to discard that change`);
    const obstacles = [...(plan?.problems ?? []), ...(flags.force ? [] : (changes ?? []))];
    if (obstacles.length > 0)
      throw listError(`Cannot return ${titleOf(group)} to Swarm`, obstacles);
    return plan;
  };
  for (const entry of entries) {
    const plan = await check(session, entry);
    const notes = [...(plan?.warnings ?? []), ...(plan?.changes ?? [])];
    const heading = `${titleOf(entry.group)}: ${plan ? "returns to Swarm with the definitions that it had there" : "already in Swarm"}`;
    options.progress.log([heading, ...bullets(notes, "Warning: ")].join("\n"));
  }
  const pending = entries.filter(({ record }) => record);
  if (pending.length > 0 && !flags.yes)
    await confirm("Continue? Each group is down while it moves.");
  const results: MoveResult[] = [];
  explainInterruption();
  for (const entry of pending) {
    // Tasks may have moved while the user read the plan.
    const current = await openSession(api);
    const plan = await check(current, entry);
    if (!plan) continue;
    const result = await moveBack(current, plan, options).catch((error: unknown) => {
      if (!(error instanceof ClusterError)) throw error;
      const message = `The return of ${titleOf(entry.group)} did not finish: ${error.message}.\nFix the cause, and run the command again.`;
      throw new ClusterError(error.code, message, { cause: error });
    });
    results.push(report(result, "Swarm", options));
  }
  if (flags.json) printJson({ Groups: results });
}

export async function finish(api: ApiClient, flags: ImportFlags): Promise<void> {
  const hosts = await readHosts(api);
  if (hosts.every(({ membership }) => membership?.LocalNodeState === "inactive")) {
    await removeRecords(api, flags);
    if (flags.json) printJson({ HasLeftSwarm: true, Leftovers: [] });
    else print("No host is in a Swarm, and the import is complete.");
    return;
  }
  const leftovers = await findLeftovers(await openSession(api, hosts));
  if (flags.json) printJson({ HasLeftSwarm: false, Leftovers: leftovers });
  if (leftovers.length > 0) {
    const heading =
      'Do not leave Swarm yet. Run "shoal import move --all", or remove from Swarm what you no longer need';
    throw listError(heading, leftovers);
  }
  if (!flags.json) print(HOW_TO_LEAVE);
}

async function removeRecords(api: ApiClient, flags: ImportFlags): Promise<void> {
  const shoal = shoalCaller(api);
  const records = (await shoal<DockerData[]>("/configs")).filter(isRecord).map(parseRecord);
  const unfinished = records.filter(({ phase }) => phase !== "imported" && phase !== "starting");
  if (unfinished.length > 0) {
    throw listError(
      "Swarm was left during a move. Only these configs hold the definitions of the stopped services. Deploy the services again, and then remove the configs",
      unfinished.map(({ group, config }) => `${titleOf(group)}: config ${config.Spec.Name}`),
    );
  }
  if (records.length === 0) return;
  if (!flags.yes) await confirm("Delete the saved Swarm definitions?");
  for (const record of records) await removeRecord(shoal, record);
}
