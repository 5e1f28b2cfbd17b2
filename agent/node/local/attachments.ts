/**
 * Manages the overlay network addresses (attachments) of standalone containers on this node. It requests them from the
 * leader and releases the unused ones.
 *
 * - Nothing is persisted here. The leader sends the addresses in the node's assignments, as endpoints without a
 *   service.
 * - An address is in use while any container, running or stopped, is configured with it.
 * - A container that is being created has GRACE_MS to appear before its address counts as unused.
 * - On a cluster network with a node-local driver, all standalone containers share one attachment.
 */
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import { DETACH_MAX } from "../../../net/rpc/limits.ts";
import { createEngine } from "../../platform/engine/client.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { TASK_ID_LABEL } from "../../platform/host/engine-labels.ts";
import type { ResolvConfs } from "./resolv-confs.ts";

const CHECK_PERIOD_MS = 20_000;
const GRACE_MS = 60_000;
/**
 * Delay between a container's removal and the check for unused addresses, so that one check covers several removals.
 */
const REMOVAL_CHECK_DELAY_MS = 200;
const RPC_TIMEOUT_MS = 10_000;
/**
 * How long to keep retrying when a requested static IP address is in use. The address may belong to a container that
 * was just removed, possibly on another node. Such an address is released shortly afterwards.
 */
const RELEASE_WAIT_MS = 3_000;
const RELEASE_POLL_MS = 150;

type Ask = <M extends "attach" | "detach">(
  method: M,
  params: RpcMethods[M]["params"],
  timeoutMs: number,
) => Promise<RpcMethods[M]["result"]>;

export type Attachments = {
  /**
   * Allocates an overlay network address for a standalone container.
   * @throws {ClusterError} with code `unavailable` if there is no leader. For other errors, see `planAttachment` in
   * core/allocator/attachments.ts.
   */
  attach(request: RpcMethods["attach"]["params"]): Promise<RpcMethods["attach"]["result"]>;
  /** Call after trying to create the container for attachment `id`. If `isMade` is false, the address is released. */
  settle(id: string, isMade: boolean): void;
  /** Schedules a check for unused addresses, after a container was removed or disconnected. */
  containerGone(): void;
  take(message: AssignmentsMessage): void;
  stop(): void;
};

/** Starts managing the overlay addresses of this node's standalone containers. `ask` sends a request to the leader. */
export function startAttachments(options: {
  nodeId: () => string | undefined;
  engineSocket: string;
  ask: Ask;
  log: Logger;
  resolvConfs: ResolvConfs;
  checkPeriodMs?: number;
  graceMs?: number;
}): Attachments {
  const { log, resolvConfs, graceMs = GRACE_MS } = options;
  /**
   * This node's network attachments for standalone containers, by their key in the leader's assignments. `use`
   * identifies the resource that a container holds: the attachment's IP address, or the network ID if the network has a
   * node-local driver.
   */
  const assigned = new Map<string, { id: string; use: string }>();
  const usages = new Map<string, AttachmentUsage>();
  /** Returns the attachment's usage record, creating it on first use. */
  const usageOf = (id: string): AttachmentUsage => {
    const existing = usages.get(id);
    if (existing) return existing;
    const usage = {
      isShared: false,
      pendingCreates: 0,
      isMade: false,
      changedMs: performance.now(),
    };
    usages.set(id, usage);
    return usage;
  };
  /**
   * The number of attach requests in flight. Attachments that several containers share are not released during these
   * requests, because a request may be about to reuse one.
   */
  let attachesInFlight = 0;
  /** Resolves when the last detach request has finished. Never rejects. */
  let pendingDetach = Promise.resolve();

  const release = async () => {
    if (assigned.size === 0) return;
    const listedAtMs = performance.now();
    const used = await resourcesInUse(options.engineSocket);
    resolvConfs.sweep(({ attachmentId, path }) => {
      const { pendingCreates = 0, changedMs = 0 } = usages.get(attachmentId) ?? {};
      return used.has(path) || pendingCreates > 0 || changedMs > listedAtMs;
    });
    const isFree = ({ id, use }: { id: string; use: string }) => {
      const usage = usageOf(id);
      if (used.has(use)) usage.isMade = true;
      // Keep attachments that changed after the engine was queried, because its response does not reflect them.
      if (used.has(use) || usage.changedMs > listedAtMs || (usage.isShared && attachesInFlight > 0))
        return false;
      const isGone = usage.isMade && usage.pendingCreates === 0;
      return isGone || listedAtMs - usage.changedMs >= graceMs;
    };
    const free = [...assigned.values()].filter(isFree).slice(0, DETACH_MAX);
    if (free.length === 0) return;
    const detach = options.ask("detach", { ids: free.map(({ id }) => id) }, RPC_TIMEOUT_MS);
    pendingDetach = detach.then(
      () => {},
      () => {},
    );
    await detach;
    log.info(
      { addresses: free.map(({ use }) => use) },
      "Released overlay network IP addresses that this node's standalone containers no longer use",
    );
  };
  const logReleaseFailure = (error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    log.debug(
      { err: error.message },
      "Failed to release overlay network IP addresses that this node's standalone containers no longer use; will retry",
    );
  };
  let isReleasing = false;
  const check = () => {
    if (isReleasing) return;
    isReleasing = true;
    release()
      .catch(logReleaseFailure)
      .finally(() => {
        isReleasing = false;
      });
  };
  const timer = setInterval(check, options.checkPeriodMs ?? CHECK_PERIOD_MS);
  timer.unref();
  let checkTimer: Timer | undefined;
  const checkSoon = () => {
    if (assigned.size === 0) return;
    checkTimer ??= setTimeout(() => {
      checkTimer = undefined;
      check();
    }, REMOVAL_CHECK_DELAY_MS);
  };

  const requestAddress: Attachments["attach"] = async (request) => {
    const deadlineMs = performance.now() + RELEASE_WAIT_MS;
    for (;;) {
      try {
        return await options.ask("attach", request, RPC_TIMEOUT_MS);
      } catch (error) {
        const isTaken = error instanceof ClusterError && error.code === "failed-precondition";
        if (!isTaken || request.address === undefined || performance.now() > deadlineMs)
          throw error;
      }
      check();
      await Bun.sleep(RELEASE_POLL_MS);
    }
  };

  return {
    attach: async (request) => {
      attachesInFlight += 1;
      try {
        // Wait for any detach request in flight. Several containers can share one attachment, so the detach could
        // remove the same attachment that this request is about to receive.
        await pendingDetach;
        const attachment = await requestAddress(request);
        const usage = usageOf(attachment.id);
        usage.isShared = attachment.address === "";
        usage.pendingCreates += 1;
        usage.changedMs = performance.now();
        return attachment;
      } finally {
        attachesInFlight -= 1;
      }
    },
    settle: (id, isMade) => {
      const usage = usageOf(id);
      usage.pendingCreates = Math.max(0, usage.pendingCreates - 1);
      usage.changedMs = performance.now();
      if (!isMade) resolvConfs.remove(id);
      if (isMade || usage.isShared) {
        usage.isMade = true;
        if (!isMade) checkSoon();
      } else options.ask("detach", { ids: [id] }, RPC_TIMEOUT_MS).catch(logReleaseFailure);
    },
    containerGone: checkSoon,
    take: ({ type, put, removed }) => {
      if (type === "complete") assigned.clear();
      for (const key of removed) {
        usages.delete(assigned.get(key)?.id ?? "");
        assigned.delete(key);
      }
      for (const { key, kind, body } of put) {
        if (kind !== "endpoint" || body.serviceId !== "" || body.nodeId !== options.nodeId())
          continue;
        const use = body.addresses[0]?.address ?? body.localNetworkId ?? "";
        assigned.set(key, { id: body.taskId, use });
        if (body.localNetworkId !== undefined) usageOf(body.taskId).isShared = true;
        else usageOf(body.taskId);
      }
      if (type !== "complete") return;
      const ids = new Set([...assigned.values()].map(({ id }) => id));
      for (const [id, { pendingCreates }] of usages)
        if (!ids.has(id) && pendingCreates === 0) usages.delete(id);
      // The complete list arrives after this agent restarts. Containers may have been removed while the agent was down,
      // so look for unused addresses to release.
      checkSoon();
    },
    stop: () => {
      clearInterval(timer);
      clearTimeout(checkTimer);
    },
  };
}

