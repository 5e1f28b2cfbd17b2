/**
 * `shoal upgrade`: uploads a binary to each host and activates it (agent/node/upgrade/DESIGN.md). Only the hosts record
 * progress, so running the command again resumes an interrupted upgrade.
 */
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { sha256, sha256OfFile } from "../../../platform/blobs/store.ts";
import { type Uploader, createUploader, type BinaryFile } from "../../upgrade/upload.ts";
import type { ActivateRequest, BinaryReport } from "../../../node/upgrade/host-upgrade.ts";
import { createNodeCalls, type NodeCalls, NodeRejectedError } from "../../upgrade/node-calls.ts";
import { groupsOf, type Host, quorumProblem } from "../../../node/upgrade/order.ts";
import {
  architectureOf,
  readBinaryVersion,
  RUNNING_BINARY,
  ownArchitecture,
  ownVersion,
} from "../../../node/upgrade/binary.ts";
import type { ApiClient } from "../../api-client.ts";
import { IS_LINUX } from "../../client-os.ts";
import type { Overview } from "../../../specs/overview.ts";
import { print, printJson } from "../common/print.ts";
import { canRedraw, createProgress, type Progress } from "../../progress.ts";
import { table } from "../common/table.ts";

export type UpgradeFlags = { to: string; only?: string[]; dryRun?: boolean; json?: boolean };

/**
 * How long to wait for an upgraded host to come back. It covers the new binary's health check, a rollback and a network
 * outage of a few minutes.
 */
const RECONNECT_TIMEOUT_MS = 10 * 60_000;
/** An error is printed only after it has lasted this long, because brief errors are normal while an agent restarts. */
const REPORT_PROBLEM_AFTER_MS = 30_000;
const LIST_TIMEOUT_MS = 30_000;
const ACTIVATE_TIMEOUT_MS = 300_000;
const ACTIVATE_TRIES_MAX = 10;
const POLL_MS = 1_000;
const PROGRESS_MS = 10_000;
const SURVEY_CONCURRENCY = 8;
const REPORT_TRIES_MAX = 10;
const REPORT_PAUSE_MS = 2_000;
const MANUAL_UPGRADE_HINT =
  "install the new binary on that host manually (install.sh --binary FILE)";

/** The fields of Docker's node object that this command reads. */
type ApiNode = {
  ID: string;
  Spec: { Role: "worker" | "manager" };
  Description?: { Hostname?: string };
  Status: { State: string };
  ManagerStatus?: { Leader?: boolean; Reachability?: string };
};
type Node = Host & { state: string; isReachable: boolean };
/**
 * A node together with `report`, which describes the binary that it currently runs. If the node cannot be upgraded,
 * `obstacle` gives the reason.
 */
type Surveyed = Node & { report?: BinaryReport; obstacle?: string };

type UpgradeRun = {
  api: ApiClient;
  calls: NodeCalls;
  program: BinaryFile;
  level: number;
  progress: Progress;
  /** True if autolock is on, so that a restarted manager waits for the unlock key. */
  isLocking: boolean;
};

/**
 * Upgrades the shoal binary on the cluster's hosts.
 * @throws {ClusterError} if a host fails to upgrade. The error names the host and the reason. The remaining hosts are
 * not changed.
 */
export async function upgradeCluster(api: ApiClient, flags: UpgradeFlags): Promise<void> {
  const program = await readBinary(flags.to);
  const level = await clusterLevelOf(api);
  const nodes = chooseNodes(await listNodes(api), flags.only);
  await checkBinaryLocally(flags.to, program, level);
  const calls = createNodeCalls(api);
  try {
    const isLocking = await isAutoLocked(api);
    const run = { api, calls, program, level, isLocking, progress: createProgress() };
    const hosts = await survey(run, nodes);
    const plan = planOf(hosts, program);
    if (flags.json === true) printJson(plan);
    else print(table(["HOST", "ROLE", "SHOAL", ""], plan.map(planRow)));
    if (flags.dryRun !== true) await upgradeAll(run, hosts);
    const skipped = hosts.filter(({ obstacle }) => obstacle !== undefined);
    if (skipped.length === 0 || flags.dryRun === true) return;
    const names = skipped.map(({ name }) => name).join(", ");
    throw new ClusterError(
      "unavailable",
      `These hosts were not upgraded, for the reasons above: ${names}`,
    );
  } finally {
    calls.close();
  }
}

async function readBinary(path: string): Promise<BinaryFile> {
  try {
    const bytes = await readFile(path);
    return { bytes, sha256: sha256(bytes) };
  } catch (cause) {
    const why = reasonOf(cause);
    throw new ClusterError("invalid-argument", `Cannot read --to "${path}": ${why}`, { cause });
  }
}

