/** Runs the certificate duties while this manager leads a cluster with ingress enabled. It loads them on first use. */
import { ClusterError } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { Random } from "../../../../core/random.ts";
import type { Change } from "../../../../core/store/action.ts";
import type { RpcHandlers } from "../../../../net/rpc/server.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";

export type LeaderDeps = {
  manager: Pick<Manager, "status" | "read" | "readLocal" | "propose">;
  vault: Pick<Vault, "seal" | "open">;
  /** The handler gets no argument when the whole state was replaced. Returns a function that unsubscribes. */
  onChanges(handler: (changes?: readonly Change[]) => void): () => void;
  /** Queries one node's proxy. */
  askProxy(
    nodeId: string,
  ): Promise<{ isServing: boolean; acmeThumbprint?: string | undefined } | undefined>;
  nowMs(): UnixMs;
  random: Random;
  log: Logger;
};

export type CertificatesHandler = NonNullable<RpcHandlers["proxy-certificates"]>;

export type CertificateLeader = {
  serve: CertificatesHandler;
  /** Call when the Raft status has changed. */
  checkLeadership(): void;
  stop(): void;
};

export function startCertificateLeader(deps: LeaderDeps): CertificateLeader {
  const { manager } = deps;
  let leaderTerm: number | undefined;
  let running:
    | { abort: AbortController; handler: Promise<CertificatesHandler | undefined> }
    | undefined;
  let isStopped = false;

  const halt = () => {
    running?.abort.abort();
    running = undefined;
  };
  const followSettings = () => {
    if (leaderTerm === undefined || !manager.readLocal((view) => view.cluster()?.ingress))
      return halt();
    if (running) return;
    const abort = new AbortController();
    const handler = import("./duties.ts").then(({ startDuties }) =>
      startDuties(deps, abort.signal),
    );
    running = { abort, handler };
  };
  const checkLeadership = () => {
    const { isLeader, term } = manager.status();
    const current = isLeader && !isStopped ? term : undefined;
    if (current === leaderTerm) return;
    leaderTerm = current;
    halt();
    followSettings();
  };
  const unsubscribe = deps.onChanges((changes) => {
    if (!changes) {
      leaderTerm = undefined;
      halt();
      checkLeadership();
    } else if (changes.some(({ table }) => table === "cluster")) followSettings();
  });

  return {
    serve: async (params, connection) => {
      const handler = await running?.handler;
      if (handler) return handler(params, connection);
      throw new ClusterError(
        "unavailable",
        "This manager is not the leader, or ingress is disabled",
      );
    },
    checkLeadership,
    stop: () => {
      isStopped = true;
      unsubscribe();
      leaderTerm = undefined;
      halt();
    },
  };
}
