/**
 * The leader's end of what other managers bring (relay.ts): a connection for each node that speaks through one of them,
 * which serves as its own would. Who the node is, is the manager's word, which has seen its certificate; a manager
 * could as well sign itself one.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { encodeNote } from "./codec.ts";
import { FRAME_BYTES_MAX_WORKER } from "./connection.ts";
import { createExchange, type Exchange } from "./channel.ts";
import { isBulkNote, type RpcNote, type RpcNotes } from "./methods.ts";
import type { RpcConnection } from "./peer.ts";
import type { RpcHandlers, RpcNoteHandlers, ServingOptions } from "./serving.ts";
import type { Writer } from "./writer.ts";

const LOOK_PERIOD_MS = 400;
/** After so many looks without a word from a manager it is that one who is silent, not its nodes. */
const SILENT_LOOKS = 2;

export type Relayed = {
  handlers: Pick<RpcHandlers, "relay-begin" | "relay-open">;
  notes: Pick<RpcNoteHandlers, "relay-up" | "relay-up-bulk" | "relay-end" | "relay-alive">;
  /** How many nodes each of the managers brings that may, and whether it says nothing at the moment. */
  loads(): { managerId: NodeId | undefined; count: number; isSilent: boolean }[];
  /** Ends those that are meant, telling the peers why. */
  end(isMeant: (connection: RpcConnection) => boolean, reason: ClusterError): void;
  stop(): void;
};

/** A manager that brings nodes. */
type Bringer = { nodes: Map<number, Exchange>; silentLooks: number };

function isSilent({ silentLooks }: Bringer): boolean {
  return silentLooks > SILENT_LOOKS;
}

/** Where the connections of relayed nodes lead. */
const ways = new WeakMap<RpcConnection, { by: RpcConnection; id: number }>();

export function isRelayed(connection: RpcConnection): boolean {
  return ways.has(connection);
}

/** The same note to many: to each manager that brings some of them it goes once. Gives those that cannot take it. */
export function noteToAll<N extends RpcNote>(
  connections: Iterable<RpcConnection>,
  note: N,
  body: RpcNotes[N]["body"],
): RpcConnection[] {
  const failed: RpcConnection[] = [];
  const groups = new Map<RpcConnection, { ids: number[]; members: RpcConnection[] }>();
  for (const connection of connections) {
    const way = ways.get(connection);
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
 * `mustTake` refuses a manager that may not bring nodes now. `serving`: what all connections of this manager serve.
 * `onSilent`: these nodes' manager says nothing.
 */
export function createRelayed(options: {
  mustTake(manager: RpcConnection): void;
  serving(): Omit<ServingOptions, "answer">;
  onSilent(nodes: RpcConnection[]): void;
}): Relayed {
  const bringers = new Map<RpcConnection, Bringer>();
  const spare = ({ nodes }: Bringer) => {
    if (nodes.size === 0) return;
    options.onSilent([...nodes.values()].map(({ connection }) => connection));
  };
  const timer = setInterval(() => {
    for (const bringer of bringers.values()) {
      bringer.silentLooks += 1;
      if (isSilent(bringer)) spare(bringer);
    }
  }, LOOK_PERIOD_MS);

  const open = (by: RpcConnection, nodes: Bringer["nodes"], params: OpenParams) => {
    const { id, peer, level, aheadMs } = params;
    const writer = writerOver(by, id, (reason) => exchange.close(reason));
    const exchange: Exchange = createExchange({
      ...options.serving(),
      peer,
      side: "server",
      writer,
      bytesMax: FRAME_BYTES_MAX_WORKER,
      known: { level, ...(aheadMs === undefined ? {} : { aheadMs }) },
      setTick: (tickMs) => void by.note("relay-tick", { id, tickMs }),
      onEnd: () => nodes.delete(id),
    });
    ways.set(exchange.connection, { by, id });
    nodes.set(id, exchange);
    /** Without a word to the manager: it has the refusal to pass on. */
    const refuse = () => {
      writer.forget();
      exchange.close("its session was refused");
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
        const nodes: Bringer["nodes"] = new Map();
        const bringer = { nodes, silentLooks: 0 };
        bringers.set(connection, bringer);
        connection.onClose(() => {
          bringers.delete(connection);
          // They have their whole time from now on to find another way.
          spare(bringer);
          for (const exchange of nodes.values()) exchange.close("its manager is gone");
        });
        return {};
      },
      "relay-open": async (params, connection) => {
        options.mustTake(connection);
        const { handlers = {}, admit } = options.serving();
        const nodes = bringers.get(connection)?.nodes;
        const openSession = handlers["session-open"];
        if (!nodes || !openSession || nodes.has(params.id)) {
          throw new ClusterError("failed-precondition", "Say relay-begin first, and each id once");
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

/** Writes to a node through the manager that brings it, whose own queue has the bounds. */
function writerOver(
  by: RpcConnection,
  id: number,
  onFull: (reason: string) => void,
): Writer & { /** Says nothing more, not that it ends either. */ forget(): void } {
  let isEnded = false;
  return {
    forget: () => {
      isEnded = true;
    },
    add: (message, isBulk = false) => {
      if (isEnded) return;
      if (by.note(isBulk ? "relay-down-bulk" : "relay-down", { ids: [id], message })) return;
      // Not at once: whoever adds it is not done yet.
      queueMicrotask(() => onFull("its manager takes no more"));
    },
    addIfIdle: () => {},
    hasRoom: () => !isEnded,
    byteCount: 0,
    isStuck: false,
    end: () => {
      if (isEnded) return;
      isEnded = true;
      by.note("relay-end", { id, reason: "the leader has ended it" });
    },
  };
}
