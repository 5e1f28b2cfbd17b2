/**
 * A host that is to be a manager listens while it joins: the leader looks whether it is reached
 * (manager/probe-joiner.ts).
 */
import { ClusterError } from "../../../core/errors.ts";
import type { Random } from "../../../core/random.ts";
import { describe } from "../../../net/rpc/connection.ts";
import type { RpcHandlers } from "../../../net/rpc/server.ts";
import { formatHostPort, type NodeAddresses } from "../../host/address.ts";

/** Nobody listens before a manager asks for it, nor once this is disposed of: a worker's join leaves the port alone. */
export function joinListener(options: {
  addresses: Pick<NodeAddresses, "listen" | "advertise">;
  random: Random;
  /** The same refusal, or one that knows who has taken the port. */
  explain(error: ClusterError): Promise<unknown>;
}): Disposable & { handlers: RpcHandlers } {
  const { listen, advertise } = options.addresses;
  const word = Buffer.from(options.random.bytes(16)).toString("hex");
  let listener: { stop(isAtOnce: boolean): void } | undefined;
  return {
    handlers: {
      "join-listen": async (_params, { localAddress }) => {
        try {
          listener ??= Bun.listen({
            hostname: listen.host,
            port: listen.port,
            // The caller ends it, and has nothing to say.
            socket: { open: (socket) => void socket.write(word), data: () => undefined },
          });
        } catch (error) {
          const text = `Cannot listen on ${formatHostPort(listen)}: ${describe(error)}`;
          throw await options.explain(new ClusterError("unavailable", text));
        }
        const dialsFrom = localAddress === undefined ? {} : { dialsFrom: localAddress };
        return { addr: formatHostPort(advertise), word, ...dialsFrom };
      },
    },
    [Symbol.dispose]: () => listener?.stop(true),
  };
}
