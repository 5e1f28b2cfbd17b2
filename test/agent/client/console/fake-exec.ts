/** A fake engine that supports only exec. Each exec runs the local `sh` behind a raw stream, as dockerd does. */
import { createServer, type Server } from "node:http";
import type { Socket } from "node:net";

const ID = "e".repeat(64);

export type FakeExec = { /** The requested terminal sizes. */ sizes: string[]; server: Server };

export function startFakeExec(socketPath: string): Promise<FakeExec> {
  const sizes: string[] = [];
  let exitCode: number | null = null;
  const server = createServer((request, response) => {
    const url = request.url ?? "";
    if (url.includes("/resize")) sizes.push(url.replace(/.*\?/, ""));
    request.resume();
    request.on("end", () => {
      response.setHeader("content-type", "application/json");
      const answer = url.endsWith("/exec") ? { Id: ID } : { ExitCode: exitCode };
      response.end(JSON.stringify(answer));
    });
  });
  const run = async (stream: Socket) => {
    stream.write("HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nwelcome\r\n");
    const child = Bun.spawn(["sh"], { stdin: "pipe", stdout: "pipe", stderr: "inherit" });
    stream.on("data", (bytes: Uint8Array) => {
      stream.write(bytes);
      void child.stdin.write(bytes.map((byte) => (byte === 13 ? 10 : byte)));
      void child.stdin.flush();
    });
    stream.on("error", () => child.kill());
    for await (const bytes of child.stdout) stream.write(bytes);
    exitCode = await child.exited;
    stream.end();
  };
  server.on("upgrade", (_request, stream) => void run(stream as Socket));
  return new Promise((resolve) => {
    server.listen(socketPath, () => resolve({ sizes, server }));
  });
}
