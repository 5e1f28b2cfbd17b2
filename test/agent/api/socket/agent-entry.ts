/** A minimal agent that only serves its socket, as a process that tests can kill. Arguments: SOCKET ENGINE. */
import { dirname, join } from "node:path";
import { startApiProxy } from "../../../../agent/api/proxy/listener.ts";
import { createLogger } from "../../../../agent/platform/host/logger.ts";
import { outliveAgent } from "../../../../agent/api/socket/held-socket.ts";

const [, , first = "", engineSocket = ""] = process.argv;
// An agent runs its own executable as the keeper, so this file must support that command.
if (first === "keep-socket") await (await import("../../../../agent/main.ts")).program.parseAsync();
else await serve(first);

async function serve(socketPath: string): Promise<void> {
  const innerSocketPath = join(dirname(socketPath), "inner.sock");
  await Bun.file(innerSocketPath)
    .delete()
    .catch(() => undefined);
  Bun.serve({ unix: innerSocketPath, fetch: () => new Response("cluster") });
  const front = await startApiProxy({ socketPath, innerSocketPath, engineSocket });
  const held = outliveAgent(
    { path: socketPath, fd: front.fd ?? -1, engine: engineSocket },
    createLogger("warn"),
  );
  process.on("SIGTERM", () => {
    void front.close().then(() => {
      held.release();
      process.exit(0);
    });
  });
  console.log("ready");
}