/**
 * Checks the binary on this machine before it is uploaded. A binary for another platform cannot run here, so the
 * target hosts check it instead.
 */
async function checkBinaryLocally(
  path: string,
  { bytes }: BinaryFile,
  level: number,
): Promise<void> {
  const reject = (why: string) => {
    throw new ClusterError("invalid-argument", `Cannot upgrade to "${path}": ${why}`);
  };
  const architecture = architectureOf(bytes);
  if (architecture === undefined)
    reject("the file is not a Linux binary for x86-64 or arm64; unpack an archive first");
  if (!IS_LINUX || architecture !== ownArchitecture()) return;
  const version = await readBinaryVersion(resolve(path)).catch((error: unknown) => {
    if (error instanceof ClusterError) return reject(error.message);
    throw error;
  });
  if (version && version.level < level) {
    reject(
      `this shoal version is too old for this cluster (feature level ${version.level}, required ${level}); use a newer version`,
    );
  }
}

async function clusterLevelOf(api: ApiClient): Promise<number> {
  const response = await api.request("/shoal/v1/status");
  const { level } = (await response.json()) as { level?: { cluster?: number | null } };
  return level?.cluster ?? ownVersion().level;
}

async function isAutoLocked(api: ApiClient): Promise<boolean> {
  const response = await api.request("/swarm");
  const swarm = (await response.json()) as {
    Spec?: { EncryptionConfig?: { AutoLockManagers?: boolean } };
  };
  return swarm.Spec?.EncryptionConfig?.AutoLockManagers === true;
}

async function listNodes(api: ApiClient): Promise<Node[]> {
  const signal = AbortSignal.timeout(LIST_TIMEOUT_MS);
  const response = await api.request("/nodes", { signal });
  return ((await response.json()) as ApiNode[]).map((node) => ({
    id: node.ID,
    name: node.Description?.Hostname ?? node.ID,
    role: node.Spec.Role,
    isLeader: node.ManagerStatus?.Leader === true,
    state: node.Status.State,
    isReachable: node.ManagerStatus?.Reachability === "reachable",
  }));
}

function chooseNodes(nodes: Node[], only: readonly string[] | undefined): Node[] {
  if (!only) return nodes;
  for (const ref of only) {
    if (nodes.some(({ id, name }) => id === ref || name === ref)) continue;
    const names = nodes.map(({ name }) => name).join(", ");
    throw new ClusterError(
      "not-found",
      `Host "${ref}" in --only was not found. The hosts are: ${names}`,
    );
  }
  return nodes.filter(({ id, name }) => only.includes(id) || only.includes(name));
}

async function survey(
  { api, calls, program }: UpgradeRun,
  nodes: readonly Node[],
): Promise<Surveyed[]> {
  const architecture = architectureOf(program.bytes);
  const withoutEngine = await nodesWithoutEngine(api, nodes);
  const surveyNode = async (node: Node): Promise<Surveyed> => {
    if (node.state === "down") return { ...node, obstacle: "skipped: the node is down" };
    // Skip a node whose Docker Engine is down: it would never become ready, which would block the remaining hosts.
    if (withoutEngine.has(node.id))
      return { ...node, obstacle: "skipped: its Docker Engine is down" };
    try {
      const report = await fetchBinaryReport(calls, node);
      if (report.architecture === architecture) return { ...node, report };
      const obstacle = `skipped: needs a binary for ${report.architecture}; upgrade it separately with --only`;
      return { ...node, report, obstacle };
    } catch (error) {
      const tooOld = error instanceof NodeRejectedError ? error.tooOld : undefined;
      if (tooOld === "here") {
        throw new ClusterError(
          "failed-precondition",
          `The agent at ${api.name} is too old to upgrade other hosts: install the new binary there manually (install.sh --binary FILE), or use another manager`,
          { cause: error },
        );
      }
      if (tooOld !== undefined) {
        const whose = tooOld === "leader" ? "the leader's" : "its";
        return {
          ...node,
          obstacle: `${whose} shoal version is too old for a remote upgrade: ${MANUAL_UPGRADE_HINT}`,
        };
      }
      if (error instanceof NodeRejectedError || error instanceof ClusterError) {
        return { ...node, obstacle: error.message };
      }
      throw error;
    }
  };
  const found: Surveyed[] = [];
  for (let from = 0; from < nodes.length; from += SURVEY_CONCURRENCY) {
    found.push(
      ...(await Promise.all(nodes.slice(from, from + SURVEY_CONCURRENCY).map(surveyNode))),
    );
  }
  return found;
}

