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
import { isBulkNote } from "./lookup.ts";
import type { RpcNote, RpcNotes } from "./methods.ts";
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
  end(matches: (connection: RpcConnection) => boolean, reason: ClusterError): void;
  stop(): void;
};

/**
 * The leader's state for one manager that relays node sessions. `nodes` holds the channels of the relayed nodes.
 * `missedChecks` counts the liveness checks since the manager's last keepalive.
 */
type RelayState = { nodes: Map<number, RpcChannel>; missedChecks: number };

function isSilent({ missedChecks }: RelayState): boolean {
  return missedChecks > MISSED_CHECKS_MAX;
}

/**
 * Maps a node's relayed connection to its route. `relay` is the connection to the manager that relays it, and `id`
 * identifies the node on that connection.
 */
const relayRoutes = new WeakMap<RpcConnection, { relay: RpcConnection; id: number }>();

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
    const route = relayRoutes.get(connection);
    if (route) {
      const group = groups.get(route.relay) ?? { ids: [], members: [] };
      groups.set(route.relay, group);
      group.ids.push(route.id);
      group.members.push(connection);
    } else if (!connection.note(note, body)) failed.push(connection);
  }
  if (groups.size === 0) return failed;
  const message = encodeNote(note, body);
  const relayNote = isBulkNote(note) ? "relay-down-bulk" : "relay-down";
  for (const [relay, { ids, members }] of groups) {
    if (!relay.note(relayNote, { ids, message })) failed.push(...members);
  }
  return failed;
}

/**
 * Creates the leader's end of the node sessions that other managers relay.
 * - `checkMayRelay` throws if the given manager is not currently allowed to relay.
 * - `serving` returns the RPC handlers for the relayed nodes.
 * - `onSilent` receives the nodes whose relaying manager is unresponsive or disconnected.
 */
export function createRelayed(options: {
  checkMayRelay(manager: RpcConnection): void;
  serving(): Omit<ServingOptions, "respond">;
  onSilent(nodes: RpcConnection[]): void;
}): Relayed {
  const relays = new Map<RpcConnection, RelayState>();
  const reportUnresponsive = ({ nodes }: RelayState) => {
    if (nodes.size === 0) return;
    options.onSilent([...nodes.values()].map(({ connection }) => connection));
  };
  const timer = setInterval(() => {
    for (const state of relays.values()) {
      state.missedChecks += 1;
      if (isSilent(state)) reportUnresponsive(state);
    }
  }, RELAY_CHECK_MS);

  const open = (relay: RpcConnection, nodes: RelayState["nodes"], params: OpenParams) => {
    const { id, peer, level, aheadMs } = params;
    const writer = createRelayWriter(relay, id, (reason) => channel.close(reason));
    const channel: RpcChannel = createRpcChannel({
      ...options.serving(),
      peer,
      side: "server",
      writer,
      bytesMax: FRAME_BYTES_MAX_WORKER,
      peerHello: { level, ...(aheadMs === undefined ? {} : { aheadMs }) },
      setTick: (tickMs) => void relay.note("relay-tick", { id, tickMs }),
      onEnd: () => nodes.delete(id),
    });
    relayRoutes.set(channel.connection, { relay, id });
    nodes.set(id, channel);
    /**
     * Closes the node's channel after its session was rejected. It sends no `relay-end` message, because the relaying
     * manager must keep the node connected long enough to forward the error.
     */
    const refuse = () => {
      writer.forget();
      channel.close("the node's session was rejected");
    };
    return { channel, refuse };
  };

  const onRelayedMessage = (
    { id, message }: RpcNotes["relay-up"]["body"],
    connection: RpcConnection,
  ) => {
    relays.get(connection)?.nodes.get(id)?.receive(message);
  };

  return {
    handlers: {
      "relay-begin": async (_params, connection) => {
        options.checkMayRelay(connection);
        const nodes: RelayState["nodes"] = new Map();
        const state = { nodes, missedChecks: 0 };
        relays.set(connection, state);
        connection.onClose(() => {
          relays.delete(connection);
          // The relaying manager has disconnected. Restart the heartbeat timeouts of its nodes, so that they have time
          // to find another manager.
          reportUnresponsive(state);
          for (const channel of nodes.values()) channel.close("the relaying manager disconnected");
        });
        return {};
      },
      "relay-open": async (params, connection) => {
        options.checkMayRelay(connection);
        const { handlers = {}, admit } = options.serving();
        const nodes = relays.get(connection)?.nodes;
        const openSession = handlers["session-open"];
        if (!nodes || !openSession || nodes.has(params.id)) {
          throw new ClusterError(
            "failed-precondition",
            'Cannot relay a node\'s session to the leader: the relaying manager sent "relay-open" without a preceding "relay-begin", or reused a connection ID',
          );
        }
        admit?.(params.peer, { level: params.level, role: "worker" });
        const { channel, refuse } = open(connection, nodes, params);
        try {
          return await openSession(params.open, channel.connection);
        } catch (error) {
          refuse();
          throw error;
        }
      },
    },
    notes: {
      "relay-up": onRelayedMessage,
      "relay-up-bulk": onRelayedMessage,
      "relay-end": ({ id, reason }, connection) => {
        relays.get(connection)?.nodes.get(id)?.close(reason);
      },
      "relay-alive": (_body, connection) => {
        const state = relays.get(connection);
        if (state) state.missedChecks = 0;
      },
    },
    loads: () =>
      [...relays].map(([{ peer }, state]) => ({
        managerId: peer.nodeId,
        count: state.nodes.size,
        isSilent: isSilent(state),
      })),
    end: (matches, reason) => {
      for (const { nodes } of relays.values()) {
        for (const channel of nodes.values()) {
          if (matches(channel.connection)) channel.refuse(reason);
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
function createRelayWriter(
  relay: RpcConnection,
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
      if (relay.note(isBulk ? "relay-down-bulk" : "relay-down", { ids: [id], message })) return;
      // Close the connection in a microtask, so that close handlers do not run in the middle of the caller's `add()`
      // call.
      queueMicrotask(() => onFull("the send queue to the relaying manager is full"));
    },
    flush: () => undefined,
    addIfIdle: () => {},
    hasCapacity: () => !isEnded,
    byteCount: 0,
    isStuck: false,
    end: () => {
      if (isEnded) return;
      isEnded = true;
      relay.note("relay-end", { id, reason: "the leader closed the connection" });
    },
  };
}
