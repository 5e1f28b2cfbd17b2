/** Moves one group from Swarm to shoal. */
import { ClusterError } from "../../../core/errors.ts";
import type { ApiClient } from "../api-client.ts";
import { moveBack, type MoveResult, planBack } from "./back.ts";
import { postImport, statusOf, waitOut } from "./calls.ts";
import { dataOfGroup } from "./group-checks.ts";
import { titleOf } from "./groups.ts";
import { failureOf, type Options, secondsSince, stopGroup, waitUntilRunning } from "./handover.ts";
import { unreachableHosts } from "./nodes.ts";
import { type GroupPlan, listEntries, planEntry, selectEntries } from "./plan.ts";
import { createRecord, type Group, type ImportRecord, reloadRecord, setPhase } from "./records.ts";
import { openSession, type Session } from "./survey.ts";
import { groupRequest } from "./translate.ts";

/** Covers an election in shoal. */
const PROPOSAL_TIMEOUT_MS = 30_000;

/**
 * Moves the group that the user has confirmed. It reads both clusters again, because earlier groups took time to move.
 * `equalSecrets` holds the Swarm IDs of the secrets that shoal has.
 */
export async function moveGroup(
  api: ApiClient,
  confirmed: GroupPlan,
  equalSecrets: ReadonlySet<string>,
  options: Options,
): Promise<MoveResult> {
  const { Members } = confirmed;
  const title = titleOf(confirmed);
  const session = await openSession(api);
  const [entry, another] = selectEntries(listEntries(session), Members);
  const problems = unreachableHosts(session);
  if (!entry || another) throw cannotMove(title, ["the group has changed: run the command again"]);
  const { group } = entry;
  problems.push(...(await planEntry(session, entry)).Problems);
  if ((entry.record?.phase ?? "stopping") === "stopping") {
    const { secrets, configs } = dataOfGroup(session, group);
    const uncopied = [
      ...secrets.filter(({ ID }) => !equalSecrets.has(ID)),
      ...configs.filter(
        ({ Spec }) => !session.shoal.configs.some((c) => c.Spec.Name === Spec.Name),
      ),
    ];
    problems.push(...uncopied.map(({ Spec }) => `${Spec.Name} is new: run the command again`));
  }
  if (problems.length > 0) throw cannotMove(title, problems);

  let record = entry.record ?? (await createRecord(session.callShoal, group));
  const wasStarted = record.phase !== "stopping";
  const startMs = performance.now();
  let upMs = startMs;
  const failure = await failureOf(async () => {
    if (!wasStarted) {
      options.progress.log(`${title}: stopping in Swarm`);
      const serviceIds = group.Services.map(({ ID }) => ID);
      const networkIds = group.Networks.map(({ Id }) => Id);
      await stopGroup(session, group, { cluster: "Swarm", serviceIds, networkIds }, options);
      options.progress.log(`${title}: starting in shoal`);
      record = await startInShoal(session, record, options);
    }
    upMs = await waitUntilRunning(session.callShoal, group.Services, options);
  });
  if (failure !== undefined) {
    // After an earlier run, the group may have been serving for a long time, so the user decides.
    const outcome = wasStarted ? nextSteps(group) : await goBack(api, record, failure, options);
    throw new ClusterError("failed-precondition", `Cannot move ${title}: ${failure}.\n${outcome}`);
  }
  await setPhase(session.callShoal, record, "imported");
  return { Members, ...(entry.record ? {} : { OutageSeconds: secondsSince(startMs, upMs) }) };
}

function cannotMove(title: string, problems: readonly string[]): ClusterError {
  const lines = problems.map((problem) => `\n  - ${problem}`).join("");
  return new ClusterError("failed-precondition", `Cannot move ${title}:${lines}`);
}

/** The response may be lost, so the record shows whether the proposal was applied. */
async function startInShoal(
  { api, callShoal, ...survey }: Session,
  record: ImportRecord,
  { auths }: Options,
): Promise<ImportRecord> {
  const { ID, Version } = record.config;
  const request = {
    ...groupRequest(survey, record.group, auths),
    Record: { ID, Version: Version.Index },
  };
  let rejection: ClusterError | undefined;
  let current: ImportRecord | undefined;
  await waitOut(PROPOSAL_TIMEOUT_MS, async () => {
    try {
      await postImport(api, "group", request);
    } catch (error) {
      if (!(error instanceof ClusterError) || (statusOf(error) ?? 500) >= 500) throw error;
      rejection = error;
    }
    current = await reloadRecord(callShoal, record);
  });
  if (current?.phase === "starting") return current;
  throw rejection ?? new ClusterError("version-conflict", "another command has changed the group");
}

/** Returns a failed group to Swarm, and describes the result. */
async function goBack(
  api: ApiClient,
  record: ImportRecord,
  reason: string,
  options: Options,
): Promise<string> {
  const { group, config } = record;
  options.progress.log(`${titleOf(group)}: returning to Swarm, because ${reason}`);
  const failure = await failureOf(async () => {
    const session = await openSession(api);
    const current = session.records.find((one) => one.config.ID === config.ID);
    if (current?.config.Version.Index !== config.Version.Index) {
      throw new ClusterError("version-conflict", "another command has changed the group");
    }
    // A task that failed in shoal may have tried other hosts, but the data is still where Swarm left it.
    const plan = { ...(await planBack(session, current)), places: {} };
    // A difference that no update caused, such as an ignored setting, must not keep the group down.
    const wasUpdated = session.shoal.services.some(
      ({ Spec, PreviousSpec }) =>
        PreviousSpec && group.Services.some((own) => own.Spec.Name === Spec.Name),
    );
    const obstacles = [...plan.problems, ...(wasUpdated ? plan.changes : [])];
    if (obstacles.length > 0) throw new ClusterError("failed-precondition", obstacles.join("; "));
    await moveBack(session, plan, options);
  });
  if (failure === undefined) return "The group is running in Swarm again.";
  return `The way back to Swarm did not finish: ${failure}.\n${nextSteps(group)}`;
}

function nextSteps({ Members }: Group): string {
  const names = Members.join(" ");
  return `Run "shoal import" to see the group's state. Then run "shoal import back ${names}" to return it to Swarm, or "shoal import move ${names}" to continue.`;
}
