/** Chooses a manager that responds, among those that are known for the selected endpoint. See DESIGN.md. */
import { z } from "zod";
import { ClusterError, reasonOf, refusal } from "../../core/errors.ts";
import { parseJson } from "../../core/parse-json.ts";
import { type ApiClient, createClusterApi, messageOf, textOf } from "./api-client.ts";
import type { Env } from "./docker-config.ts";
import { addressOf, type RemoteTarget, targetAt } from "./endpoint.ts";
import {
  type KnownCluster,
  knownClustersPath,
  readKnownClusters,
  saveKnownCluster,
  withHosts,
} from "./known-managers.ts";
import { LOGIN_REFUSED } from "./ssh.ts";

/** A dead host drops packets, so the others are tried long before its connection times out. */
const HEAD_START_MS = 3_000;

/** The TLS library's codes for a server certificate that it does not accept. */
const UNTRUSTED_CODE = /CERT|ISSUER|LEAF_SIGNATURE|^INVALID_(?:CA|PURPOSE)$/;

/** A host that refuses the login or has another identity is not lost, and may belong to another cluster by now. */
const isRefusal = ({ message, cause }: ClusterError) =>
  LOGIN_REFUSED.test(message) ||
  UNTRUSTED_CODE.test((cause as { code?: string } | undefined)?.code ?? "");

const statusSchema = z.object({
  node: z.object({
    clusterId: z.string().optional(),
    nodeId: z.string().optional(),
    isManager: z.boolean(),
    managers: z.array(z.object({ nodeId: z.string(), addr: z.string() })),
    leaderLostMs: z.number().optional(),
  }),
});
type NodeStatus = z.output<typeof statusSchema>["node"];
/** `node` is undefined if the server is no shoal agent, or refuses the user. The command's own request reports that. */
type Answer = { target: RemoteTarget; api: ApiClient; node: NodeStatus | undefined };

export type FailoverClient = ApiClient & { readonly target: RemoteTarget };
export type FailoverOptions = {
  env: Env;
  /** Called when the client turns to another manager. */
  onSwitch(reason: string, name: string): void;
  /** Called if the chosen manager has no leader. */
  onStale?(message: string): void;
  /** Turn to the remembered cluster if the selected host has left it for another, instead of refusing. */
  staysInCluster?: boolean;
  headStartMs?: number;
};

/**
 * @throws {ClusterError} with code `unavailable` if neither the endpoint nor another known manager responds, or
 * `failed-precondition` if the endpoint has left a cluster that still runs for another.
 */
