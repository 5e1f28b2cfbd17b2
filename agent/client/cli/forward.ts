/** `shoal forward`: connections to a port of 127.0.0.1 go on to a port of a task, wherever it runs. */
import net from "node:net";
import { ClusterError } from "../../../core/errors.ts";
import { plainText } from "../../host/plain-text.ts";
import type { ClusterApi } from "../api-client.ts";
import { print } from "./print.ts";

const CONNECTIONS_MAX = 500;

/** Goes on until it is ended. @throws {ClusterError} invalid-argument, unavailable when the port is taken. */
export async function forwardPort(api: ClusterApi, task: string, ports: string): Promise<void> {
  const [here, there] = parsePorts(ports);
  const path = `/shoal/v1/forward/${encodeURIComponent(task)}/${there}`;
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
      // Each side may end before the other.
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
  await new Promise<void>((resolve, reject) => {
    server.once("error", (cause) =>
      reject(
        new ClusterError("unavailable", `Cannot listen on 127.0.0.1:${here}: ${cause.message}`, {
          cause,
        }),
      ),
    );
    server.listen(here, "127.0.0.1", resolve);
  });
  const address = server.address();
  const port = typeof address === "object" && address ? address.port : here;
  print(`127.0.0.1:${port} leads to port ${there} of ${task}. Ctrl-C to end.`);
}

/** `8080:80`, or `80` for the same on both sides; 0 here is any free one. */
export function parsePorts(text: string): [number, number] {
  const match = /^(?:(\d{1,5}):)?(\d{1,5})$/.exec(text);
  const there = Number(match?.[2]);
  const here = match?.[1] === undefined ? there : Number(match[1]);
  if (!match || there < 1 || there > 65_535 || here > 65_535) {
    throw new ClusterError(
      "invalid-argument",
      `Cannot forward "${text}": give <port here>:<port of the task>, such as 8080:80`,
    );
  }
  return [here, there];
}
