/**
 * The leader's end of relayed sessions (relay.ts). Each relayed node gets a virtual connection that behaves like a
 * direct one. The leader trusts the relay's claim about the node's identity, since any manager could also issue itself
 * that node's certificate.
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
/** After this many checks without a keepalive, the relay counts as unresponsive and its nodes are excused. */
const MISSED_CHECKS_MAX = 2;

export type Relayed = {
  handlers: Pick<RpcHandlers, "relay-begin" | "relay-open">;
  notes: Pick<RpcNoteHandlers, "relay-up" | "relay-up-bulk" | "relay-end" | "relay-alive">;
  /** Returns, for each relay, how many nodes it carries and whether it is unresponsive. */
  loads(): { managerId: NodeId | undefined; count: number; isSilent: boolean }[];
  /** Closes the matching connections and sends `reason` to their peers. */
  end(isMeant: (connection: RpcConnection) => boolean, reason: ClusterError): void;
  stop(): void;
};

/** A manager that relays nodes. */
type RelayState = { nodes: Map<number, RpcChannel>; silentLooks: number };

function isSilent({ silentLooks }: RelayState): boolean {
  return silentLooks > MISSED_CHECKS_MAX;
}

/** Maps each virtual connection to its relay's connection and its ID there. */
const relayRoutes = new WeakMap<RpcConnection, { by: RpcConnection; id: number }>();

export function isRelayed(connection: RpcConnection): boolean {
  return relayRoutes.has(connection);
}

/** Broadcasts a note, with only one copy per relay. Returns the connections on which it could not be queued. */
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
 * Creates the leader's end of relays. `mustTake` throws if the manager may not relay now. `serving` returns the
 * handlers for the virtual connections. `onSilent` receives the nodes of a relay that is unresponsive or gone.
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
    /** Closes without sending `relay-end`, because the relay must still forward the error to the node. */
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
          // Restart the nodes' heartbeat timeouts, so that they have time to find another manager.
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
            "Invalid relay-open request: relay-begin must come first, and each ID may be used only once",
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

/** Creates a writer that sends to a node through its relay. The relay connection's queue enforces the limits. */
function writerOver(
  by: RpcConnection,
  id: number,
  onFull: (reason: string) => void,
): Writer & { /** Stops writing without sending `relay-end`. */ forget(): void } {
  let isEnded = false;
  return {
    forget: () => {
      isEnded = true;
    },
    add: (message, isBulk = false) => {
      if (isEnded) return;
      if (by.note(isBulk ? "relay-down-bulk" : "relay-down", { ids: [id], message })) return;
      // Close later, because the caller of `add` is still running.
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