/**
 * Returns the IDs of the nodes whose Docker Engine is down. Docker's node list shows such nodes as `unknown`, the same
 * as nodes whose agent is restarting, so shoal's overview route is used to tell them apart.
 */
async function nodesWithoutEngine(api: ApiClient, nodes: readonly Node[]): Promise<Set<string>> {
  if (!nodes.some(({ state }) => state === "unknown")) return new Set();
  const signal = AbortSignal.timeout(LIST_TIMEOUT_MS);
  const overview = (await (await api.request("/shoal/v1/picture", { signal })).json()) as Overview;
  return new Set(overview.nodes.flatMap(({ id, isEngineDown }) => (isEngineDown ? [id] : [])));
}

/**
 * Asks a node which binary it runs. Retries on failure, because the node may just be restarting or changing its role.
 */
async function fetchBinaryReport(calls: NodeCalls, { id }: Node): Promise<BinaryReport> {
  for (let tries = 1; ; tries += 1) {
    try {
      return await calls.report(id);
    } catch (error) {
      if (!(error instanceof ClusterError) || tries >= REPORT_TRIES_MAX) throw error;
    }
    await Bun.sleep(REPORT_PAUSE_MS);
  }
}

const isOnProbation = (report: BinaryReport | undefined) =>
  report?.trial !== undefined && report.trial.failure === undefined;
const isDone = ({ report }: { report?: BinaryReport }, program: BinaryFile) =>
  report?.sha256 === program.sha256 && !isOnProbation(report);

/** A host in the plan. A host that is up to date has neither `step` nor `skipped`. */
type PlannedHost = Host & {
  version: string | undefined;
  commit: string | undefined;
  step: number | undefined;
  skipped: string | undefined;
};

function planOf(hosts: Surveyed[], program: BinaryFile): PlannedHost[] {
  const entryOf = ({ id, name, role, isLeader, report, obstacle }: Surveyed, step?: number) => ({
    id,
    name,
    role,
    isLeader,
    version: report?.version,
    commit: report?.commit,
    step,
    skipped: obstacle,
  });
  const pending = hosts.filter((host) => host.obstacle === undefined && !isDone(host, program));
  const steps = groupsOf(pending).flatMap((group, index) =>
    group.map((host) => entryOf(host, index + 1)),
  );
  return [
    ...steps,
    ...hosts.filter((host) => !pending.includes(host)).map((host) => entryOf(host)),
  ];
}

function planRow({ name, role, isLeader, version, commit, step, skipped }: PlannedHost): string[] {
  return [
    name,
    isLeader ? "leader" : role,
    version === undefined ? "" : `${version} (${commit})`,
    step === undefined ? (skipped ?? "up to date") : `upgrade in step ${step}`,
  ];
}

async function upgradeAll(run: UpgradeRun, hosts: readonly Surveyed[]): Promise<void> {
  const { calls, program } = run;
  // No host runs the binary of a macOS or Windows client, so those clients upload the whole binary.
  const own = IS_LINUX ? RUNNING_BINARY : process.execPath;
  const uploader = createUploader(calls, program, {
    sha256: await sha256OfFile(own),
    read: () => readFile(own),
  });
  const todo = hosts.filter((host) => host.obstacle === undefined && !isDone(host, program));
  for (const group of groupsOf(todo)) {
    const outcomes = await Promise.allSettled(
      group.map((host) => upgradeHost(run, uploader, host)),
    );
    for (const [index, outcome] of outcomes.entries()) {
      if (outcome.status === "fulfilled") continue;
      const { reason } = outcome;
      if (!(reason instanceof ClusterError) && !(reason instanceof NodeRejectedError)) throw reason;
      throw new ClusterError(
        "failed-precondition",
        `Upgrade stopped at ${group[index]?.name}: ${reason.message}. The remaining hosts were not changed`,
      );
    }
  }
}

async function upgradeHost(run: UpgradeRun, uploader: Uploader, host: Surveyed): Promise<void> {
  const { program, level, progress } = run;
  const { id, name, report } = host;
  if (!report) return;
  let activation: ActivateRequest | undefined;
  // Skip the upload if the host has already started this binary and is still checking its health. This happens when an
  // interrupted `shoal upgrade` is run again.
  if (!isOnProbation(report) || report.trial?.sha256 !== program.sha256) {
    activation = { ...(await uploader.upload(id, report, showUpload(progress, host))), level };
    if (host.role === "manager") await waitForSpareQuorum(run, host);
    progress.update(id, `${name}: starting the new binary`);
  }
  if (run.isLocking && host.role === "manager") {
    progress.log(
      `${name}: this manager will be locked after its restart, because autolock is on; run "docker swarm unlock" on it to continue the upgrade`,
    );
  }
  await activateBinary(run, host, activation);
  await waitUntilReady(run, host);
  progress.update(id, `${name}: upgraded`);
}

