/**
 * Implements the node lifecycle's dependencies (lifecycle/context.ts) for a real host. The manager-only dependencies
 * are in manager-deps.ts.
 */
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import { boundDescription } from "../../core/objects/node-description.ts";
import { KNOWN_KINDS } from "../../core/objects/node.ts";
import { clusterLevel, OWN_LEVEL } from "../../core/store/levels.ts";
import { clusterTimeMs, type TlsIdentity } from "../../net/pki/identity.ts";
import { readCertificate, tlsInfo } from "../../net/pki/read.ts";
import { savePki } from "../../net/pki/store.ts";
import { createPool } from "../../net/rpc/pool.ts";
import { RELAY_QUEUE_BYTES_MAX } from "../../net/rpc/relay.ts";
import { describeAddresses, orNothing } from "../platform/host/address.ts";
import { saveIdentity } from "../platform/host/identity.ts";
import { serveOver } from "../features/monitoring/logs/legacy-notes.ts";
import { serveLogs } from "../features/monitoring/logs/protocol.ts";
import { serveQueries } from "../manager/ask-nodes.ts";
import { createDataKeyController } from "../manager/data-key-controller.ts";
import { clearForRebuild, isRebuildPending, putLogAside } from "../manager/rebuild.ts";
import { dialManager, streamHandlers } from "../platform/streams/streams.ts";
import { createCertificateSigner } from "../platform/sealing/identity-signer.ts";
import { removeManagerData, removeManagerState } from "./lifecycle/demote.ts";
import { createCertificateRenewer } from "./identity/renewal.ts";
import type { LifecycleState, LifecycleDeps, NodeFiles } from "./lifecycle/context.ts";
import type { ManagerDeps } from "./manager-deps.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import { identityOf, managerOf, type Member } from "./lifecycle/state.ts";
import { queryHandlers } from "./query-handlers.ts";
import { reportBug } from "./report-bug.ts";

/** Initial timeout for connecting to a manager. It is short, so that a dead manager is skipped quickly. */
export const CONNECT_TIMEOUT_MS = 2_000;
/** Maximum connect timeout. Over a satellite link the handshake takes three round trips of 600 ms each. */
const CONNECT_TIMEOUT_MS_MAX = 8_000;
/** The maximum number of manager addresses for which a longer connect timeout is remembered. */
const SLOW_ADDRESSES_MAX = 64;

export function createHostDeps(host: NodeHost, now: LifecycleState): LifecycleDeps {
  const { vault } = host;
  const { log } = host.options;
  const tls = () => (now.state.type === "member" ? now.state.tls : undefined);
  const withAdaptiveTimeout = createAdaptiveTimeout();
  const sign = createCertificateSigner({
    vault,
    tls,
    log,
    nowMs: () => clusterTimeMs(tls()?.clock),
  });
  /**
   * The manager-only dependencies. They are imported when a manager's threads first start, so that worker nodes never
   * load the module.
   */
  let managerDeps: ManagerDeps | undefined;
  const requireManagerDeps = (): ManagerDeps => {
    assert(managerDeps !== undefined, "A manager's threads start before its other parts");
    return managerDeps;
  };
  return {
    files: nodeFiles(host),
    levels: { max: OWN_LEVEL, of: clusterLevel },
    readCertificate: ({ certificatePem }) => readCertificate(certificatePem),
    createCertificateRenewer,
    sign,
    createDataKeyController: (deps) => createDataKeyController({ ...deps, vault }),
    createPool: (deps) => createPool({ ...deps, connect: host.clock.connect }),
    connect: async (member, addr) => {
      const connection = await withAdaptiveTimeout(addr, (timeoutMs) =>
        host.clock.connect({
          addr,
          tls: member.tls,
          timeoutMs,
          expectRole: "manager",
          // A manager may relay other nodes' sessions to the leader over this connection, so it needs a larger send
          // queue.
          ...(managerOf(member) ? { queueBytesMax: RELAY_QUEUE_BYTES_MAX } : {}),
          handlers: sessionHandlers(host, now, member),
          onHandlerError: (where, error) => reportBug(host, where, error),
        }),
      );
      serveOver(connection, host.logSource.open);
      return connection;
    },
    describe: (member) => describe(host, member),
    onAssignments: (message) => {
      host.attachments.take(message);
      host.attachmentNames.take(message);
      host.encryption.take(message);
      host.imageCleanup.take(message);
      host.revocations.take(message);
      if (message.type === "complete") host.volumes.sessionOpened();
    },
    startThreads: async (member, deps) => {
      const { createManagerDeps } = await import("./manager-deps.ts");
      managerDeps ??= createManagerDeps(host, sign);
      return managerDeps.startThreads(member, deps);
    },
    serve: (...args) => requireManagerDeps().serve(...args),
    startServices: (...args) => requireManagerDeps().startServices(...args),
    listen: (...args) => requireManagerDeps().listen(...args),
  };
}

