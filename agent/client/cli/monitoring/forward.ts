/** `shoal forward`: forwards connections from a port on 127.0.0.1 to a task's port on any node. */
import net from "node:net";
import { ClusterError } from "../../../../core/errors.ts";
import { listenTcp } from "../../../../net/sockets/listen.ts";
import { plainText } from "../../../platform/host/plain-text.ts";
import { type ClusterApi, messageOf, textOf } from "../../api-client.ts";
import { print } from "../common/print.ts";

const CONNECTIONS_MAX = 500;

/**
 * Listens on the local port and forwards each connection to the task.
 * @throws {ClusterError} with code `invalid-argument` if `ports` is malformed, `not-found` if there is no such task, or
 * `unavailable` if the local port is in use.
 */
export async function forwardPort(api: ClusterApi, task: string, ports: string): Promise<void> {
  const [localPort, taskPort] = parsePorts(ports);
  await requireTask(api, task);
  const path = `/shoal/v1/forward/${encodeURIComponent(task)}/${taskPort}`;
  const serve = async (client: net.Socket) => {
    client.on("error", () => client.destroy());
    try {
      const stream = await api.hijack(path);
      if (client.destroyed) {
        stream.destroy();
        return;
      }
      stream.on("error", () => client.destroy());
      client.on("close", () => stream.destroy());
      stream.on("close", () => client.end());
      // Pipe each direction separately, because one side may stop sending while it still receives (TCP half-close).
      client.pipe(stream);
      stream.pipe(client);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      process.stderr.write(`${plainText(error.message)}\n`);
      client.destroy();
    }
  };
  const server = net.createServer({ allowHalfOpen: true }, (client) => void serve(client));
  server.maxConnections = CONNECTIONS_MAX;
  await listenTcp(
    server,
    "127.0.0.1",
    localPort,
    (cause) => `Cannot listen on 127.0.0.1:${localPort}: ${cause.message}`,
  );
  const address = server.address();
  const port = typeof address === "object" && address ? address.port : localPort;
  print(`Forwarding 127.0.0.1:${port} to port ${taskPort} of ${task}. Press Ctrl-C to stop.`);
}

/** Checks the name before listening. A task on an unreachable node passes, because the node may return. */
async function requireTask(api: ClusterApi, task: string): Promise<void> {
  const response = await api.call(`/containers/${encodeURIComponent(task)}/json`);
  const text = await textOf(response);
  if (response.ok || response.status >= 500) return;
  throw new ClusterError("not-found", `Cannot forward to "${task}": ${messageOf(text)}`);
}

/** Parses `8080:80`, or `80` for the same port on both sides. Local port 0 selects a free port. */
export function parsePorts(text: string): [number, number] {
  const match = /^(?:(\d{1,5}):)?(\d{1,5})$/.exec(text);
  const taskPort = Number(match?.[2]);
  const localPort = match?.[1] === undefined ? taskPort : Number(match[1]);
  if (!match || taskPort < 1 || taskPort > 65_535 || localPort > 65_535) {
    throw new ClusterError(
      "invalid-argument",
      `Invalid ports "${text}": expected <local port>:<task port>, such as 8080:80`,
    );
  }
  return [localPort, taskPort];
}
