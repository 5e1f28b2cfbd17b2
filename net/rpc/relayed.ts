/**
 * The leader's end of node sessions that a follower manager relays (relay.ts). Each relayed node gets a virtual
 * connection that behaves like a direct one. The leader trusts the relaying manager's claim about the node's identity,
 * since any manager could also issue itself that node's certificate.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { encodeNote } from "./codec.ts";
import { FRAME_BYTES_MAX_WORKER } from "./connection.ts";
import { createRpcChannel, type RpcChannel } from "./channel.ts";
import { isBulkNote, type RpcNote, type RpcNotes } from "./methods.ts";
import type { RpcConnection } from "./peer.ts";
import type { RpcHandlers, RpcNoteHandlers, ServingOptions } from "./serving.ts";
import type { Writer } from "./writer.ts";

const RELAY_CHECK_MS = 400;
/**
 * A manager that relays node sessions counts as unresponsive after this many checks without a keepalive. Its nodes are
 * then not marked down for the heartbeats that they miss.
 */
const MISSED_CHECKS_MAX = 2;

export type Relayed = {
  handlers: Pick<RpcHandlers, "relay-begin" | "relay-open">;
  notes: Pick<RpcNoteHandlers, "relay-up" | "relay-up-bulk" | "relay-end" | "relay-alive">;
  /** Returns, for each relaying manager, how many nodes it relays and whether it is unresponsive (`isSilent`). */
  loads(): { managerId: NodeId | undefined; count: number; isSilent: boolean }[];
  /** Closes the matching connections and sends `reason` to their peers. */
  end(isMeant: (connection: RpcConnection) => boolean, reason: ClusterError): void;
  stop(): void;
};

/**
 * The leader's state for one manager that relays node sessions. `nodes` holds the channels of the relayed nodes.
 * `silentLooks` counts the liveness checks since the manager's last keepalive.
 */
type RelayState = { nodes: Map<number, RpcChannel>; silentLooks: number };

function isSilent({ silentLooks }: RelayState): boolean {
  return silentLooks > MISSED_CHECKS_MAX;
}

/**
 * Maps a node's relayed connection to its route. `by` is the connection to the manager that relays it, and `id`
 * identifies the node on that connection.
 */
const relayRoutes = new WeakMap<RpcConnection, { by: RpcConnection; id: number }>();

export function isRelayed(connection: RpcConnection): boolean {
  return relayRoutes.has(connection);
}

/**
 * Broadcasts a one-way message (note). Nodes behind the same relaying manager share a single copy. Returns the
 * connections on which the message could not be queued.
 */
export function noteToAll<N extends RpcNote>(
  connections: Iterable<RpcConnection>,
  note: N,
  body: RpcNotes[N]["body"],
): RpcConnection[] {
  const failed: RpcConnection[] = [];
  const groups = new Map<RpcConnection, { ids: number[]; members: RpcConnection[] }>();
  for (const connection of connections) {
    const way = relayRoutes.get(connection);
    if (way) {
      const group = groups.get(way.by) ?? { ids: [], members: [] };
      groups.set(way.by, group);
      group.ids.push(way.id);
      group.members.push(connection);
    } else if (!connection.note(note, body)) failed.push(connection);
  }
  if (groups.size === 0) return failed;
  const message = encodeNote(note, body);
  const down = isBulkNote(note) ? "relay-down-bulk" : "relay-down";
  for (const [by, { ids, members }] of groups) {
    if (!by.note(down, { ids, message })) failed.push(...members);
  }
  return failed;
}

/**
 * Creates the leader's end of the node sessions that other managers relay.
 * - `mustTake` throws if the given manager is not currently allowed to relay.
 * - `serving` returns the RPC handlers for the relayed nodes.
 * - `onSilent` receives the nodes whose relaying manager is unresponsive or disconnected.
 */