export async function connectToManager(
  selected: RemoteTarget,
  options: FailoverOptions,
): Promise<FailoverClient> {
  const { env, headStartMs = HEAD_START_MS } = options;
  let known = readKnownClusters(env).find(({ hosts }) =>
    hosts.some((it) => it.address === addressOf(selected)),
  );
  const apis = new Map<string, ApiClient>();

  const ask = async (target: RemoteTarget, signal: AbortSignal): Promise<Answer> => {
    const api = apis.getOrInsertComputed(addressOf(target), () => createClusterApi(target));
    const response = await api.call("/shoal/v1/status", { signal });
    const text = await textOf(response);
    if (response.status === 503) throw new ClusterError("unavailable", messageOf(text));
    return { target, api, node: statusSchema.safeParse(parseJson(text)).data?.node };
  };

  /**
   * Resolves with the first other manager that proves its identity and has a leader. Unless `needsLeader`, one without
   * a leader will do if no better one follows soon. `failures` receives the reasons against the rest.
   */
  const askOthers = (
    first: RemoteTarget,
    needsLeader: boolean,
    signal: AbortSignal,
    failures: string[],
  ) => {
    const others =
      known?.hosts.filter((it) => it.isManager && it.address !== addressOf(first)) ?? [];
    let leaderless: Answer | undefined;
    const late = Promise.withResolvers<undefined>();
    const answers = others.map(async ({ address, nodeId }) => {
      const answer = await ask(targetAt(address, selected), signal);
      const { node } = answer;
      // A cluster that was restored from a backup, such as a rehearsal, has the same ID but other nodes.
      const isSame = node?.nodeId === nodeId && node.clusterId === known?.clusterId;
      if (isSame && node.isManager) {
        if (node.leaderLostMs === undefined) return answer;
        // A manager that is cut off has nothing else to do, and often answers first.
        if (!needsLeader && !leaderless) {
          leaderless = answer;
          const timer = setTimeout(late.resolve, headStartMs);
          signal.addEventListener("abort", () => clearTimeout(timer));
        }
      }
      throw new ClusterError("unavailable", `${address} is not a working manager of the cluster`);
    });
    const best = Promise.any(answers).catch(({ errors }: AggregateError) => {
      failures.push(...errors.map(reasonOf));
      return undefined;
    });
    return Promise.race([best, late.promise]).then((it) => it ?? leaderless);
  };

  const choose = async (first: RemoteTarget, before?: NodeStatus): Promise<Answer> => {
    const done = new AbortController();
    const own = ask(first, done.signal)
      .then((it) => requireSame(it, before))
      .catch((error: unknown) => (error instanceof ClusterError ? error : Promise.reject(error)));
    const late = Promise.withResolvers<undefined>();
    const timer = setTimeout(late.resolve, headStartMs);
    try {
      const early = await Promise.race([own, late.promise]);
      if (early instanceof ClusterError && isRefusal(early)) throw early;
      const hasAnswered = early !== undefined && !(early instanceof ClusterError);
      if (hasAnswered && !problemOf(early, known)) return early;
      const failures: string[] = [];
      const other = askOthers(first, hasAnswered, done.signal, failures);
      const working = own.then((it) =>
        (it instanceof ClusterError ? !isRefusal(it) : problemOf(it, known)) ? other : it,
      );
      // A host that the cluster no longer lists may be in another one, and merely slow.
      const ownId = known?.hosts.find((it) => it.address === addressOf(first))?.nodeId;
      const standIn = other.then((it) =>
        it?.node?.managers.some(({ nodeId }) => nodeId === ownId) ? it : working,
      );
      const answer = (await Promise.race([standIn, working])) ?? (await own);
      if (answer instanceof ClusterError) throw withFailures(answer, failures);
      const reason = hasAnswered
        ? problemOf(early, known)
        : (early?.message ??
          `${addressOf(first)} has not responded within ${headStartMs / 1_000} s`);
      if (answer.target !== first) options.onSwitch(reason ?? "", answer.api.name);
      return answer;
    } finally {
      clearTimeout(timer);
      done.abort();
    }
  };

  let current = await choose(selected);
  if (known && current.node?.isManager && !isInCluster(current.node, known)) {
    // A user who has relied on stand-ins may not know that the selected host was reused.
    const done = new AbortController();
    const former = await askOthers(selected, false, done.signal, []).finally(() => done.abort());
    if (former) {
      const reason = `${current.api.name} is now in another cluster`;
      if (!options.staysInCluster)
        throw refusal(
          `${reason}, and its former cluster still runs at ${addressOf(former.target)}. To stay with the former cluster, select that address or run "shoal cluster repoint". To use the new one, delete ${knownClustersPath(env)}`,
        );
      options.onSwitch(reason, former.api.name);
      current = former;
    }
  }
  if (current.node?.leaderLostMs !== undefined) options.onStale?.(staleText(current.api));
  const learned = learn(known, current);
  if (learned && (known ?? learned.hosts.length > 1) && !Bun.deepEquals(learned, known))
    saveKnownCluster(learned, env);
  known = learned ?? known;

  let replaced: ClusterError | undefined;
  const api = () => {
    if (replaced) throw replaced;
    return current.api;
  };
  let reconnecting: Promise<void> | undefined;
  const reconnect = async () => {
    try {
      current = await choose(current.target, current.node);
      replaced = undefined;
    } catch (error) {
      // The caller's next request fails with the same error.
      if (!(error instanceof ClusterError)) throw error;
      if (error.code === "failed-precondition") replaced = error;
    } finally {
      reconnecting = undefined;
    }
  };
  return {
    get name() {
      return current.api.name;
    },
    get target() {
      return current.target;
    },
    call: async (...args) => api().call(...args),
    json: async (...args) => api().json(...args),
    request: async (...args) => api().request(...args),
    hijack: async (...args) => api().hijack(...args),
    openConnection: () => api().openConnection(),
    reconnect: () => (reconnecting ??= reconnect()),
  };
}

