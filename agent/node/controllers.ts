/** Lists a manager's controllers (manager/controller.ts). */
import { deploymentController } from "../features/deploy/supervisor.ts";
import { certificateController } from "../features/ingress/certificates/leader.ts";
import { confirmationController } from "../features/ingress/routes/confirm.ts";
import { notificationController } from "../features/monitoring/notifications/service.ts";
import { standbyController } from "../features/volumes/standby/controller.ts";
import { autolockController } from "../manager/autolock.ts";
import type { Controller } from "../manager/controller.ts";
import { leaseController } from "../manager/lease-controller.ts";
import { levelController } from "../manager/level-controller.ts";
import { meshKeyController } from "../manager/mesh-keys.ts";
import { operationController } from "../manager/operation-runner.ts";
import { roleController } from "../manager/role-manager.ts";
import type { StateCheck } from "../manager/state-check.ts";
import { imageLoader } from "./backup-wiring.ts";
import type { Lifecycle } from "./lifecycle/context.ts";
import { imageRepairController } from "./lifecycle/image-store.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { ManagerComponents, ManagerServices, Member } from "./lifecycle/state.ts";
import { operationDrivers } from "./operation-drivers.ts";

type Parts = Pick<ManagerComponents, "manager" | "rpc"> &
  Required<Pick<ManagerServices, "methods" | "health">> & {
    stateCheck: StateCheck;
  };

export function listControllers(
  life: Lifecycle,
  host: NodeHost,
  member: Member,
  parts: Parts,
): Controller[] {
  const { manager, methods, health } = parts;
  const { random, exclusive } = life;
  const { vault, lock } = host;
  const { nodeId } = member.identity;
  const { nowMs } = host.clock;
  const notifier = { nodeId, manager, vault, health, nowMs, monotonicMs: () => performance.now() };
  const askProxy = async (id: string) => (await methods.proxies({ nodeId: id })).nodes[0];
  const engine = { socketPath: host.options.engineSocket, loadImage: imageLoader(host) };
  return [
    member.raft.controller,
    autolockController({ manager, lock, vault, exclusive, reseal: () => host.reseal(member.tls) }),
    roleController({ manager, nodeId }),
    levelController({ manager }),
    leaseController({ manager, monotonicMs: notifier.monotonicMs }),
    parts.stateCheck.controller,
    meshKeyController({ manager, vault, random }),
    imageRepairController(manager, host.images),
    operationController({
      manager,
      drivers: operationDrivers(life, host, member, parts),
      // `--force-new-cluster` first cancels the operations, which may have ended without this manager.
      isHeld: () => member.identity.isForcePending === true,
    }),
    standbyController({
      manager,
      random,
      nowMs,
      monotonicMs: () => performance.now(),
      connect: async (term) => {
        const { connectNodes } = await import("./volume-moves.ts");
        return connectNodes(host, member, term, (read) => manager.readLocal(read));
      },
    }),
    deploymentController({ manager, tools: () => ({ random, vault, nowMs: nowMs() }) }),
    certificateController({ nodeId, manager, vault, askProxy, engine, nowMs, random }),
    confirmationController({ manager, askProxies: async () => (await methods.proxies({})).nodes }),
    notificationController("leader", notifier),
    notificationController("manager", notifier),
  ];
}
