/**
 * `shoal cluster recover`, which is also the last step of `shoal cluster create --restore`: restores the images and
 * volumes, lets the services start, and reports what serves. All progress is in the cluster, so it can be repeated.
 */
import { compareText } from "../../../../core/text.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { Overview, OverviewService } from "../../../specs/overview.ts";
import {
  LISTED_MAX,
  type OperationInfo,
  type RecoveryInfo,
  type RestoreResponse,
} from "../../../specs/volumes.ts";
import type { ApiClient } from "../../api-client.ts";
import { readIngress } from "../../ingress-api.ts";
import { createProgress } from "../../progress.ts";
import { requestRestore } from "../../volume-api.ts";
import { followOperation } from "../common/operations.ts";
import { print } from "../common/print.ts";
import { readWithRetry } from "../common/reconnect.ts";
import { table } from "../common/table.ts";
import { renderIngress } from "../ingress/ingress-list.ts";

const PATH = "/shoal/v1/recovery";
const ATTEMPTS_MAX = 3;
/** Long enough for an election, and for the cluster to notice a node that has failed. */
const RETRY_MS = 10_000;
const POLL_MS = 150;
/** How long the services may take without any of them making progress. */
const STALL_MS = 300_000;
const STARTING = new Set(["assigned", "accepted", "preparing", "ready", "starting"]);

export type RecoverFlags = {
  withoutData?: string[];
  image?: string;
  /** By service, the snapshots that the plan has just listed. */
  listings?: ReadonlyMap<string, Snapshot[]> | undefined;
  /** Where the cluster's backups are now. */
  repository?: { Repository: string; Password: string; Credentials?: string };
};

/** No service starts before `checked` resolves. @throws {ClusterError} unless every service serves at the end. */
export async function recoverCluster(
  api: ApiClient,
  flags: RecoverFlags,
  checked?: Promise<void>,
): Promise<void> {
  const { withoutData = [] } = flags;
  const post = (step: string, body: object) =>
    retry(() => api.json(`${PATH}/${step}`, { method: "POST", body }) as Promise<RecoveryInfo>);
  const { Held, HasClusterBackup, IsRehearsal } = await post("prepare", flags.repository ?? {});
  const attempt = (step: () => Promise<string[]>) =>
    retry(step).catch((error: unknown) =>
      error instanceof ClusterError ? [error.message] : Promise.reject(error),
    );
  // The images are restored while the first volumes are. A failure to start shows when it is repeated.
  const begun = HasClusterBackup
    ? [await startImages(api, flags.image).catch(() => undefined)]
    : [];
  const gaps = new Map<string, string[]>();
  const refused: string[] = [];
  /** The services for which --without-data would not be enough. */
  const blocked = new Set<string>();
  const listings = new Map(flags.listings);
  const restore = async (name: string) => {
    const step = async () => {
      // A further attempt lists the repository again.
      const listed = listings.get(name);
      listings.delete(name);
      blocked.add(name);
      const { left, isExcusable } = await restoreService(
        api,
        name,
        withoutData.includes(name),
        listed,
      );
      if (isExcusable) blocked.delete(name);
      if (left.length > 0) refused.push(name);
      return left;
    };
    gaps.set(name, await attempt(step));
  };
  const saved = Held.filter(({ HasBackup }) => HasBackup);
  for (const { Service, NeedsImages } of saved) if (!NeedsImages) await restore(Service);
  const problems = HasClusterBackup
    ? await attempt(() => restoreImages(api, flags.image, begun.pop()))
    : [];
  // After a complete restore, an image lacks a copy only while a node is briefly away.
  const mayLackImages = !HasClusterBackup || problems.length > 0;
  for (const { Service, NeedsImages } of saved) if (NeedsImages) await restore(Service);
  // A service may have had to wait for another one's later snapshot of a volume that they share.
  for (const name of refused.splice(0)) await restore(name);
  const failed = [...gaps].flatMap(([name, list]) => (list.length > 0 ? name : []));
  problems.push(...[...gaps].flatMap(([name, list]) => list.map((it) => `${name}: ${it}`)));
  await checked;
  const after = await post("start", { WithoutData: withoutData, Failed: failed });
  const adviceFor = (name: string) => {
    // An unmounted directory looks like one without a repository.
    if (gaps.get(name)?.some((it) => it.includes(PEER_ERROR_TEXTS.noRepository)))
      return `Mount or repair the storage of its repository. Only if that is gone for good, add --without-data ${name}, which starts it on empty volumes`;
    const other = failed.includes(name)
      ? `To use another of "shoal volume snapshots ${name}", run "shoal volume restore ${name} --snapshot ID". `
      : "";
    return withoutData.includes(name) || blocked.has(name)
      ? `${other}--without-data excuses only the data that no snapshot has`
      : `${other}To start it without the data that no snapshot has, add --without-data ${name}`;
  };
  for (const { Service: name, Missing } of after.Held.filter((it) => it.Missing.length > 0)) {
    problems.push(
      `${name} stays stopped, because it lacks ${Missing.join(", ")}. ${adviceFor(name)}`,
    );
  }
  const withoutImage = mayLackImages ? after.WithoutImage : [];
  const isServing = await reportServices(
    api,
    new Set(after.Held.map((it) => it.Service)),
    withoutImage,
  );
  const { Undecided, Absent, Later } = await read<RecoveryInfo>(api, PATH);
  problems.push(...Undecided.map(({ Text }) => Text));
  if (!isServing && withoutImage.length > 0)
    problems.push(
      `the stored images of ${withoutImage.join(", ")} are lost: restore, push or deploy them again`,
    );
  const absent = Absent.map(
    ({ Hostname, State }) =>
      `the node ${Hostname} is ${State}: bring it back, or remove it with "docker node rm --force ${Hostname}", after "docker node demote" for a manager`,
  );
  if (problems.length > 0 || !isServing) problems.unshift(...absent);
  else for (const text of absent) print(`Warning: ${text}`);
  for (const text of Later)
    print(
      `Warning: no service mounts ${text}. Deploy the later version, which will wait for its data, and run "shoal cluster recover"`,
    );
  // This makes the new cluster the one that a further recovery continues, even if the former hosts return.
  const hasStarted = after.Held.length < Held.length || Held.length === 0;
  if (HasClusterBackup && !IsRehearsal && hasStarted)
    await api.call("/shoal/v1/cluster-backup/run", { method: "POST" });
  if (problems.length > 0 || !isServing) {
    const list = problems.map((it) => `\n- ${it}`).join("");
    throw new ClusterError(
      "failed-precondition",
      `\nThe recovery is not complete${list ? `:${list}` : '. See "shoal why SERVICE".'}\nFix the cause, and continue with "shoal cluster recover".`,
    );
  }
  const note =
    " This is a rehearsal: it writes to no repository, runs no schedules, sends no notifications and orders no certificates. Discard these hosts afterwards.";
  const repeat =
    " This run has restored no volume, because an earlier one has started all services.";
  print(`\nThe cluster is recovered.${Held.length === 0 ? repeat : ""}${IsRehearsal ? note : ""}`);
}

