/**
 * A fake of net/rpc. On a connection, messages arrive in order or not at all. Raft messages may also be lost,
 * duplicated and reordered, which TLS would not allow but Raft must tolerate.
 *
 * A cut link delays messages, as TCP does. If the cut lasts longer, both ends time out, as in net/rpc/keepalive.ts.
 */
import { ClusterError, fromErrorBody, toErrorBody } from "../../../core/errors.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import type { Random } from "../../../core/random.ts";
import type { Admit, RpcHandlers, RpcNoteHandlers } from "../../../net/rpc/serving.ts";
import { isBulkNote } from "../../../net/rpc/lookup.ts";
import { METHODS, NOTES, type RpcMethod, type RpcNote } from "../../../net/rpc/methods.ts";
import type { PeerIdentity, RpcConnection } from "../../../net/rpc/peer.ts";
import type { ClusterFaults } from "./faults.ts";
import type { Process, VirtualTime } from "./virtual-time.ts";

const REQUEST_TIMEOUT_MS = 10_000;
const TICK_MS = 1_000;
/** The keepalive timeout, as in net/rpc/keepalive.ts. */
const SILENT_MS_MAX = 5_500;

export type Certificate = { nodeId: string; role: NodeRole };

export type Listener = {
  process: Process;
  certificate(): Certificate;
  handlers: RpcHandlers;
  notes: RpcNoteHandlers;
  admit: Admit;
  /** The feature level of the listener's binary. */
  level: number;
};

export type Listening = {
  close(): void;
  /** Mirrors RpcServer.connections. */
  connections(): RpcConnection[];
  /** Mirrors RpcServer.end. */
  end(isMeant: (connection: RpcConnection) => boolean, reason: ClusterError): void;
};

export type SimNetwork = {
  listen(addr: string, listener: Listener): Listening;
  /** Mirrors connectRpc. @throws {ClusterError} unavailable, deadline or unauthenticated. */
  connect(options: {
    process: Process;
    certificate: Certificate;
    /** The feature level of the caller's binary. */
    level: number;
    addr: string;
    timeoutMs: number;
    minLevel?: number;
    expectNodeId?: string;
    expectRole?: NodeRole;
  }): Promise<RpcConnection>;
  /** Cuts one direction between two hosts for a while. */
  cut(link: { from: string; to: string }, durationMs: number): void;
  /** Reports whether the link is cut in either direction. */
  isCut(one: Process, other: Process): boolean;
  /** Resets a random connection. */
  breakOne(): void;
  /** Closes a dead process's connections. With `isSilent`, its peers are not notified. */
  processEnded(process: Process, isSilent: boolean): void;
  heal(): void;
};

type Side = {
  process: Process;
  /** The identity of the other end. */
  peer: PeerIdentity;
  handlers: RpcHandlers;
  /** The listener's admission check. */
  admit: Admit;
  noteHandlers: Map<RpcNote, (body: never) => void>;
  closeHandlers: ((reason: string) => void)[];
  pending: Map<number, { resolve(value: never): void; reject(error: Error): void }>;
  nextId: number;
  isOpen: boolean;
  /** The arrival time of the last message that this side sent. */
  lastArrivalMs: number;
  heardMs: number;
  connection: RpcConnection;
  close(reason: string): void;
};