export function createRelayed(options: {
  mustTake(manager: RpcConnection): void;
  serving(): Omit<ServingOptions, "answer">;
  onSilent(nodes: RpcConnection[]): void;
}): Relayed {
  const bringers = new Map<RpcConnection, RelayState>();
  const spare = ({ nodes }: RelayState) => {
    if (nodes.size === 0) return;
    options.onSilent([...nodes.values()].map(({ connection }) => connection));
  };
  const timer = setInterval(() => {
    for (const bringer of bringers.values()) {
      bringer.silentLooks += 1;
      if (isSilent(bringer)) spare(bringer);
    }
  }, RELAY_CHECK_MS);

  const open = (by: RpcConnection, nodes: RelayState["nodes"], params: OpenParams) => {
    const { id, peer, level, aheadMs } = params;
    const writer = writerOver(by, id, (reason) => exchange.close(reason));
    const exchange: RpcChannel = createRpcChannel({
      ...options.serving(),
      peer,
      side: "server",
      writer,
      bytesMax: FRAME_BYTES_MAX_WORKER,
      known: { level, ...(aheadMs === undefined ? {} : { aheadMs }) },
      setTick: (tickMs) => void by.note("relay-tick", { id, tickMs }),
      onEnd: () => nodes.delete(id),
    });
    relayRoutes.set(exchange.connection, { by, id });
    nodes.set(id, exchange);
    /**
     * Closes the node's channel after its session was rejected. It sends no `relay-end` message, because the relaying
     * manager must keep the node connected long enough to forward the error.
     */
    const refuse = () => {
      writer.forget();
      exchange.close("the node's session was rejected");
    };
    return { exchange, refuse };
  };

  const take = ({ id, message }: RpcNotes["relay-up"]["body"], connection: RpcConnection) => {
    bringers.get(connection)?.nodes.get(id)?.take(message);
  };

  return {
    handlers: {
      "relay-begin": async (_params, connection) => {
        options.mustTake(connection);
        const nodes: RelayState["nodes"] = new Map();
        const bringer = { nodes, silentLooks: 0 };
        bringers.set(connection, bringer);
        connection.onClose(() => {
          bringers.delete(connection);
          // The relaying manager has disconnected. Restart the heartbeat timeouts of its nodes, so that they have time
          // to find another manager.
          spare(bringer);
          for (const exchange of nodes.values())
            exchange.close("the relaying manager disconnected");
        });
        return {};
      },
      "relay-open": async (params, connection) => {
        options.mustTake(connection);
        const { handlers = {}, admit } = options.serving();
        const nodes = bringers.get(connection)?.nodes;
        const openSession = handlers["session-open"];
        if (!nodes || !openSession || nodes.has(params.id)) {
          throw new ClusterError(
            "failed-precondition",
            'Cannot relay a node\'s session to the leader: the relaying manager sent "relay-open" without a preceding "relay-begin", or reused a connection ID',
          );
        }
        admit?.(params.peer, { level: params.level, role: "worker" });
        const { exchange, refuse } = open(connection, nodes, params);
        try {
          return await openSession(params.open, exchange.connection);
        } catch (error) {
          refuse();
          throw error;
        }
      },
    },
    notes: {
      "relay-up": take,
      "relay-up-bulk": take,
      "relay-end": ({ id, reason }, connection) => {
        bringers.get(connection)?.nodes.get(id)?.close(reason);
      },
      "relay-alive": (_body, connection) => {
        const bringer = bringers.get(connection);
        if (bringer) bringer.silentLooks = 0;
      },
    },
    loads: () =>
      [...bringers].map(([{ peer }, bringer]) => ({
        managerId: peer.nodeId,
        count: bringer.nodes.size,
        isSilent: isSilent(bringer),
      })),
    end: (isMeant, reason) => {
      for (const { nodes } of bringers.values()) {
        for (const exchange of nodes.values()) {
          if (isMeant(exchange.connection)) exchange.refuse(reason);
        }
      }
    },
    stop: () => clearInterval(timer),
  };
}

type OpenParams = Parameters<NonNullable<RpcHandlers["relay-open"]>>[0];

/**
 * Creates a writer that sends messages to a node through its relaying manager. It has no queue of its own, so the queue
 * limits of the connection to that manager apply.
 */
function writerOver(
  by: RpcConnection,
  id: number,
  onFull: (reason: string) => void,
): Writer & { /** Stops writing, without notifying the relaying manager. */ forget(): void } {
  let isEnded = false;
  return {
    forget: () => {
      isEnded = true;
    },
    add: (message, isBulk = false) => {
      if (isEnded) return;
      if (by.note(isBulk ? "relay-down-bulk" : "relay-down", { ids: [id], message })) return;
      // Close the connection in a microtask, so that close handlers do not run in the middle of the caller's `add()`
      // call.
      queueMicrotask(() => onFull("the send queue to the relaying manager is full"));
    },
    addIfIdle: () => {},
    hasCapacity: () => !isEnded,
    byteCount: 0,
    isStuck: false,
    end: () => {
      if (isEnded) return;
      isEnded = true;
      by.note("relay-end", { id, reason: "the leader closed the connection" });
    },
  };
}