/** Tells a cluster whose other hosts have yet to join where its backups are now. */
export async function relocateBackups(
  api: ApiClient,
  repository: NonNullable<RecoverFlags["repository"]>,
): Promise<void> {
  const body = { ...repository, IsJoining: true };
  try {
    await read(api, PATH);
    await retry(() => api.json(`${PATH}/prepare`, { method: "POST", body }));
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    print(
      `Warning: cannot record the repository's address and keys: ${error.message}. If they have changed, run "shoal cluster-backup enable" first`,
    );
  }
}

/** A refusal would only be repeated, but a node may have failed, or a second command may be at work. */
async function retry<T>(step: () => Promise<T>): Promise<T> {
  for (let count = 1; ; count += 1) {
    try {
      return await step();
    } catch (error) {
      if (!(error instanceof ClusterError) || count === ATTEMPTS_MAX) throw error;
      const status = Number(error.details["status"] ?? 500);
      if (
        status < 500 &&
        !/unreachable|is (down|unknown|disconnected|already running)/.test(error.message)
      )
        throw error;
      print(`${error.message}\nTrying again`);
      await Bun.sleep(RETRY_MS);
    }
  }
}

const read = async <T>(api: ApiClient, path: string) =>
  (
    await readWithRetry(api, () => path, {
      failure: (reason) =>
        `Cannot reach the cluster: ${reason}. Continue with "shoal cluster recover"`,
    })
  ).body as T;

/** An interrupted run leaves its operation running. The next plan shows whether that has succeeded. */
async function awaitOperations(api: ApiClient, kind: OperationInfo["Kind"]): Promise<void> {
  for (const { ID, State, Kind } of await read<OperationInfo[]>(api, "/shoal/v1/operations"))
    if (State === "running" && Kind === kind)
      await followOperation(api, ID).catch((error: unknown) =>
        error instanceof ClusterError ? print(error.message) : Promise.reject(error),
      );
}

async function startImages(api: ApiClient, Image: string | undefined): Promise<string | undefined> {
  const request = { method: "POST", body: { Image } } as const;
  const response = await api.request("/shoal/v1/cluster-backup/restore-images", request);
  return ((await response.json()) as { ID?: string }).ID;
}

async function restoreImages(api: ApiClient, image?: string, begunId?: string): Promise<string[]> {
  if (begunId === undefined) await awaitOperations(api, "image-restore");
  const id = begunId ?? (await startImages(api, image));
  if (id !== undefined) await followOperation(api, id);
  return [];
}

