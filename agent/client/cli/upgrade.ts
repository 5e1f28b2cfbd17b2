/**
 * `shoal upgrade`: brings a program to the hosts, and has each exchange its own (../../upgrade/DESIGN.md). What is done
 * is known by the hosts alone, so a repeated call goes on where the last one was.
 */
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { sha256, sha256OfFile } from "../../blobs/store.ts";
import { type Carrier, createCarrier, type Program } from "../upgrade/upload.ts";
import type { Exchange, ProgramReport } from "../../upgrade/host-upgrade.ts";
import { createNodeCalls, type NodeCalls, NodeRefusal } from "../upgrade/node-calls.ts";
import { groupsOf, type Host, quorumProblem } from "../../upgrade/order.ts";
import {
  architectureOf,
  askVersion,
  OWN_FILE,
  ownArchitecture,
  ownVersion,
} from "../../upgrade/binary.ts";
import type { ApiClient } from "../api-client.ts";
import type { Picture } from "../../specs/overview.ts";
import { print } from "./print.ts";
import { table } from "./table.ts";

export type UpgradeFlags = { to: string; only?: string[]; dryRun?: boolean };

/** The new program's trial, the old one's return, and a line that is broken for some minutes. */
const BACK_WITHIN_MS = 10 * 60_000;
/** What is in the way for so long is more than a restart. */
const TROUBLE_TOLD_MS = 30_000;
const LIST_TIMEOUT_MS = 30_000;
const EXCHANGE_TIMEOUT_MS = 300_000;
const EXCHANGE_TRIES_MAX = 10;
const POLL_MS = 1_000;
const PROGRESS_MS = 10_000;
const SURVEYS_AT_ONCE = 8;
const REPORT_TRIES_MAX = 10;
const REPORT_PAUSE_MS = 2_000;
const BY_HAND = "install the new one there by hand (install.sh --binary FILE)";

/** Docker's API, as far as it is read. */
type ApiNode = {
  ID: string;
  Spec: { Role: "worker" | "manager" };
  Description?: { Hostname?: string };
  Status: { State: string };
  ManagerStatus?: { Leader?: boolean; Reachability?: string };
};
type Node = Host & { state: string; isReachable: boolean };
/** `obstacle`: why it is left out. */
type Surveyed = Node & { report?: ProgramReport; obstacle?: string };

type Site = {
  api: ApiClient;
  calls: NodeCalls;
  program: Program;
  level: number;
  /** Managers start locked: somebody has to give the key. */
  isLocking: boolean;
};

/** @throws {ClusterError} naming the first host that failed, and why; the others stay as they are. */
export async function upgradeSite(api: ApiClient, flags: UpgradeFlags): Promise<void> {
  const program = await readProgram(flags.to);
  const level = await clusterLevelOf(api);
  const nodes = chooseNodes(await listNodes(api), flags.only);
  await checkHere(flags.to, program, level);
  const calls = createNodeCalls(api);
  try {
    const isLocking = await isAutoLocked(api);
    const site = { api, calls, program, level, isLocking };
    const hosts = await survey(site, nodes);
    print(table(["HOST", "ROLE", "SHOAL", ""], planRows(hosts, program)));
    if (flags.dryRun !== true) await upgradeAll(site, hosts);
    const left = hosts.filter(({ obstacle }) => obstacle !== undefined);
    if (left.length === 0 || flags.dryRun === true) return;
    const names = left.map(({ name }) => name).join(", ");
    throw new ClusterError("unavailable", `Not upgraded, for the reasons above: ${names}`);
  } finally {
    calls.close();
  }
}

async function readProgram(path: string): Promise<Program> {
  try {
    const bytes = await readFile(path);
    return { bytes, sha256: sha256(bytes) };
  } catch (cause) {
    const why = reasonOf(cause);
    throw new ClusterError("invalid-argument", `Cannot read --to "${path}": ${why}`, { cause });
  }
}

/** What can be found out here is not carried anywhere first. Programs for other machines are run by these alone. */
async function checkHere(path: string, { bytes }: Program, level: number): Promise<void> {
  const refuse = (why: string) => {
    throw new ClusterError("invalid-argument", `Cannot upgrade to "${path}": ${why}`);
  };
  const architecture = architectureOf(bytes);
  if (architecture === undefined) refuse("it is no program for Linux on x86-64 or arm64");
  if (architecture !== ownArchitecture()) return;
  const version = await askVersion(resolve(path)).catch((error: unknown) => {
    if (error instanceof ClusterError) return refuse(error.message);
    throw error;
  });
  if (version && version.level < level) {
    refuse(`it understands feature level ${version.level}, the cluster has ${level} already`);
  }
}

async function clusterLevelOf(api: ApiClient): Promise<number> {
  const answer = await api.request("/shoal/v1/status");
  const { level } = (await answer.json()) as { level?: { cluster?: number | null } };
  return level?.cluster ?? ownVersion().level;
}

