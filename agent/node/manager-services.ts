/** Starts a manager's background services: its controllers, the event log, and change notifications for the API. */
import { join } from "node:path";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import { openEventLog } from "../features/monitoring/event-log/event-log.ts";
import { createLogRelay } from "../features/monitoring/logs/legacy-relay.ts";
import { createControllerRunner } from "../manager/controller.ts";
import type { ManagerRpc } from "../manager/manager-handlers.ts";
import type { Manager } from "../manager/manager.ts";
import { createStateCheck } from "../manager/state-check.ts";
import { loadStorageKey } from "../platform/sealing/storage-key.ts";
import { listControllers } from "./controllers.ts";
import { lazyHealthMonitor } from "./health-wiring.ts";
import type { Lifecycle } from "./lifecycle/context.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import { rebuildState } from "./lifecycle/rebuilding.ts";
import type { ManagerServices, ManagerMethods, Member } from "./lifecycle/state.ts";
import { managerMethods } from "./manager-methods.ts";

/**
 * The timeout for fetching the hash of another manager's cluster state. It is long because that manager may first have
 * to apply a backlog of Raft log entries.
 */
const DIGEST_TIMEOUT_MS = 15_000;

export function startManagerServices(
  life: Lifecycle,
  host: NodeHost,
  member: Member,
  { manager, rpc }: { manager: Manager; rpc: ManagerRpc },
): ManagerServices {
  const { log, random } = life;
  const { vault, lock, clusterEvents, specVersions, taskListeners, changeListeners } = host;
  const check = createStateCheck({
    manager,
    nodeId: member.identity.nodeId,
    random,
    ask: ({ nodeId, addr }, method, params) =>
      member.pool.request(nodeId, addr, method, params, { timeoutMs: DIGEST_TIMEOUT_MS }),
    onDiffers: (index) => rebuildState(life, member, index),
    log: log.child({ component: "state-check" }),
  });
  const eventLog = openEventLog({
    dir: join(host.dataDir, "state"),
    storageKey: loadStorageKey(host.dataDir, lock.files),
    events: clusterEvents,
    nowMs: host.clock.nowMs,
  });
  const tasksChanged = () => {
    for (const listener of taskListeners) listener();
  };
  const methods = managerMethods(life, host, member, { manager, rpc });
  const health = lazyHealthMonitor(life, host, member, { manager, methods });
  const controllers = listControllers(life, host, member, {
    manager,
    rpc,
    methods,
    health,
    stateCheck: check,
  });
  const imageSource = async () => (await host.images.get()).manager().source;
  return {
    methods,
    health,
    controllers: createControllerRunner(controllers, { manager, log }),
    handlers: {
      ...check.handlers,
      ...forManagersOnly(methods, rpc),
      ...Object.fromEntries(controllers.flatMap(({ handlers = {} }) => Object.entries(handlers))),
      "image-record": async (params) => (await imageSource())["image-record"](params),
      "image-chunk": async (params) => (await imageSource())["image-chunk"](params),
    },
    logs: createLogRelay({
      sessionOf: rpc.sessionOf,
      isLeader: () => manager.status().isLeader,
      admit: rpc.admitManager,
    }),
    seed: () => {
      manager.readLocal((view) => {
        clusterEvents.seed(view);
        specVersions.seed(view);
      });
      for (const listener of changeListeners) listener();
    },
    take: (output) => {
      check.take(output);
      if (output.type !== "applied") return;
      clusterEvents.take(output.changes);
      eventLog.recordChanges(output.changes);
      for (const listener of changeListeners) listener(output.changes, output.tasks);
      specVersions.take(output.changes);
      if (output.tasks || output.changes.some(({ table }) => table === "service")) tasksChanged();
    },
    clusterChanged: () => {
      vault.setKeyIds(manager.readLocal((view) => view.cluster()?.dataKeys));
    },
    statusChanged: (status) => clusterEvents.takeStatus(status),
    eventLog,
    stop: async () => {
      clusterEvents.clear();
      specVersions.clear();
      tasksChanged();
      for (const listener of changeListeners) listener();
      await eventLog.close();
    },
  };
}

/**
 * Wraps the RPC handlers so that only current managers can call them. A demoted or removed node is rejected, even if it
 * still has a manager's certificate.
 */
function forManagersOnly(methods: ManagerMethods, rpc: ManagerRpc): RpcHandlers {
  const entries = Object.entries(methods).map(([name, handle]) => [
    name,
    async (params: never, connection: RpcConnection) => {
      rpc.admitManager(connection);
      return handle(params);
    },
  ]);
  return Object.fromEntries(entries) as RpcHandlers;
}
