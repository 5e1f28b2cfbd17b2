/**
 * This node's life in a cluster: which steps there are, and in which state each may be taken. What a step does is in a
 * file of its own: lifecycle/init.ts, lifecycle/join.ts, lifecycle/leave.ts, lifecycle/force.ts, lifecycle/resume.ts;
 * what happens without anybody asking in lifecycle/role.ts and lifecycle/rebuilding.ts.
 *
 * 1. Nothing half made: a step that fails before its commit point undoes what it made (lifecycle/enter.ts).
 * 2. The local parts (reconciler, mesh) run from their own journals from the first moment, whether or not a manager can
 *    be reached.
 * 3. What the node is follows what the managers say of it (`settings.role`), never a local wish.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { Farewell } from "../../core/dispatcher/absence.ts";
import { ClusterError } from "../../core/errors.ts";
import { isOtherFormat } from "../../core/other-format.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { loadPki } from "../../net/pki/store.ts";
import { watchAddresses } from "../host/address.ts";
import { loadIdentity, removeIdentity, saveIdentity } from "../host/identity.ts";
import { waitForRoom } from "../manager/manager-disk.ts";
import { logNodeStates } from "../manager/node-log.ts";
import { LOCKED } from "../sealing/lock.ts";
import { createApiPorts } from "./api-deps.ts";
import { reasonToStop } from "./session/shutdown-notice.ts";
import { goOn, stopLife } from "./lifecycle/resume.ts";
import { createHostPorts } from "./host-deps.ts";
import { joinCluster } from "./lifecycle/join.ts";
import { leaveCluster } from "./lifecycle/leave.ts";
import { createLifeCore, type Life } from "./lifecycle/context.ts";
import { endMembership } from "./lifecycle/member.ts";
import {
  createNodeHost,
  type NodeHost,
  type NodeOptions,
  sessionOf,
} from "./lifecycle/node-host.ts";
import { followAddress, withAddress } from "./lifecycle/own-address.ts";
import type { ApiPorts, InitRequest } from "./lifecycle/node-api.ts";
import { ALREADY_IN_SWARM } from "./lifecycle/errors.ts";
import { managerOf, type Waiting } from "./lifecycle/state.ts";
import { missingPart } from "./lifecycle/status.ts";
import { sweepNode } from "./local/sweep.ts";

export type Node = {
  api: ApiPorts;
  /** Goes on as what node.json says. */
  start(): Promise<void>;
  /** `farewell`: absent, the host knows why. */
  stop(farewell?: Farewell): Promise<void>;
  /** What it lacks to take its part in the cluster; undefined while it does, and where people are to act first. */
  missing(): string | undefined;
};

export function createNode(options: NodeOptions): Node {
  const core = createLifeCore(options);
  const { now } = core;
  /** Another version's files, which stay as they are: no step is taken. */
  let refusal: ClusterError | undefined;
  const exclusive = <T>(step: () => Promise<T>): Promise<T> =>
    core.exclusive(async () => {
      if (refusal) throw refusal;
      return step();
    });
  const host = createNodeHost(options, core);
  const life: Life = { ...core, ports: createHostPorts(host, now) };
  logNodeStates({
    events: host.clusterEvents,
    leading: () => {
      const manager = managerOf(now.state)?.manager;
      return manager?.status().isLeader ? manager : undefined;
    },
    log: options.log.child({ component: "nodes" }),
  });
  const addressWatch = watchAddresses(() => sessionOf(now)?.descriptionChanged());
  // An address that the user has given is the user's to change.
  const addressFollower = options.advertiseAddr ? undefined : followAddress(life);
  const enter = <T>(step: () => Promise<T>): Promise<T> =>
    exclusive(async () => {
      if (now.state.type !== "out") throw new ClusterError("unavailable", ALREADY_IN_SWARM);
      return step();
    });
  const api: ApiPorts = createApiPorts(life, host, {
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
    start: () =>
      exclusive(async () => {
        try {
          await start(life, host);
        } catch (error) {
          if (!isOtherFormat(error)) throw error;
          // To end would only have this program started again, and nobody would be told why.
          refusal = new ClusterError("unavailable", `${error.message}. Its containers go on`);
          now.trouble = refusal.message;
          options.log.error(refusal.message);
        }
      }),
    missing: () => refusal?.message ?? missingPart(now, api.localNode()),
    stop: async (farewell) => {
      addressWatch.stop();
      addressFollower?.stop();
      host.attachmentNames.stop();
      host.encryption.stop();
      host.clock.stop();
      await stopLife(life, farewell ? Promise.resolve(farewell) : reasonToStop());
      await host.composeThread.close();
    },
  };
}

/** What founds a cluster is loaded by whoever does so: all other nodes never need it. */
async function init(life: Life, host: NodeHost, request: InitRequest): Promise<string> {
  const { state } = life.now;
  if (state.type === "out") {
    if (!request.ForceNewCluster) {
      const { initCluster } = await import("./lifecycle/init.ts");
      return initCluster(life, host, request);
    }
    throw new ClusterError(
      "failed-precondition",
      "--force-new-cluster needs a manager's state on this node, and there is none: this node is in no swarm",
    );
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

async function start(life: Life, host: NodeHost): Promise<void> {
  const { now, log } = life;
  const { dataDir, lock, options } = host;
  const found = loadIdentity(dataDir);
  if (!found) {
    await sweep(life, host);
    return;
  }
  const { formatVersion: _, ...rest } = found;
  const identity = options.advertiseAddr ? withAddress(rest, options.advertiseAddr) : rest;
  if (identity.advertiseAddr !== rest.advertiseAddr) {
    saveIdentity(dataDir, identity);
    log.warn({ was: rest.advertiseAddr, is: identity.advertiseAddr }, "Address changed");
  }
  now.state = { type: "idle", identity };
  const tls = lock.isLocked() ? undefined : loadTls(host);
  await waitForRoom({
    dataDir,
    isStopping: () => now.isStopping,
    onTrouble: (text) => {
      now.trouble = text;
    },
    log,
  });
  if (now.isStopping) return;
  const waiting = { type: "locked", identity, local: await host.startLocal() } as const;
  now.state = waiting;
  if (tls) await goOnFrom(life, waiting, () => tls);
  else log.warn({ node: identity.nodeId }, LOCKED);
}

/** Goes on with all of its parts. When that fails, those that run on this host go on as before. */
async function goOnFrom(life: Life, waiting: Waiting, load: () => TlsIdentity): Promise<void> {
  const { now } = life;
  try {
    await goOn(life, { identity: waiting.identity, tls: load(), local: waiting.local });
  } catch (error) {
    if (now.state.type === "member") await endMembership(life, now.state);
    now.state = waiting;
    throw error;
  }
}

/** After a join or init that did not reach its commit point, or a leave that passed it. */
async function sweep({ log }: Life, { options, dataDir, vault, lock }: NodeHost): Promise<void> {
  if (existsSync(join(dataDir, "node"))) {
    await sweepNode(options).catch((error: unknown) =>
      log.warn({ err: String(error) }, "Not all of a leave that was cut off could be done"),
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

async function unlock(life: Life, host: NodeHost, unlockKey: Uint8Array): Promise<void> {
  const { now } = life;
  const { lock, vault } = host;
  const locked = now.state;
  if (locked.type !== "locked") throw new ClusterError("name-conflict", "swarm is not locked");
  lock.unlock(unlockKey);
  try {
    await goOnFrom(life, locked, () => {
      vault.load();
      return loadTls(host);
    });
  } catch (error) {
    // The key may be given again.
    lock.close();
    throw error;
  }
}
