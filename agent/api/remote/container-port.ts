/** Forwards a client connection to a port of a local container. */
import net from "node:net";
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import type { Engine } from "../../platform/engine/client.ts";
import { checkShape } from "../../platform/host/shape.ts";
import type { Forwarding } from "../proxy/upstreams.ts";

/** Connect timeout per container address. It is short because the container is on this host. */
const CONNECT_TIMEOUT_MS = 3_000;
const UPGRADE_RESPONSE = "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";

const containerSchema = z.looseObject({
  State: z.looseObject({ Running: z.boolean() }),
  HostConfig: z.looseObject({ NetworkMode: z.string() }),
  NetworkSettings: z.looseObject({
    Networks: z.record(z.string(), z.looseObject({ IPAddress: z.string().nullish() })).nullish(),
  }),
});

/**
 * Returns a proxy route to a port of a local container. The client gets a 101 response, after which raw bytes are
 * relayed. The HTTP request itself is not sent to the container.
 */
export function portRoute(engine: Engine, container: string, port: number): Forwarding {
  return {
    upstream: `port ${container}:${port}`,
    head: new Uint8Array(0),
    open: async () => {
      const details = checkShape(
        await engine.getJson(`/containers/${container}/json`),
        containerSchema,
      );
      if (!details.State.Running)
        throw new ClusterError(
          "failed-precondition",
          `Cannot connect to port ${port} of the container: the container is not running`,
        );
      let reason = "the container is not attached to a network";
      for (const host of addressesOf(details)) {
        try {
          const socket = await connect(host, port);
          socket.unshift(Buffer.from(UPGRADE_RESPONSE));
          return socket;
        } catch (error) {
          reason = reasonOf(error);
        }
      }
      throw new ClusterError(
        "unavailable",
        `Cannot connect to port ${port} of the container: ${reason}`,
      );
    },
  };
}

function addressesOf({ HostConfig, NetworkSettings }: z.infer<typeof containerSchema>): string[] {
  if (HostConfig.NetworkMode === "host") return ["127.0.0.1"];
  const networks = Object.values(NetworkSettings.Networks ?? {});
  return networks.flatMap(({ IPAddress }) => (IPAddress ? [IPAddress] : []));
}

function connect(host: string, port: number): Promise<net.Socket> {
  return new Promise((resolve, reject) => {
    const socket = net.connect({ host, port, allowHalfOpen: true });
    const timer = setTimeout(
      () => socket.destroy(new Error("connection timed out")),
      CONNECT_TIMEOUT_MS,
    );
    socket.once("error", (error) => {
      clearTimeout(timer);
      reject(error);
    });
    socket.once("connect", () => {
      clearTimeout(timer);
      resolve(socket);
    });
  });
}
