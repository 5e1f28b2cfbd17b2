/**
 * The node's lifecycle: which operations exist, and in which state each is allowed. The operations are implemented in
 * lifecycle/.
 *
 * 1. An operation that fails before it has written node.json is rolled back (lifecycle/enter.ts).
 * 2. The reconciler and mesh threads start from their own data on disk, whether or not a manager is reachable.
 * 3. Only the managers decide the node's role (`settings.role`).
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { ShutdownReason } from "../../core/dispatcher/absence.ts";
import { ClusterError } from "../../core/errors.ts";
import { isUnsupportedFormatError } from "../../core/other-format.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { loadPki } from "../../net/pki/store.ts";
import { describeAddresses, watchAddresses } from "../platform/host/address.ts";
import { loadIdentity, removeIdentity, saveIdentity } from "../platform/host/identity.ts";
import { waitForDiskSpace } from "../manager/manager-disk.ts";
import { logNodeStates } from "../manager/node-log.ts";
import { LOCKED } from "../platform/sealing/lock.ts";
import { createApiDeps } from "./api-deps.ts";
import { shutDownTasks } from "./lifecycle/host-shutdown.ts";
import { resumeMember, stopNode } from "./lifecycle/resume.ts";
import { createHostDeps } from "./host-deps.ts";
import { joinCluster } from "./lifecycle/join.ts";
import { leaveCluster } from "./lifecycle/leave.ts";
import { createLifecycleCore, type Lifecycle } from "./lifecycle/context.ts";
import { endMembership } from "./lifecycle/member.ts";
import {
  createNodeHost,
  type NodeHost,
  type NodeOptions,
  sessionOf,
} from "./lifecycle/node-host.ts";
import { followAddress, withAddress } from "./lifecycle/own-address.ts";
import type { ApiDeps, InitRequest } from "./lifecycle/node-api.ts";
import { ALREADY_IN_SWARM } from "./lifecycle/errors.ts";
import { identityOf, managerOf, type LockedState } from "./lifecycle/state.ts";
import { notReadyReason } from "./lifecycle/status.ts";
import { sweepNode } from "./local/sweep.ts";

export type Node = {
  api: ApiDeps;
  revocations: NodeHost["revocations"];
  /** Starts the node. If node.json shows that it belongs to a cluster, the node resumes its role in that cluster. */
  start(): Promise<void>;
  /** Takes the node's tasks out of service and stops them. Call it before `stop` if the host is shutting down. */
  shutDownTasks(): Promise<void>;
  /** Stops the node and reports `reason` to the leader. Containers keep running. */
  stop(reason: ShutdownReason): Promise<void>;
  /**
   * Returns why the node is not fully working. Returns undefined if it is working, or if it is merely waiting for an
   * operator to join or unlock it.
   */
  notReadyReason(): string | undefined;
};

export function createNode(options: NodeOptions): Node {
  const core = createLifecycleCore(options);
  const { now } = core;
  /**
   * The error to report if the data files are in a format that this version does not support. While it is set, every
   * lifecycle operation fails, so that the files stay untouched.
   */
  let formatError: ClusterError | undefined;
  const exclusive = <T>(step: () => Promise<T>): Promise<T> =>
    core.exclusive(async () => {
      if (formatError) throw formatError;
      return step();
    });
  const host = createNodeHost(options, core);
  const life: Lifecycle = { ...core, deps: createHostDeps(host, now) };
  logNodeStates({
    events: host.clusterEvents,
    leading: () => {
      const manager = managerOf(now.state)?.manager;
      return manager?.status().isLeader ? manager : undefined;
    },
    log: options.log.child({ component: "nodes" }),
  });
  const addressWatch = watchAddresses(() => sessionOf(now)?.descriptionChanged(), {
    read: () => describeAddresses(identityOf(now.state)?.advertiseAddr),
  });
  // Follow changes of the host's IP address automatically, unless the user set `--advertise-addr`.
  const addressFollower = options.advertiseAddr ? undefined : followAddress(life);
  const enter = <T>(step: () => Promise<T>): Promise<T> =>
    exclusive(async () => {
      if (now.state.type !== "out") throw new ClusterError("unavailable", ALREADY_IN_SWARM);
      return step();
    });
  const api: ApiDeps = createApiDeps(life, host, {
    init: (request) => exclusive(() => init(life, host, request)),
    join: (request) => enter(() => joinCluster(life, host, request)),
    restore: (request) =>
      enter(async () => {
        const { restoreFromBackup } = await import("./lifecycle/init.ts");
        return restoreFromBackup(life, host, request);
      }),
    leave: ({ force }) =>
      exclusive(() => leaveCluster(life, host, { force, clusterStatus: api.clusterStatus })),
    unlock: (unlockKey) => exclusive(() => unlock(life, host, unlockKey)),
  });
  return {
    api,
    revocations: host.revocations,
    start: () =>
      exclusive(async () => {
        await host.pool.start();
        try {
          await start(life, host);
        } catch (error) {
          if (!isUnsupportedFormatError(error)) throw error;
          // Keep running and report the reason, because exiting would only cause a restart loop.
          formatError = new ClusterError(
            "unavailable",
            `${error.message}. This node's containers keep running`,
          );
          now.blockingError = formatError.message;
          options.log.error(formatError.message);
        }
      }),
    notReadyReason: () => formatError?.message ?? notReadyReason(now, api.localNode()),
    shutDownTasks: () => shutDownTasks(life),
    stop: async (reason) => {
      addressWatch.stop();
      addressFollower?.stop();
      host.attachmentNames.stop();
      host.encryption.stop();
      host.volumes.stop();
      host.pool.stop();
      host.imageCleanup.stop();
      host.images.stop();
      host.clock.stop();
      await stopNode(life, reason);
      await host.composeThread.close();
    },
  };
}