function withFailures(error: ClusterError, failures: string[]): ClusterError {
  if (failures.length === 0) return error;
  const lines = [
    error.message,
    "No other manager can be used:",
    ...failures.map((it) => `- ${it}`),
  ];
  return new ClusterError(error.code, lines.join("\n"), { details: error.details, cause: error });
}

const staleText = ({ name }: ApiClient) =>
  `${name} has no leader, so its view of the cluster may be outdated: see "shoal alerts"`;

/** A manager without a leader still answers reads, from its last state. Returns the error for that case. */
export async function staleness(api: ApiClient): Promise<ClusterError | undefined> {
  const { node } = statusSchema.safeParse(await api.json("/shoal/v1/status")).data ?? {};
  return node?.leaderLostMs === undefined
    ? undefined
    : new ClusterError("unavailable", staleText(api));
}

/** A command that has begun in one cluster must not take its result from another. */
function requireSame(answer: Answer, before: NodeStatus | undefined): Answer {
  const { nodeId } = answer.node ?? {};
  if (nodeId === undefined || nodeId === (before?.nodeId ?? nodeId)) return answer;
  throw refusal(
    `${answer.api.name} has left its cluster during the command: check which cluster you have selected`,
  );
}

/** Returns why another manager would serve better. None replaces a host that is now in another cluster. */
function problemOf({ api, node }: Answer, known: KnownCluster | undefined): string | undefined {
  if (!node || (node.clusterId ?? known?.clusterId) !== known?.clusterId) return undefined;
  // A node that the client has never seen may belong to a restored copy of the cluster.
  if (node.nodeId !== undefined && !known?.hosts.some((it) => it.nodeId === node.nodeId))
    return undefined;
  if (!node.isManager) return `${api.name} is not an active manager`;
  return node.leaderLostMs === undefined ? undefined : `${api.name} has no leader`;
}

/** A restored copy of a cluster has its ID, but none of its nodes. */
function isInCluster({ clusterId, nodeId, managers }: NodeStatus, known: KnownCluster): boolean {
  const nodeIds = new Set([nodeId, ...managers.map((it) => it.nodeId)]);
  return clusterId === known.clusterId && known.hosts.some((it) => nodeIds.has(it.nodeId));
}

/** Returns what is known after a manager's answer. */
function learn(
  known: KnownCluster | undefined,
  { target, node }: Answer,
): KnownCluster | undefined {
  const { clusterId, nodeId, managers = [] } = node ?? {};
  if (!node?.isManager || clusterId === undefined || nodeId === undefined) return undefined;
  const addresses = new Map(managers.map((it) => [it.nodeId, it.addr.replace(/:\d+$/, "")]));
  const isSame = known !== undefined && isInCluster(node, known);
  // A former manager stays, because a context may still point to it.
  let cluster: KnownCluster = { clusterId, hosts: isSame ? known.hosts : [] };
  const set = (id: string, address: string, isGiven: boolean) => {
    const old = cluster.hosts.find((it) => it.nodeId === id);
    if (old?.address !== address && (isGiven || !old?.isGiven))
      cluster = withHosts(cluster, [{ nodeId: id, address, isManager: true, isGiven }]);
  };
  for (const [id, host] of addresses)
    if (id !== nodeId) set(id, addressOf({ ...target, host }), false);
  set(nodeId, addressOf(target), true);
  const hosts = cluster.hosts.map((it) => ({
    ...it,
    isManager: it.nodeId === nodeId || addresses.has(it.nodeId),
  }));
  return { clusterId, hosts };
}