/**
 * Tells the host to start the new binary, and resolves once that binary has passed its health check. The request or its
 * response can be lost on a poor link or during an agent restart. The request is therefore repeated if the host reports
 * no upgrade in progress.
 * @throws {NodeRejectedError} if the new binary failed.
 */
async function activateBinary(
  { calls, program }: UpgradeRun,
  host: Surveyed,
  activation?: ActivateRequest,
) {
  let tries = 0;
  await pollUntil(host, "the host did not come back", async () => {
    const report = await calls.report(host.id);
    if (isOnProbation(report)) return false;
    if (report.sha256 === program.sha256) return true;
    const { trial } = report;
    const isNew = isOnProbation(host.report) || trial?.atMs !== host.report?.trial?.atMs;
    if (trial?.failure !== undefined && isNew) {
      throw new NodeRejectedError(
        `the host rolled back because the new binary failed: ${trial.failure} (see "journalctl -u shoal" on that host)`,
      );
    }
    if (!activation) {
      throw new NodeRejectedError(
        "the host still runs the old binary and did not report the result of the upgrade; run this command again",
      );
    }
    if (tries >= ACTIVATE_TRIES_MAX) {
      throw new NodeRejectedError(
        `the host still runs the old binary after ${tries} activation requests`,
      );
    }
    tries += 1;
    await calls.call(host.id, {
      method: "POST",
      path: "/exchange",
      body: Buffer.from(JSON.stringify(activation)),
      timeoutMs: ACTIVATE_TIMEOUT_MS,
    });
    return false;
  });
}

/** Returns a callback that updates the host's line when the upload starts and then periodically. */
function showUpload(
  progress: Progress,
  { id, name }: Node,
): (received: number, total: number) => void {
  const periodMs = canRedraw(process.stdout) ? 0 : PROGRESS_MS;
  let printedAtMs: number | undefined;
  return (received, total) => {
    if (received === total) return;
    const mb = `${(total / 1e6).toFixed(1)} MB`;
    const percent = Math.floor((received / total) * 100);
    if (printedAtMs !== undefined && performance.now() - printedAtMs < periodMs) return;
    const isNew = printedAtMs === undefined && received === 0;
    progress.update(
      id,
      isNew ? `${name}: uploading ${mb}` : `${name}: uploaded ${percent}% of ${mb}`,
    );
    printedAtMs = performance.now();
  };
}

/**
 * Polls until `isMet` returns true. If polling still fails after REPORT_PROBLEM_AFTER_MS, the error is printed once.
 * @throws {ClusterError} with code `deadline` on timeout. The message includes the last error.
 */
async function pollUntil(host: Node, text: string, isMet: () => Promise<boolean>): Promise<void> {
  const startedMs = performance.now();
  let lastError: string | undefined;
  let printedError: string | undefined;
  const check = async () => {
    try {
      if (await isMet()) return true;
      lastError = undefined;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      lastError = error.message;
    }
    if (
      lastError !== undefined &&
      !printedError &&
      performance.now() - startedMs > REPORT_PROBLEM_AFTER_MS
    ) {
      printedError = lastError;
      print(`${host.name}: still waiting: ${lastError}`);
    }
    return false;
  };
  if (await waitUntil({ periodMs: POLL_MS, timeoutMs: RECONNECT_TIMEOUT_MS }, check)) return;
  const why = lastError === undefined ? "" : `: ${lastError}`;
  throw new ClusterError("deadline", `${text} within ${RECONNECT_TIMEOUT_MS / 60_000} min${why}`);
}

/** Waits until the other managers can keep quorum while this manager restarts. */
async function waitForSpareQuorum({ api }: UpgradeRun, host: Surveyed): Promise<void> {
  await pollUntil(host, "the other managers did not become reachable", async () => {
    const managers = (await listNodes(api)).filter(({ role }) => role === "manager");
    const problem = quorumProblem(managers, host.id);
    if (problem !== undefined) throw new ClusterError("unavailable", problem);
    return true;
  });
}

async function waitUntilReady({ api }: UpgradeRun, host: Surveyed): Promise<void> {
  await pollUntil(host, "the node did not become ready", async () => {
    const node = (await listNodes(api)).find(({ id }) => id === host.id);
    return node?.state === "ready" && (host.role === "worker" || node.isReachable);
  });
}