export function createSimNetwork(options: {
  time: VirtualTime;
  random: Random;
  faults: ClusterFaults;
  /** Called when a handler throws something other than a ClusterError. */
  onBug(process: Process, error: unknown): void;
}): SimNetwork {
  const { time, random, faults } = options;
  const { world } = time;
  const listeners = new Map<string, Listener>();
  const cutUntilMs = new Map<string, number>();
  let pairs: [Side, Side][] = [];

  const cutEnd = (from: Process, to: Process) => cutUntilMs.get(`${from.name}>${to.name}`) ?? 0;
  const isCut = (from: Process, to: Process) => cutEnd(from, to) > world.nowMs;
  const latencyMs = () =>
    faults.latencyMsMin + random.next() * (faults.latencyMsMax - faults.latencyMsMin);

  /** Delivers messages in order. While the link is cut, they are delayed until it is restored. */
  const carry = (from: Side, to: Side, act: () => void) => {
    const startMs = Math.max(world.nowMs, cutEnd(from.process, to.process));
    from.lastArrivalMs = Math.max(from.lastArrivalMs, startMs + latencyMs());
    time.post(to.process, from.lastArrivalMs - world.nowMs, () => {
      if (!to.isOpen) return;
      to.heardMs = world.nowMs;
      act();
    });
  };

  const createSide = (
    process: Process,
    peer: PeerIdentity,
    peerLevel: number,
    { handlers, admit }: Pick<Listener, "handlers" | "admit">,
  ): Side => {
    const side: Side = {
      process,
      peer,
      handlers,
      admit,
      noteHandlers: new Map(),
      closeHandlers: [],
      pending: new Map(),
      nextId: 1,
      isOpen: true,
      lastArrivalMs: world.nowMs,
      heardMs: world.nowMs,
      close: (reason) => {
        if (!side.isOpen) return;
        side.isOpen = false;
        for (const waiter of side.pending.values()) {
          waiter.reject(new ClusterError("unavailable", `The connection ended: ${reason}`));
        }
        side.pending.clear();
        for (const handler of side.closeHandlers) handler(reason);
      },
      connection: {
        peer,
        level: peerLevel,
        request: (method, params, { timeoutMs = REQUEST_TIMEOUT_MS } = {}) =>
          // The result has the type that the method's handler returns.
          send(side, method, params, timeoutMs) as never,
        // Keepalives are simulated by `watch`.
        setTick: () => undefined,
        note: (note, body) => sendNote(side, note, body),
        onNote: (note, handler) => {
          side.noteHandlers.set(note, handler);
        },
        onClose: (handler) => {
          if (side.isOpen) side.closeHandlers.push(handler);
          else handler("closed before");
        },
        close: () => closeFor(side, "the peer closed"),
      },
    };
    return side;
  };

  /** Closes a connection, and sends the reason to the peer. */
  const closeFor = (side: Side, reason: string) => {
    if (!side.isOpen) return;
    const other = otherOf(side);
    if (other) carry(side, other, () => other.close(reason));
    side.close("closed here");
  };

  const otherOf = (side: Side): Side | undefined => {
    const pair = pairs.find(([a, b]) => a === side || b === side);
    return pair?.[0] === side ? pair[1] : pair?.[0];
  };

  const send = (side: Side, method: RpcMethod, params: unknown, timeoutMs: number) =>
    new Promise<unknown>((resolve, reject) => {
      const other = otherOf(side);
      if (!side.isOpen || !other) {
        reject(new ClusterError("unavailable", "The connection is closed"));
        return;
      }
      const id = side.nextId++;
      const timer = setTimeout(() => {
        side.pending.delete(id);
        reject(new ClusterError("deadline", `No answer to ${method} in ${timeoutMs} ms`));
      }, timeoutMs);
      side.pending.set(id, {
        resolve: (value) => {
          clearTimeout(timer);
          resolve(value);
        },
        reject: (error) => {
          clearTimeout(timer);
          reject(error);
        },
      });
      carry(side, other, () => {
        serve(other, method, params).then(
          (result) => answer(other, side, () => settle(side, id)?.resolve(result as never)),
          (error: unknown) => {
            if (!(error instanceof ClusterError)) options.onBug(other.process, error);
            const body = toErrorBody(error);
            answer(other, side, () => settle(side, id)?.reject(fromErrorBody(body)));
          },
        );
      });
    });
  const answer = (from: Side, to: Side, act: () => void) => {
    if (from.isOpen) carry(from, to, act);
  };
  const settle = (side: Side, id: number) => {
    const waiter = side.pending.get(id);
    side.pending.delete(id);
    return waiter;
  };
  const serve = async (side: Side, method: RpcMethod, params: unknown): Promise<unknown> => {
    const { role } = METHODS[method];
    if (role === "manager" && side.peer.role !== "manager") {
      throw new ClusterError("forbidden", `Method ${method} is for managers`);
    }
    if (role !== "any") {
      side.admit(side.peer, { level: side.connection.level, role });
    }
    const handler = side.handlers[method];
    if (!handler) throw new ClusterError("not-implemented", `Method ${method} is not served`);
    // The client's types guarantee that these are the method's parameters.
    return handler(params as never, side.connection);
  };

  const isRefused = (side: Side, role: NodeRole): boolean => {
    try {
      side.admit(side.peer, { level: side.connection.level, role });
      return false;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      return true;
    }
  };

  const sendNote = (side: Side, note: RpcNote, body: unknown): boolean => {
    const other = otherOf(side);
    if (!side.isOpen || !other) return false;
    const deliver = () => {
      if (NOTES[note].role === "manager" && other.peer.role !== "manager") return;
      if (isRefused(other, NOTES[note].role)) return;
      other.noteHandlers.get(note)?.(body as never); // The body belongs to this notification.
    };
    if (isBulkNote(note) && random.next() < faults.noteDropRate) return false;
    if (isBulkNote(note) && random.next() < faults.noteLossRate) return true;
    if (note !== "raft") {
      carry(side, other, deliver);
      return true;
    }
    if (random.next() < faults.raftDropRate) return true;
    const copies = random.next() < faults.raftDuplicateRate ? 2 : 1;
    for (let copy = 0; copy < copies; copy++) {
      if (faults.raftReorderMs > 0 && !isCut(side.process, other.process)) {
        time.post(other.process, latencyMs() + random.next() * faults.raftReorderMs, () => {
          if (other.isOpen) deliver();
        });
      } else {
        carry(side, other, deliver);
      }
    }
    return true;
  };

  /** Simulates one end's keepalive timeout, without sending actual pings. */
  const watch = (one: Side, other: Side) => {
    const check = () => {
      if (!one.isOpen) return;
      const isHeard = other.isOpen && other.process.isAlive && !isCut(other.process, one.process);
      if (isHeard && other.process.pausedUntilMs <= world.nowMs) one.heardMs = world.nowMs;
      if (world.nowMs - one.heardMs > SILENT_MS_MAX) {
        one.close(`no sign of life for ${SILENT_MS_MAX} ms`);
        return;
      }
      time.post(one.process, TICK_MS, check);
    };
    time.post(one.process, TICK_MS, check);
  };

  const forget = () => {
    pairs = pairs.filter(
      ([a, b]) => (a.isOpen && a.process.isAlive) || (b.isOpen && b.process.isAlive),
    );
  };

  return {
    listen: (addr, listener) => {
      listeners.set(addr, listener);
      const own = () => pairs.flat().filter((side) => side.handlers === listener.handlers);
      return {
        close: () => {
          if (listeners.get(addr) === listener) listeners.delete(addr);
          for (const side of own()) side.connection.close();
        },
        connections: () => own().flatMap((side) => (side.isOpen ? [side.connection] : [])),
        end: (isMeant, reason) => {
          for (const side of own()) if (isMeant(side.connection)) closeFor(side, reason.message);
        },
      };
    },
    connect: (wish) =>
      new Promise((resolve, reject) => {
        const { process, addr, timeoutMs } = wish;
        const refuse = (delayMs: number, error: ClusterError) =>
          time.post(process, delayMs, () => reject(error));
        const late = () =>
          new ClusterError("unavailable", `Cannot connect to ${addr} in ${timeoutMs} ms`);
        const listener = listeners.get(addr);
        const reach = listener?.process;
        if (!listener || !reach?.isAlive) {
          refuse(latencyMs() * 2, new ClusterError("unavailable", `Connection to ${addr} refused`));
          return;
        }
        const pauseMs = Math.max(0, reach.pausedUntilMs - world.nowMs);
        if (isCut(process, reach) || isCut(reach, process) || pauseMs > timeoutMs) {
          refuse(timeoutMs, late());
          return;
        }
        const certificate = listener.certificate();
        const { expectRole = "manager", expectNodeId } = wish;
        const isOther = expectNodeId !== undefined && expectNodeId !== certificate.nodeId;
        if (certificate.role !== expectRole || isOther) {
          const text = `Cannot use the node at ${addr}: it is ${certificate.role} ${certificate.nodeId}`;
          refuse(latencyMs() * 3, new ClusterError("unauthenticated", text));
          return;
        }
        const { minLevel = 0 } = wish;
        if (listener.level < minLevel) {
          const text = `Cannot use the manager at ${addr}: its level is ${listener.level}, but ${minLevel} is required`;
          refuse(latencyMs() * 3, new ClusterError("unavailable", text));
          return;
        }
        const peer = { ...wish.certificate, address: process.name };
        try {
          listener.admit(peer, { level: wish.level, role: "worker" });
        } catch (error) {
          if (!(error instanceof ClusterError)) throw error;
          refuse(latencyMs() * 3, error);
          return;
        }
        const client = createSide(
          process,
          { ...certificate, address: addr.split(":")[0] ?? "" },
          listener.level,
          { handlers: {}, admit: () => undefined },
        );
        const server = createSide(reach, peer, wish.level, listener);
        for (const [note, handler] of Object.entries(listener.notes)) {
          const take = handler as (body: unknown, connection: RpcConnection) => void; // The body belongs to this notification.
          server.noteHandlers.set(note as RpcNote, (body) => take(body, server.connection));
        }
        forget();
        pairs.push([client, server]);
        watch(client, server);
        watch(server, client);
        time.post(process, pauseMs + latencyMs() * 3, () => {
          if (client.isOpen) resolve(client.connection);
          else reject(new ClusterError("unavailable", `Connection to ${addr} ended at once`));
        });
      }),
    cut: ({ from, to }, durationMs) => {
      const key = `${from}>${to}`;
      cutUntilMs.set(key, Math.max(cutUntilMs.get(key) ?? 0, world.nowMs + durationMs));
    },
    isCut: (one, other) => isCut(one, other) || isCut(other, one),
    breakOne: () => {
      forget();
      const pair = pairs[Math.floor(random.next() * pairs.length)];
      if (!pair) return;
      for (const side of pair) {
        time.post(side.process, random.next() * 50, () => side.close("reset by peer"));
      }
    },
    processEnded: (process, isSilent) => {
      for (const [a, b] of pairs) {
        const [own, other] = a.process === process ? [a, b] : [b, a];
        if (own.process !== process || !own.isOpen) continue;
        own.isOpen = false;
        if (isSilent) continue;
        carry(own, other, () => other.close("the peer's process ended"));
      }
      for (const [addr, listener] of listeners) {
        if (listener.process === process) listeners.delete(addr);
      }
      forget();
    },
    heal: () => cutUntilMs.clear(),
  };
}
