/**
 * Sends a DNS query from inside a container's network namespace to a server on the container's loopback interface:
 * either Docker's embedded resolver or a DNS server that the user runs there. Each query opens its own socket, because
 * a socket left open would keep the namespace alive.
 */
import { existsSync } from "node:fs";
import { inNamespace } from "../mesh/kernel/netlink.ts";

const NAMESPACES_MAX = 4_096;
/**
 * The query timeout. It is long because Docker's embedded resolver waits 4 s for each upstream server before it tries
 * the next.
 */
const QUERY_TIMEOUT_MS = 10_000;
const HEADER_BYTES = 12;

export type ContainerQuery = {
  /** The container's name or ID. */
  container: string;
  server: string;
  port: number;
  query: Uint8Array;
  transport: "udp" | "tcp";
};
/**
 * Sends a DNS query inside a container and resolves to the response. Resolves to undefined if the container is not
 * running or the server does not respond.
 */
export type QueryInContainer = (question: ContainerQuery) => Promise<Uint8Array | undefined>;

/** Returns the path of a container's network namespace, or undefined if it is unknown. Never rejects. */
export type FindNamespace = (
  engineSocket: string,
  container: string,
) => Promise<string | undefined>;

/**
 * Returns a function that sends DNS queries inside containers. It looks up each container's network namespace with
 * `findNamespace` and caches the path.
 */
export function createContainerResolver(
  engineSocket: () => string | undefined,
  findNamespace?: FindNamespace,
): QueryInContainer {
  const namespaces = new Map<string, Promise<string | undefined>>();
  const lookUp = (container: string) => {
    if (namespaces.size >= NAMESPACES_MAX) namespaces.clear();
    const socket = engineSocket();
    const found = Promise.resolve(
      socket === undefined ? undefined : findNamespace?.(socket, container),
    );
    namespaces.set(container, found);
    return found;
  };
  const namespaceOf = async (container: string) => {
    const cachedPath = await namespaces.get(container);
    // Look the path up again if the file is gone: a restarted container has a new namespace, and Docker removes the old
    // file.
    return cachedPath !== undefined && existsSync(cachedPath) ? cachedPath : lookUp(container);
  };
  return async (question) => {
    const namespace = await namespaceOf(question.container);
    return namespace === undefined ? undefined : queryInNamespace(namespace, question);
  };
}

async function queryInNamespace(
  namespace: string,
  question: ContainerQuery,
): Promise<Uint8Array | undefined> {
  const { promise, resolve } = Promise.withResolvers<Uint8Array | undefined>();
  const timer = setTimeout(() => resolve(undefined), QUERY_TIMEOUT_MS);
  const open = question.transport === "udp" ? sendUdp : sendTcp;
  const opening: Promise<{ close(): void }>[] = [];
  try {
    // Bun creates the socket before the call returns, so the socket belongs to the container's namespace.
    inNamespace(namespace, () => opening.push(open(question, resolve)));
    opening[0]?.catch(() => resolve(undefined));
    const answer = await promise;
    return answer && answer.length >= HEADER_BYTES ? answer : undefined;
  } catch {
    // The container stopped before its namespace could be entered.
    return undefined;
  } finally {
    clearTimeout(timer);
    void opening[0]?.then((socket) => socket.close()).catch(() => undefined);
  }
}

type Done = (answer: Uint8Array | undefined) => void;

async function sendUdp({ server, port, query }: ContainerQuery, done: Done) {
  const socket = await Bun.udpSocket({
    hostname: server.includes(":") ? "::" : "0.0.0.0",
    connect: { hostname: server, port },
    socket: { data: (_socket, bytes) => done(bytes), error: () => done(undefined) },
  });
  try {
    socket.send(query);
  } catch {
    done(undefined);
  }
  return socket;
}

function sendTcp({ server, port, query }: ContainerQuery, done: Done) {
  let received = Buffer.alloc(0);
  return Bun.connect({
    hostname: server,
    port,
    socket: {
      open: (socket) => {
        const length = Buffer.alloc(2);
        length.writeUInt16BE(query.length);
        socket.write(Buffer.concat([length, query]));
      },
      data: (_socket, bytes) => {
        received = Buffer.concat([received, bytes]);
        const end = received.length < 2 ? Infinity : 2 + received.readUInt16BE(0);
        if (received.length >= end) done(received.subarray(2, end));
      },
      close: () => done(undefined),
      error: () => done(undefined),
    },
  });
}
