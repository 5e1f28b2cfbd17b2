/**
 * Checks that the leader can connect to a host that is joining as a manager, before anything is stored. Managers
 * connect to each other, so an unreachable manager could never participate.
 *
 * The joining host listens during its join and sends a random token on each connection. The token proves that the right
 * host was reached, because a private address may lead to a different machine. Version 0.1.0 does not support this
 * check and joins without it.
 */
import { connect, type Socket } from "node:net";
import { z } from "zod";
import { ClusterError } from "../../core/errors.ts";
import { splitAddress } from "../../net/rpc/client.ts";
import { describe } from "../../net/rpc/connection.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";

export type ProbeTimeouts = {
  /** Total timeout. It must be below the 10 s after which the server closes an unauthenticated connection. */
  totalMs: number;
  /**
   * The interval at which extra connection attempts are started in parallel, so that a lost packet does not fail the
   * join.
   */
  redialMs: number;
};
const PROBE_TIMEOUTS: ProbeTimeouts = { totalMs: 5_000, redialMs: 1_000 };

const probeTargetSchema = z.object({
  addr: z.string().max(255),
  word: z.string().min(1).max(64),
  dialsFrom: z.string().max(255).optional(),
});
type ProbeTarget = z.infer<typeof probeTargetSchema>;

/**
 * Resolves once the leader has connected to the joining host.
 * @throws {ClusterError} with code `failed-precondition` if the host is unreachable, or `not-leader` if this node is
 * not the leader. If the host cannot listen, its own error is thrown.
 */
export async function probeJoiner(
  joiner: RpcConnection,
  requireLeader: () => void,
  timeouts = PROBE_TIMEOUTS,
): Promise<void> {
  const target = await requestListener(joiner, timeouts.totalMs);
  if (!target) return;
  requireLeader();
  const failure = await dialUntilToken(target, timeouts);
  if (failure !== undefined) throw unreachableJoinerError(target, joiner.peer.address, failure);
}

/**
 * Asks the joining host to open a listener for the reachability check. Returns undefined if the host runs version
 * 0.1.0, which does not support the check.
 */
async function requestListener(
  joiner: RpcConnection,
  timeoutMs: number,
): Promise<ProbeTarget | undefined> {
  try {
    return probeTargetSchema.parse(await joiner.request("join-listen", {}, { timeoutMs }));
  } catch (error) {
    if (error instanceof ClusterError && error.code === "not-implemented") return undefined;
    if (!(error instanceof z.ZodError)) throw error;
    throw new ClusterError(
      "invalid-argument",
      "Cannot check that the joining manager is reachable: it sent an invalid response when asked for its listening port. Run the same shoal version on both hosts",
    );
  }
}

/**
 * Dials the joining host repeatedly until it sends the expected token (`word`). Returns undefined on success, or else a
 * description of the last failure.
 */
async function dialUntilToken(
  { addr, word }: ProbeTarget,
  timeouts: ProbeTimeouts,
): Promise<string | undefined> {
  const { host, port } = splitAddress(addr);
  const { promise, resolve } = Promise.withResolvers<string | undefined>();
  const sockets: Socket[] = [];
  let failure = "no response";
  const dial = () => {
    const socket = connect({ host, port });
    sockets.push(socket);
    let received = "";
    socket.on("data", (chunk: Buffer) => {
      received += chunk.toString("latin1");
      if (received === word) resolve(undefined);
      if (word.startsWith(received)) return;
      failure = "a different host responds at that address";
      socket.destroy();
    });
    socket.on("error", (error) => {
      failure = describe(error);
    });
  };
  dial();
  const dialTimer = setInterval(dial, timeouts.redialMs);
  const timeoutTimer = setTimeout(() => resolve(failure), timeouts.totalMs);
  try {
    return await promise;
  } finally {
    clearInterval(dialTimer);
    clearTimeout(timeoutTimer);
    for (const socket of sockets) socket.destroy();
  }
}

function unreachableJoinerError(
  { addr, dialsFrom }: ProbeTarget,
  observedAddr: string,
  failure: string,
): ClusterError {
  const isBehindNat = dialsFrom !== undefined && dialsFrom !== observedAddr;
  const where = isBehindNat
    ? `it is behind NAT (its own address is ${dialsFrom}, others see ${observedAddr}), and the managers`
    : "the managers";
  const { port } = splitAddress(addr);
  const hint = isBehindNat
    ? `forward ${port}/tcp to this host and join with --advertise-addr ${observedAddr} --data-path-addr ${dialsFrom}`
    : `open ${port}/tcp to this host and check that the managers can reach its --advertise-addr`;
  return new ClusterError(
    "failed-precondition",
    `cannot join as a manager: ${where} cannot reach this host at ${addr} (${failure}). Join as a worker, with the token from "docker swarm join-token worker", or ${hint}`,
  );
}
