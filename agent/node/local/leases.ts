/** Sends the reconciler's requests for leases to the leader or a standby's node, and answers those of others. */
import { ClusterError, isSystemError, reasonOf } from "../../../core/errors.ts";
import { crash } from "../../../core/threads/crash.ts";
import { loadTable } from "../../../net/endpoints/table.ts";
import { NEIGHBOUR_PORT } from "../../../net/mesh/plan/names.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../../net/rpc/server.ts";
import { createEngine } from "../../platform/engine/client.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { missingProgram } from "../../runtime/fence/programs.ts";
import type {
  LeaseAnswer,
  LeaseQuestion,
  ReconcilerInput,
  ReconcilerOutput,
} from "../../runtime/reconciler/protocol.ts";
import type { PeerHealthDeps } from "../offline/peer-health.ts";
import { meshDir } from "./dns-thread.ts";

const LEADER_TIMEOUT_MS = 4_000;
/** For the handshake, and again for the request. */
const STANDBY_TIMEOUT_MS = 2_000;

type LeaseDeps = {
  dataDir: string;
  engineSocket: string;
  log: Logger;
  leaderConnection?(): Pick<RpcConnection, "request"> | undefined;
  onDescriptionChanged(): void;
};

const loadGrants = () => import("../../features/volumes/standby/grants.ts");

/** Returns what this node serves to others while it reaches no manager, and for a moment afterwards. */
export function standbyLeaseHandlers(deps: Pick<LeaseDeps, "leaderConnection">): RpcHandlers {
  return {
    "standby-lease": async (request, { peer: { nodeId: sourceId = "" } }) => {
      const { grantLease } = await loadGrants();
      // A node that reaches the leader leaves the decision to it, or a source that is cut off could never fail over.
      const isAlone = deps.leaderConnection?.() === undefined;
      return { isGranted: isAlone && (await grantLease({ ...request, sourceId })) };
    },
  };
}

export function createLeaseClient(
  deps: LeaseDeps,
  identity: PeerHealthDeps["identity"],
  notify: (input: ReconcilerInput) => void,
) {
  const { log } = deps;
  let problem = missingProgram();

  const askStandby = async (volumes: string[], leaseMs: number) => {
    const { grantorOf } = await loadGrants();
    const grantor = await grantorOf(createEngine(deps.engineSocket), volumes);
    if (typeof grantor !== "object") return grantor === "self";
    const peers = (await loadTable(meshDir(deps.dataDir))).peers.values();
    const [peer, own] = [peers.find(({ nodeId }) => nodeId === grantor.nodeId), identity()];
    if (!peer || !own) return false;
    const limits = { timeoutMs: STANDBY_TIMEOUT_MS };
    const connection = await connectRpc({
      addr: `${peer.meshAddress}:${NEIGHBOUR_PORT}`,
      tls: own.tls,
      expectNodeId: peer.nodeId,
      expectRole: "any",
      ...limits,
    });
    try {
      const request = { id: grantor.id, leaseMs };
      return (await connection.request("standby-lease", request, limits)).isGranted;
    } finally {
      connection.close();
    }
  };
  const ask = async (question: LeaseQuestion): Promise<LeaseAnswer> => {
    try {
      if ("volumes" in question)
        return { isGranted: await askStandby(question.volumes, question.leaseMs) };
      const limits = { timeoutMs: LEADER_TIMEOUT_MS };
      return (await deps.leaderConnection?.()?.request("renew-leases", question, limits)) ?? {};
    } catch (error) {
      if (!(error instanceof ClusterError) && !isSystemError(error)) throw error;
      log.debug({ err: reasonOf(error) }, "Failed to renew the leases of tasks");
      return {};
    }
  };

  return {
    take: (output: ReconcilerOutput) => {
      if (output.type === "lease-wanted") {
        const { id, question } = output;
        ask(question).then((answer) => notify({ type: "lease-answer", id, answer }), crash);
      } else if (output.type === "traffic-unfenced") {
        log.warn(
          { err: output.message },
          "Cannot block the traffic of tasks whose leases expire; the watchdog still kills them",
        );
      } else if (output.type === "fence-problem" && output.problem !== problem) {
        ({ problem } = output);
        if (problem !== undefined) log.error({ err: problem }, "This node cannot fence its tasks");
        deps.onDescriptionChanged();
      }
    },
    describe: () => (problem === undefined ? {} : { fenceProblem: problem }),
  };
}
