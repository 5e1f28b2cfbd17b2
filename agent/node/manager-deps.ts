/**
 * The production implementation of the dependencies that a manager needs (lifecycle/context.ts): its threads, RPC port
 * and background services.
 */
import { join } from "node:path";
import { startRpcServer } from "../../net/rpc/server.ts";
import { DEFAULT_RPC_PORT, parseHostPort } from "../platform/host/address.ts";
import { ballastPathOf } from "../manager/disk-space.ts";
import { watchManagerDisk } from "../manager/manager-disk.ts";
import { type ManagerRpc, managerRpc } from "../manager/manager-handlers.ts";
import { type Manager, startManager } from "../manager/manager.ts";
import { explainTakenPort } from "../manager/taken-port.ts";
import type { SignCertificate } from "../platform/sealing/identity-signer.ts";
import { loadStorageKey } from "../platform/sealing/storage-key.ts";
import { startManagerServices } from "./manager-services.ts";
import { textOf } from "./report-bug.ts";
import type { LifecycleDeps, ThreadsOptions } from "./lifecycle/context.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { Member } from "./lifecycle/state.ts";

export type ManagerDeps = Pick<
  LifecycleDeps,
  "startThreads" | "serve" | "startServices" | "listen"
>;

export function createManagerDeps(host: NodeHost, sign: SignCertificate): ManagerDeps {
  const { options, vault, doctor } = host;
  const { log, random } = options;
  return {
    startThreads: (member, deps) => startThreads(host, member, deps),
    serve: (_life, member, manager) => {
      const { bootstrap } = options;
      const { nodeId } = member.identity;
      const rpc: ManagerRpc = managerRpc({
        manager,
        nodeId,
        log: log.child({ component: "rpc" }),
        random,
        vault,
        sign,
        ...(bootstrap ? { form: bootstrap.answer } : {}),
        netDoctor: async (ref) => {
          const { createDoctorRouter } = await import("../features/monitoring/doctor/ask.ts");
          const parts = { manager, rpc, pool: member.pool };
          return createDoctorRouter({ doctor, nodeId, manager: parts }).examineAll(parts, ref);
        },
      });
      return rpc;
    },
    startServices: (life, member, parts) => startManagerServices(life, host, member, parts),
    listen: async ({ identity, tls }, deps) => {
      const { host: address, port } = parseHostPort(
        identity.listenAddr,
        "ListenAddr",
        DEFAULT_RPC_PORT,
      );
      try {
        return await startRpcServer({
          ...deps,
          host: address,
          port,
          tls,
          clusterId: identity.clusterId,
          onError: (where, error) =>
            log.warn(
              { where, err: textOf(error) },
              "This manager's RPC server failed to handle a connection or request from another node",
            ),
        });
      } catch (error) {
        throw await explainTakenPort(error, options.engineSocket);
      }
    },
  };
}

async function startThreads(host: NodeHost, member: Member, deps: ThreadsOptions) {
  const { options, dataDir, lock, reseal } = host;
  const { log } = options;
  lock.finishKeyChange(() => reseal(member.tls));
  let manager: Manager | undefined;
  // Start the disk monitor first, because the threads may hit a full disk during startup.
  const disk = watchManagerDisk({ dataDir, manager: () => manager, log });
  try {
    manager = await startManager(
      {
        ...deps,
        dataDir,
        storageKey: loadStorageKey(dataDir, lock.files),
        log: log.child({ component: "manager" }),
        tls: member.tls,
        onDiskFull: disk.writerWaits,
        ballastPath: ballastPathOf(join(dataDir, "raft")),
        onCrash: (name, code, error) =>
          options.fatal(`The ${name} worker thread exited unexpectedly`, {
            code,
            err: error?.stack,
          }),
      },
      options.spawn,
    );
  } catch (error) {
    disk.stop();
    throw error;
  }
  const started = manager;
  started.setDiskSpace(disk.space());
  return {
    manager: started,
    disk,
    stop: async () => {
      disk.stop();
      await started.stop();
    },
  };
}
