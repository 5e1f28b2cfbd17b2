/**
 * A temporary listener on the manager port, which lets the leader check that a joining manager is reachable
 * (manager/probe-joiner.ts).
 */
import { ClusterError } from "../../../core/errors.ts";
import type { Random } from "../../../core/random.ts";
import { describe } from "../../../net/rpc/connection.ts";
import type { RpcHandlers } from "../../../net/rpc/server.ts";
import { formatHostPort, type NodeAddresses } from "../../platform/host/address.ts";

/**
 * Creates a listener that opens only when the leader requests it, and closes on disposal. A worker's join never opens
 * the port.
 */
export function joinListener(options: {
  addresses: Pick<NodeAddresses, "listen" | "advertise">;
  random: Random;
  /** Adds the cause of a port conflict to the error, if it is known. */
  explain(error: ClusterError): Promise<unknown>;
}): Disposable & { handlers: RpcHandlers } {
  const { listen, advertise } = options.addresses;
  const token = Buffer.from(options.random.bytes(16)).toString("hex");
  let listener: { stop(closeConnections: boolean): void } | undefined;
  return {
    handlers: {
      "join-listen": async (_params, { localAddress }) => {
        try {
          listener ??= Bun.listen({
            hostname: listen.host,
            port: listen.port,
            // Send the random token on each connection, so that the leader knows that it reached this host. The leader
            // sends nothing and closes the connection itself.
            socket: { open: (socket) => void socket.write(token), data: () => undefined },
          });
        } catch (error) {
          const text = `Cannot listen on ${formatHostPort(listen)}: ${describe(error)}`;
          throw await options.explain(new ClusterError("unavailable", text));
        }
        const dialsFrom = localAddress === undefined ? {} : { dialsFrom: localAddress };
        return { addr: formatHostPort(advertise), word: token, ...dialsFrom };
      },
    },
    [Symbol.dispose]: () => listener?.stop(true),
  };
}