/** Handles `swarm init`. The code is imported on demand, because most nodes never run it. */
async function init(life: Lifecycle, host: NodeHost, request: InitRequest): Promise<string> {
  const { state } = life.now;
  if (state.type === "out") {
    const { initCluster } = await import("./lifecycle/init.ts");
    return initCluster(life, host, request);
  }
  if (request.ForceNewCluster && state.type === "member") {
    const { forceDamaged, forceNewCluster } = await import("./lifecycle/force.ts");
    const { duty } = state;
    if (duty.type === "manager") return forceNewCluster(life, state, duty.parts, request);
    if (duty.type === "rebuilding") return forceDamaged(life, host, state, request);
  }
  const isLocked = request.ForceNewCluster && host.lock.isLocked();
  throw new ClusterError("unavailable", isLocked ? LOCKED : ALREADY_IN_SWARM);
}

async function start(life: Lifecycle, host: NodeHost): Promise<void> {
  const { now, log } = life;
  const { dataDir, lock, options } = host;
  const found = loadIdentity(dataDir);
  if (!found) {
    await cleanUpAfterCrash(life, host);
    return;
  }
  const { formatVersion: _, ...rest } = found;
  const identity = options.advertiseAddr ? withAddress(rest, options.advertiseAddr) : rest;
  if (identity.advertiseAddr !== rest.advertiseAddr) {
    saveIdentity(dataDir, identity);
    log.warn(
      { was: rest.advertiseAddr, is: identity.advertiseAddr },
      "This node's advertised address changed",
    );
  }
  now.state = { type: "idle", identity };
  const tls = lock.isLocked() ? undefined : loadTls(host);
  await waitForDiskSpace({
    dataDir,
    isStopping: () => now.isStopping,
    onTrouble: (text) => {
      now.blockingError = text;
    },
    log,
  });
  if (now.isStopping) return;
  const isManager = tls !== undefined && life.deps.readCertificate(tls).role === "manager";
  const [local] = await Promise.all([host.startLocal(), isManager && loadManagerCode(host)]);
  const waiting = { type: "locked", identity, local } as const;
  now.state = waiting;
  if (tls) await resumeFrom(life, waiting, () => tls);
  else log.warn({ node: identity.nodeId }, LOCKED);
}

/** Loads the manager's code while the mesh thread waits for the kernel, so that the manager starts sooner after it. */
async function loadManagerCode({ options }: NodeHost): Promise<void> {
  options.spawnAhead?.("consensus");
  options.spawnAhead?.("state");
  await import("./manager-deps.ts");
}

/**
 * Starts the manager and the session with the leader. The node's reconciler, mesh and DNS threads must already be
 * running, and they keep running if this fails.
 */
async function resumeFrom(
  life: Lifecycle,
  waiting: LockedState,
  load: () => TlsIdentity,
): Promise<void> {
  const { now } = life;
  try {
    await resumeMember(life, { identity: waiting.identity, tls: load(), local: waiting.local });
  } catch (error) {
    if (now.state.type === "member") await endMembership(life, now.state);
    now.state = waiting;
    throw error;
  }
}

/**
 * Removes leftover files and containers when the agent starts without node.json. They exist if the agent crashed during
 * a join or init before it wrote that file, or during a leave after it deleted the file.
 */
async function cleanUpAfterCrash(
  { log }: Lifecycle,
  { options, dataDir, vault, lock }: NodeHost,
): Promise<void> {
  if (existsSync(join(dataDir, "node"))) {
    await sweepNode(options).catch((error: unknown) =>
      log.warn(
        { err: String(error) },
        "This node was interrupted while leaving the cluster, and the cleanup after its restart failed",
      ),
    );
  }
  removeIdentity(dataDir);
  vault.forget();
  lock.forget();
}

function loadTls({ dataDir, lock, clock }: NodeHost): TlsIdentity {
  const found = loadPki(dataDir, lock.files);
  if (found) return clock.begin(found);
  throw new ClusterError(
    "internal",
    `Cannot start: "${dataDir}/node.json" exists but the certificate in "${dataDir}/pki" does not; restore it, or remove node.json and join again`,
  );
}

async function unlock(life: Lifecycle, host: NodeHost, unlockKey: Uint8Array): Promise<void> {
  const { now } = life;
  const { lock, vault } = host;
  const locked = now.state;
  if (locked.type !== "locked") throw new ClusterError("name-conflict", "swarm is not locked");
  lock.unlock(unlockKey);
  try {
    await resumeFrom(life, locked, () => {
      vault.load();
      return loadTls(host);
    });
  } catch (error) {
    // Lock again, so that the unlock can be retried.
    lock.close();
    throw error;
  }
}