async function isAutoLocked(api: ApiClient): Promise<boolean> {
  const answer = await api.request("/swarm");
  // Docker's API, as far as it is read.
  const swarm = (await answer.json()) as {
    Spec?: { EncryptionConfig?: { AutoLockManagers?: boolean } };
  };
  return swarm.Spec?.EncryptionConfig?.AutoLockManagers === true;
}

async function listNodes(api: ApiClient): Promise<Node[]> {
  const signal = AbortSignal.timeout(LIST_TIMEOUT_MS);
  const answer = await api.request("/nodes", { signal });
  return ((await answer.json()) as ApiNode[]).map((node) => ({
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
  for (const wanted of only) {
    if (nodes.some(({ id, name }) => id === wanted || name === wanted)) continue;
    const names = nodes.map(({ name }) => name).join(", ");
    throw new ClusterError("not-found", `There is no host "${wanted}" for --only: ${names}`);
  }
  return nodes.filter(({ id, name }) => only.includes(id) || only.includes(name));
}

async function survey({ api, calls, program }: Site, nodes: readonly Node[]): Promise<Surveyed[]> {
  const architecture = architectureOf(program.bytes);
  const withoutEngine = await nodesWithoutEngine(api, nodes);
  const look = async (node: Node): Promise<Surveyed> => {
    if (node.state === "down") return { ...node, obstacle: "it is down" };
    // It would never become ready, and so would hold up the hosts after it.
    if (withoutEngine.has(node.id)) return { ...node, obstacle: "its Docker Engine is down" };
    try {
      const report = await firstReport(calls, node);
      if (report.architecture === architecture) return { ...node, report };
      const obstacle = `it needs a program for ${report.architecture}: give it by --only`;
      return { ...node, report, obstacle };
    } catch (error) {
      const tooOld = error instanceof NodeRefusal ? error.tooOld : undefined;
      if (tooOld === "here") {
        throw new ClusterError(
          "failed-precondition",
          `The agent at ${api.name} is too old to upgrade others: install the new one there by hand (install.sh --binary FILE), or ask another manager`,
          { cause: error },
        );
      }
      if (tooOld !== undefined) {
        const whose = tooOld === "leader" ? "the leader's" : "its";
        return { ...node, obstacle: `${whose} shoal is too old for this: ${BY_HAND}` };
      }
      if (error instanceof NodeRefusal || error instanceof ClusterError) {
        return { ...node, obstacle: error.message };
      }
      throw error;
    }
  };
  const found: Surveyed[] = [];
  for (let from = 0; from < nodes.length; from += SURVEYS_AT_ONCE) {
    found.push(...(await Promise.all(nodes.slice(from, from + SURVEYS_AT_ONCE).map(look))));
  }
  return found;
}

/** Docker's API shows an engine outage only as the state `unknown`, which also covers an agent's restart. */
async function nodesWithoutEngine(api: ApiClient, nodes: readonly Node[]): Promise<Set<string>> {
  if (!nodes.some(({ state }) => state === "unknown")) return new Set();
  const signal = AbortSignal.timeout(LIST_TIMEOUT_MS);
  const overview = (await (await api.request("/shoal/v1/picture", { signal })).json()) as Picture;
  return new Set(overview.nodes.flatMap(({ id, isEngineDown }) => (isEngineDown ? [id] : [])));
}

/** A host that is here, but cannot be reached, may just be restarting or changing its role. */
async function firstReport(calls: NodeCalls, { id }: Node): Promise<ProgramReport> {
  for (let tries = 1; ; tries += 1) {
    try {
      return await calls.report(id);
    } catch (error) {
      if (!(error instanceof ClusterError) || tries >= REPORT_TRIES_MAX) throw error;
    }
    await Bun.sleep(REPORT_PAUSE_MS);
  }
}

const isTrying = (report: ProgramReport | undefined) =>
  report?.trial !== undefined && report.trial.failure === undefined;
const isDone = ({ report }: { report?: ProgramReport }, program: Program) =>
  report?.sha256 === program.sha256 && !isTrying(report);

function planRows(hosts: Surveyed[], program: Program): string[][] {
  let step = 0;
  const rowOf = (host: Surveyed, what: string) => {
    const { name, role, isLeader, report } = host;
    const version = report ? `${report.version} (${report.commit})` : "";
    return [name, isLeader ? "leader" : role, version, what];
  };
  const willBe = hosts.filter((host) => host.obstacle === undefined && !isDone(host, program));
  const steps = groupsOf(willBe).flatMap((group) => {
    step += 1;
    return group.map((host) => rowOf(host, `${step}. is upgraded`));
  });
  const others = hosts.filter((host) => !willBe.includes(host));
  return [...steps, ...others.map((host) => rowOf(host, host.obstacle ?? "has it already"))];
}

async function upgradeAll(site: Site, hosts: readonly Surveyed[]): Promise<void> {
  const { calls, program } = site;
  const carrier = createCarrier(calls, program, {
    sha256: await sha256OfFile(OWN_FILE),
    read: () => readFile(OWN_FILE),
  });
  const todo = hosts.filter((host) => host.obstacle === undefined && !isDone(host, program));
  for (const group of groupsOf(todo)) {
    const outcomes = await Promise.allSettled(
      group.map((host) => upgradeHost(site, carrier, host)),
    );
    for (const [index, outcome] of outcomes.entries()) {
      if (outcome.status === "fulfilled") continue;
      const { reason } = outcome;
      if (!(reason instanceof ClusterError) && !(reason instanceof NodeRefusal)) throw reason;
      throw new ClusterError(
        "failed-precondition",
        `Stopped at ${group[index]?.name}: ${reason.message}. The hosts after it stay as they are`,
      );
    }
  }
}

async function upgradeHost(site: Site, carrier: Carrier, host: Surveyed): Promise<void> {
  const { program, level } = site;
  const { id, name, report } = host;
  if (!report) return;
  let wish: Exchange | undefined;
  // Else an earlier call was ended while it was on trial.
  if (!isTrying(report) || report.trial?.sha256 !== program.sha256) {
    wish = { ...(await carrier.carry(id, report, progressOf(name))), level };
    if (host.role === "manager") await mayLeave(site, host);
    print(`${name}: tries the new program`);
  }
  if (site.isLocking && host.role === "manager") {
    print(`${name}: will start locked, and wait for you: run "docker swarm unlock" there`);
  }
  await tryProgram(site, host, wish);
  await untilIn(site, host);
  print(`${name}: has it`);
}

/**
 * Resolves when the host runs the new program for good. The request for it, or its answer, may be lost by a poor line
 * or with the agent that gives way: it is made again when the host knows of none.
 * @throws {NodeRefusal} when the new program failed.
 */
async function tryProgram({ calls, program }: Site, host: Surveyed, wish?: Exchange) {
  let tries = 0;
  await until(host, "it did not come back", async () => {
    const report = await calls.report(host.id);
    if (isTrying(report)) return false;
    if (report.sha256 === program.sha256) return true;
    const { trial } = report;
    const isNew = isTrying(host.report) || trial?.atMs !== host.report?.trial?.atMs;
    if (trial?.failure !== undefined && isNew) {
      throw new NodeRefusal(
        `it runs its old program again, since the new one failed there: ${trial.failure} (its log may say more: journalctl -u shoal)`,
      );
    }
    if (!wish) {
      throw new NodeRefusal(
        "its old program goes on, and it does not say how the trial ended: run this again",
      );
    }
    if (tries >= EXCHANGE_TRIES_MAX) {
      throw new NodeRefusal(`its old program goes on, after ${tries} requests`);
    }
    tries += 1;
    await calls.call(host.id, {
      method: "POST",
      path: "/exchange",
      body: Buffer.from(JSON.stringify(wish)),
      timeoutMs: EXCHANGE_TIMEOUT_MS,
    });
    return false;
  });
}

/** A line when it begins, and one now and then. */
function progressOf(name: string): (received: number, total: number) => void {
  let saidAtMs: number | undefined;
  return (received, total) => {
    if (received === total) return;
    const mb = `${(total / 1e6).toFixed(1)} MB`;
    const percent = Math.floor((received / total) * 100);
    if (saidAtMs !== undefined && performance.now() - saidAtMs < PROGRESS_MS) return;
    const isNew = saidAtMs === undefined && received === 0;
    print(isNew ? `${name}: is sent ${mb}` : `${name}: has ${percent} % of ${mb}`);
    saidAtMs = performance.now();
  };
}

/** @throws {ClusterError} deadline with the last trouble. What is in the way for long is printed meanwhile. */
async function until(host: Node, what: string, isSo: () => Promise<boolean>): Promise<void> {
  const startedMs = performance.now();
  let trouble: string | undefined;
  let told: string | undefined;
  while (performance.now() - startedMs < BACK_WITHIN_MS) {
    try {
      if (await isSo()) return;
      trouble = undefined;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      trouble = error.message;
    }
    if (trouble !== undefined && !told && performance.now() - startedMs > TROUBLE_TOLD_MS) {
      told = trouble;
      print(`${host.name}: is waited for: ${trouble}`);
    }
    await Bun.sleep(POLL_MS);
  }
  const why = trouble === undefined ? "" : `: ${trouble}`;
  throw new ClusterError("deadline", `${what} within ${BACK_WITHIN_MS / 60_000} min${why}`);
}

/** Managers are only taken away while the others can do without. */
async function mayLeave({ api }: Site, host: Surveyed): Promise<void> {
  await until(host, "the managers were not complete", async () => {
    const managers = (await listNodes(api)).filter(({ role }) => role === "manager");
    const problem = quorumProblem(managers, host.id);
    if (problem !== undefined) throw new ClusterError("unavailable", problem);
    return true;
  });
}

async function untilIn({ api }: Site, host: Surveyed): Promise<void> {
  await until(host, "the managers do not see it", async () => {
    const node = (await listNodes(api)).find(({ id }) => id === host.id);
    return node?.state === "ready" && (host.role === "worker" || node.isReachable);
  });
}
