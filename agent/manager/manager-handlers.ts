/** Assembles a manager's RPC handlers. callers.ts authorizes the callers. */
import type { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import type { NetReport } from "../../net/rpc/methods.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../platform/host/logger.ts";
import {
  createCertificateSigner,
  type SignCertificate,
} from "../platform/sealing/identity-signer.ts";
import type { Vault } from "../platform/sealing/vault.ts";
import { createCallers } from "./callers.ts";
import { type BootstrapResponder, certificateHandlers } from "./identity-handlers.ts";
import { imageHandlers } from "./image-handlers.ts";
import type { Manager } from "./manager.ts";
import { membershipHandlers } from "./membership-handlers.ts";
import { networkHandlers } from "./network-handlers.ts";
import { type NodeSessions, createNodeSessions } from "./session-handlers.ts";
import { createReportGate, type ReportGate } from "./report-gate.ts";
import { volumeHandlers } from "./volume-handlers.ts";

export type ManagerRpc = Omit<NodeSessions, "handlers"> & {
  handlers: RpcHandlers;
  reports: ReportGate;
  onRaftNote(connection: RpcConnection, data: Uint8Array): void;
  /**
   * Checks that the calling node is still a manager.
   * @throws {ClusterError} with code `forbidden` if it is not.
   */
  admitManager(connection: RpcConnection): void;
  /** Creates a `not-leader` error that names the leader, if it is known. */
  notLeader(): ClusterError;
};

export function managerRpc(options: {
  manager: Manager;
  nodeId: NodeId;
  log: Logger;
  random: Random;
  /** Holds the keys that encrypt secrets. Absent in the test simulator, which encrypts nothing. */
  vault?: Vault;
  /** Signs node certificates. By default, the cluster's CA key is used. */
  sign?: SignCertificate;
  /** Responds to hosts that are bootstrapping automatically. Absent if this host has no bootstrap secret. */
  form?: BootstrapResponder;
  /** Runs the network checks on all nodes. Absent in the simulator. */
  netDoctor?(ref?: string): Promise<NetReport>;
}): ManagerRpc {
  const { manager, nodeId, log, random, vault, form, netDoctor } = options;
  const nowMs = () => Date.now();
  const sign = options.sign ?? createCertificateSigner({ log, nowMs, ...(vault ? { vault } : {}) });
  const callers = createCallers(manager, nodeId);
  const managers = () =>
    manager
      .status()
      .members.filter((member) => !member.isLearner)
      .map(({ nodeId: id, addr }) => ({ nodeId: id, addr }));
  const namedManagers = () => {
    const { settled } = manager.status();
    return { managers: managers(), ...(settled ? { named: settled } : {}) };
  };
  const shared = { manager, callers, vault, log, random };
  const { handlers, ...sessions } = createNodeSessions({ ...shared, namedManagers });
  const reports = createReportGate((id) => sessions.sessionOf(id));
  const isConnected = (id: NodeId) => sessions.sessionOf(id) !== undefined;
  return {
    ...sessions,
    reports,
    handlers: {
      ...handlers,
      ...certificateHandlers({ ...shared, managers, sign, form }),
      ...membershipHandlers({ ...shared, nodeId }),
      ...networkHandlers({ ...shared, netDoctor }),
      ...volumeHandlers({ ...shared, isConnected, reports }),
      ...imageHandlers(shared),
    },
    onRaftNote: (connection, data) =>
      manager.receiveRaft(callers.idOf(connection), data, connection.peer.address),
    admitManager: callers.admitManager,
    notLeader: callers.notLeader,
  };
}
