/**
 * Managers dial each other: one that they cannot reach would be told of nothing, and never take part. So a host that
 * joins as a manager is dialled first, by the leader, and refused before anything is written down.
 *
 * The host listens for as long as its join is under way, and says a word to whoever calls: at a private address another
 * machine may answer. One of the first release does not know the question, and joins unasked.
 */
import { connect, type Socket } from "node:net";
import { z } from "zod";
import { ClusterError } from "../../core/errors.ts";
import { splitAddress } from "../../net/rpc/client.ts";
import { describe } from "../../net/rpc/connection.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";

export type Patience = {
  /** In all. The server ends a connection without certificate after 10 s, and the answer must come before. */
  withinMs: number;
  /** Until the host is dialled once more, beside the calls under way: a lost packet refuses nobody. */
  againMs: number;
};
const PATIENCE: Patience = { withinMs: 5_000, againMs: 1_000 };

const placeSchema = z.object({
  addr: z.string().max(255),
  word: z.string().min(1).max(64),
  dialsFrom: z.string().max(255).optional(),
});
type Place = z.infer<typeof placeSchema>;

/**
 * Resolves once the joining host was reached.
 * @throws {ClusterError} failed-precondition when it was not, with what to do; not-leader with the manager to ask; why
 * the host cannot listen.
 */
export async function reachJoiner(
  joiner: RpcConnection,
  mustLead: () => void,
  patience = PATIENCE,
): Promise<void> {
  const place = await askWhere(joiner, patience.withinMs);
  if (!place) return;
  mustLead();
  const trouble = await call(place, patience);
  if (trouble !== undefined) throw unreached(place, joiner.peer.address, trouble);
}

/** Undefined for a host of the first release. */
async function askWhere(joiner: RpcConnection, timeoutMs: number): Promise<Place | undefined> {
  try {
    return placeSchema.parse(await joiner.request("join-listen", {}, { timeoutMs }));
  } catch (error) {
    if (error instanceof ClusterError && error.code === "not-implemented") return undefined;
    if (!(error instanceof z.ZodError)) throw error;
    throw new ClusterError("invalid-argument", "Cannot read where the joining host listens");
  }
}

/** What the last call has met, when none was answered by the word. */
async function call({ addr, word }: Place, patience: Patience): Promise<string | undefined> {
  const { host, port } = splitAddress(addr);
  const { promise, resolve } = Promise.withResolvers<string | undefined>();
  const sockets: Socket[] = [];
  let trouble = "no answer";
  const dial = () => {
    const socket = connect({ host, port });
    sockets.push(socket);
    let heard = "";
    socket.on("data", (chunk: Buffer) => {
      heard += chunk.toString("latin1");
      if (heard === word) resolve(undefined);
      if (word.startsWith(heard)) return;
      trouble = "another host answers there";
      socket.destroy();
    });
    socket.on("error", (error) => {
      trouble = describe(error);
    });
  };
  dial();
  const again = setInterval(dial, patience.againMs);
  const end = setTimeout(() => resolve(trouble), patience.withinMs);
  try {
    return await promise;
  } finally {
    clearInterval(again);
    clearTimeout(end);
    for (const socket of sockets) socket.destroy();
  }
}

function unreached({ addr, dialsFrom }: Place, seen: string, trouble: string): ClusterError {
  const isTranslated = dialsFrom !== undefined && dialsFrom !== seen;
  const where = isTranslated
    ? `it is behind address translation (its own address is ${dialsFrom}, others see ${seen}), and the managers`
    : "the managers";
  const { port } = splitAddress(addr);
  const cure = isTranslated
    ? `let ${port}/tcp through to it and join with --advertise-addr ${seen} --data-path-addr ${dialsFrom}`
    : `let ${port}/tcp through to it, and see that --advertise-addr is an address at which they reach it`;
  return new ClusterError(
    "failed-precondition",
    `cannot join as a manager: ${where} cannot reach this host at ${addr} (${trouble}). Join as a worker, by the token of "docker swarm join-token worker", or ${cure}`,
  );
}