/** What this process knows about the containers that use an attachment. */
type AttachmentUsage = {
  /**
   * True if the network has a node-local driver, in which case all standalone containers on it share this attachment.
   */
  isShared: boolean;
  /** Number of containers being created with this attachment. */
  pendingCreates: number;
  /**
   * True once a container has used the attachment. When that container is gone, the attachment is released without a
   * grace period.
   */
  isMade: boolean;
  /**
   * When the attachment was last requested, or when the creation of a container that uses it last finished. The time is
   * from `performance.now()`.
   */
  changedMs: number;
};

type EngineContainer = {
  Mounts?: { Source?: string }[];
  Labels?: Record<string, string>;
  NetworkSettings?: {
    Networks?: Record<
      string,
      { NetworkID?: string; IPAddress?: string; IPAMConfig?: { IPv4Address?: string } | null }
    >;
  };
};
type EngineNetwork = { Id: string; Name: string; Labels?: Record<string, string> | null };

/**
 * Returns, as one set, the resources that the engine's containers use: their IP addresses, their mount sources, and the
 * IDs of the cluster networks that have standalone containers.
 */
async function resourcesInUse(engineSocket: string): Promise<Set<string>> {
  const engine = createEngine(engineSocket);
  const containers = (await engine.getJson("/containers/json?all=1")) as EngineContainer[];
  const networks = (await engine.getJson("/networks")) as EngineNetwork[];
  const uses = new Set<string>();
  const clusterIds = new Map<string, string>();
  for (const { Id, Name, Labels } of networks) {
    const clusterId = Labels?.[NETWORK_ID_LABEL];
    // A container that has never started refers to its network only by name.
    if (clusterId !== undefined) clusterIds.set(Id, clusterId).set(Name, clusterId);
  }
  for (const { Labels, Mounts, NetworkSettings } of containers) {
    for (const { Source } of Mounts ?? []) uses.add(Source ?? "");
    for (const [name, endpoint] of Object.entries(NetworkSettings?.Networks ?? {})) {
      uses.add(endpoint.IPAddress ?? "").add(endpoint.IPAMConfig?.IPv4Address ?? "");
      const clusterId = clusterIds.get(endpoint.NetworkID ?? "") ?? clusterIds.get(name);
      if (clusterId !== undefined && Labels?.[TASK_ID_LABEL] === undefined) uses.add(clusterId);
    }
  }
  return uses;
}