/** Returns what could not be restored. `isWaived` excuses only the data that no snapshot has. */
async function restoreService(
  api: ApiClient,
  name: string,
  isWaived: boolean,
  Listed?: Snapshot[],
): Promise<{ left: string[]; isExcusable: boolean }> {
  await awaitOperations(api, "restore");
  const body = { LostOnly: true, ...(Listed?.length && Listed.length <= LISTED_MAX && { Listed }) };
  const response = await requestRestore(api, name, body).catch((error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    if (error.message.includes(PEER_ERROR_TEXTS.noRepository))
      return { Problems: [error.message], Unsaved: [error.message] };
    if (!isWaived) throw error;
    const fix = `If its repository is gone for good, remove its shoal.backup labels with "docker service update"`;
    throw new ClusterError(error.code, `${error.message}. ${fix}`, { details: error.details });
  });
  const { ID, Problems, Unsaved = [] }: RestoreResponse = response;
  if (ID !== undefined) await followOperation(api, ID);
  const waived = isWaived ? Unsaved : [];
  for (const text of waived) print(`${name} starts without its data: ${text}`);
  return {
    left: Problems.filter((it) => !waived.includes(it)),
    isExcusable: Problems.every((it) => Unsaved.includes(it)),
  };
}

/** Returns why the service does not serve, or undefined if it does. */
function lackOf({
  job,
  notServing,
  running,
  wanted,
  idle = 0,
}: OverviewService): string | undefined {
  if (job?.schedule !== undefined) return undefined;
  if (job)
    return { succeeded: undefined, failed: "failed", running: "running" }[
      job.lastRun?.result ?? "running"
    ];
  if (notServing !== undefined) return notServing || "starting";
  return running + idle < wanted ? "starting" : undefined;
}

function describeWait({ id, name, repeatedExits }: OverviewService, tasks: Overview["tasks"]) {
  if (repeatedExits) return `${name} (keeps exiting: see "shoal why ${name}")`;
  const { message } = tasks.find((it) => it.serviceId === id && it.state === "pending") ?? {};
  // A task keeps that advice for a moment after its release.
  return message && !message.includes("shoal cluster recover")
    ? `${name} (${plainLine(message)})`
    : name;
}

/** Waits for the services that can start, prints all of them, and returns true if they all serve. */
async function reportServices(
  api: ApiClient,
  held: ReadonlySet<string>,
  withoutImage: readonly string[],
): Promise<boolean> {
  const isHopeless = (it: OverviewService) =>
    withoutImage.includes(it.name) ? lackOf(it) !== undefined : lackOf(it) === "failed";
  const progress = createProgress();
  let [least, deadlineMs, wasOver] = [Infinity, 0, false];
  for (; ; await Bun.sleep(POLL_MS)) {
    const { services, tasks } = await read<Overview>(api, "/shoal/v1/picture");
    const { Undecided, Absent } = await read<RecoveryInfo>(api, PATH);
    const stuck = new Set([
      ...held,
      ...Undecided.flatMap(({ Service, IsWaiting }) => (IsWaiting ? Service : [])),
      ...services.filter(isHopeless).map((it) => it.name),
    ]);
    for (const name of stuck)
      for (const it of services) if (it.dependsOn?.includes(name)) stuck.add(it.name);
    // The task of a node that is down still counts, while its replacement may be starting without the data.
    const replaced = new Set(
      tasks.flatMap((it) =>
        it.desired === "running" && STARTING.has(it.state) ? it.serviceId : [],
      ),
    );
    const starting = services.filter(
      (it) => !stuck.has(it.name) && (lackOf(it) !== undefined || replaced.has(it.id)),
    );
    if (starting.length < least)
      [least, deadlineMs] = [starting.length, performance.now() + STALL_MS];
    const ingress = starting.length === 0 ? await retry(() => readIngress(api)) : undefined;
    const isRouted =
      !ingress?.Enabled ||
      stuck.size > 0 ||
      ingress.Proxies.every(({ State }) => State === "serving");
    const absent = Absent.map(({ Hostname, State }) => `; the node ${Hostname} is ${State}`);
    progress.update(
      "",
      `Waiting for ${starting.map((it) => describeWait(it, tasks)).join(", ") || "the routes"}${absent.join("")}`,
    );
    // The tasks of a service that has just been released may not exist yet, and those of an unknown node may fail over.
    const isOver =
      starting.length === 0 && isRouted && Absent.every(({ State }) => State !== "unknown");
    if (!(isOver && wasOver) && performance.now() < deadlineMs) {
      wasOver = isOver;
      continue;
    }
    progress.end();
    const rows = services
      .toSorted((a, b) => compareText(a.name, b.name))
      .map((it) => [
        it.name,
        it.job ? "job" : `${it.running}/${it.wanted}`,
        held.has(it.name) ? "stopped: its data is missing" : plainLine(lackOf(it) ?? stateOf(it)),
      ]);
    print(`\n${table(["SERVICE", "TASKS", "STATE"], rows)}`);
    if (ingress?.Enabled) print(`\n${renderIngress(ingress)}`);
    return isOver && stuck.size === 0;
  }
}

const stateOf = ({ job, running }: OverviewService) =>
  job ? (job.schedule === undefined ? "completed" : "scheduled") : running > 0 ? "serving" : "idle";