/**
 * Returns a function that connects to an address with a timeout. Each time a connection attempt times out, the timeout
 * for that address doubles, up to CONNECT_TIMEOUT_MS_MAX.
 */
export function createAdaptiveTimeout() {
  const timeouts = new Map<string, number>();
  return async <T>(addr: string, connect: (timeoutMs: number) => Promise<T>): Promise<T> => {
    const timeoutMs = timeouts.get(addr) ?? CONNECT_TIMEOUT_MS;
    try {
      return await connect(timeoutMs);
    } catch (error) {
      if (error instanceof ClusterError && error.code === "deadline") {
        if (timeouts.size >= SLOW_ADDRESSES_MAX) timeouts.clear();
        timeouts.set(addr, Math.min(CONNECT_TIMEOUT_MS_MAX, timeoutMs * 2));
      }
      throw error;
    }
  };
}

/** Returns the RPC handlers that the leader can call over the node's session. */
function sessionHandlers(host: NodeHost, now: LifecycleState, member: Member) {
  const managerIds = () => {
    const identity = identityOf(now.state);
    // Return no managers if the node has left the cluster since this session was opened. Comparing IDs also detects a
    // node that has left and joined again, because it then has a new ID.
    if (identity?.nodeId !== member.identity.nodeId) return undefined;
    return identity.managers.map(({ nodeId }) => nodeId);
  };
  return {
    ...serveQueries(queryHandlers(host, member)),
    ...streamHandlers(async (request) => {
      const moves =
        request.protocol === "volume-move" ? await import("./volume-moves.ts") : undefined;
      const images = request.protocol === "images" ? await host.images.get() : undefined;
      return dialManager(
        request,
        member.tls,
        {
          http: host.options.serveLine,
          logs: (socket) => serveLogs(socket, host.logSource.open),
          "volume-move": moves && ((socket) => moves.serveMoveStream(host, member, socket)),
          images: images?.serveStream,
        },
        { managerIds },
      );
    }),
  };
}

function nodeFiles({ dataDir, lock, vault, reseal }: NodeHost): NodeFiles {
  return {
    saveIdentity: (identity) => saveIdentity(dataDir, identity),
    saveCertificate: (tls: TlsIdentity, role) => {
      if (role === "manager") lock.ensureKey();
      savePki(dataDir, tls, lock.files);
    },
    removeManagerState: () => removeManagerState(dataDir),
    removeManagerData: ({ tls }) =>
      removeManagerData(dataDir, { vault, lock, reseal: () => reseal(tls) }),
    isRebuildPending: () => isRebuildPending(dataDir),
    putLogAside: () => putLogAside(dataDir),
    clearForRebuild: () => clearForRebuild(dataDir),
  };
}

async function describe({ options: { log } }: NodeHost, { identity, local, tls }: Member) {
  const description = await local.describe();
  const addresses = orNothing(() => describeAddresses(identity.advertiseAddr));
  if (!addresses) {
    throw new ClusterError(
      "unavailable",
      "Cannot read this host's addresses, probably because of too many open files: raise the agent's LimitNOFILE",
    );
  }
  const bounded = boundDescription({
    ...description,
    TLSInfo: tlsInfo(tls.caCertificatePem, tls.certificatePem),
    knows: [...KNOWN_KINDS],
    ...addresses,
  });
  if (bounded.firewall !== undefined) log.warn(bounded.firewall);
  if (bounded.cut !== undefined)
    log.warn(
      `This node's description (its labels, plugins and resources) cannot be reported to the managers in full: ${bounded.cut}`,
    );
  return bounded;
}
