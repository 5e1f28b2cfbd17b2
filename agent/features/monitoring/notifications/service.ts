/** Loads and runs the notifier on a manager while the cluster has destinations or silences. */
import type { Change } from "../../../../core/store/action.ts";
import { crash } from "../../../../core/threads/crash.ts";
import type { HealthMonitor } from "../health/monitor.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";

export type NotifierDeps = {
  nodeId: string;
  manager: Pick<
    Manager,
    "status" | "read" | "readLocal" | "propose" | "leaderLost" | "withdrawalReason"
  >;
  vault: Pick<Vault, "open">;
  health(): Promise<Pick<HealthMonitor, "report" | "resume">>;
  nowMs(): number;
  monotonicMs(): number;
  requestTimeoutMs?: number;
  log: Logger;
};

export type NotificationService = {
  /** Call with the applied changes, or without an argument when the whole state was replaced. */
  take(changes?: readonly Change[]): void;
  stop(): void;
};

export function startNotifications(deps: NotifierDeps): NotificationService {
  let running: AbortController | undefined;
  let isStopped = false;
  const halt = () => {
    running?.abort();
    running = undefined;
  };
  const isRelevant = ({ table, kind }: Change) =>
    kind !== "update" && (table === "destination" || table === "silence");

  return {
    take: (changes) => {
      if (isStopped || (changes && !changes.some(isRelevant))) return;
      const isNeeded = deps.manager.readLocal(
        (view) => view.destinations().length > 0 || view.silences().length > 0,
      );
      if (!isNeeded) return halt();
      if (running) return;
      running = new AbortController();
      const { signal } = running;
      import("./notifier.ts").then(({ runNotifier }) => runNotifier(deps, signal)).catch(crash);
    },
    stop: () => {
      isStopped = true;
      halt();
    },
  };
}
