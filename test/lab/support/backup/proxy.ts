/**
 * An outbound proxy for a lab, which tunnels to the S3 server only and alone knows its hostname. `startProxy` runs this
 * file in the router's namespace.
 */
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { namespacePath, ROUTER_ADDRESS } from "../../../../scripts/lab/fabric.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { launch, makeControlGroup, untilReady } from "../../../../scripts/lab/processes.ts";
import { S3_HOSTNAME, S3_URL } from "./s3.ts";

const [PORT, SILENT_PORT] = [3_128, 3_129];
const PASSWORD = "pr@xy-secret";
const S3_PORT = new URL(S3_URL).port;
export const PROXY_URL = `http://lab:${encodeURIComponent(PASSWORD)}@${ROUTER_ADDRESS}:${PORT}`;
export const PROXIED_S3_URL = `https://${S3_HOSTNAME}:${S3_PORT}`;
/** A server that accepts connections and never responds. */
export const SILENT_URL = `https://${ROUTER_ADDRESS}:${SILENT_PORT}`;

export async function startProxy(lab: Lab): Promise<void> {
  const logPath = join(lab.dir, "proxy.log");
  const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
  const id = await launch({
    command: [...inRouter, process.execPath, import.meta.path],
    pidPath: join(lab.dir, "proxy.pid"),
    logPath,
    controlGroup: await makeControlGroup(`${lab.name}-lab/proxy`),
  });
  await untilReady("the proxy", id, logPath, () => readFileSync(logPath, "utf8").includes("ready"));
}

if (import.meta.main) {
  const proxy = createServer((client) => {
    client.on("error", () => {});
    client.once("data", (bytes) => {
      const request = bytes.toString();
      if (!request.includes(`Basic ${btoa(`lab:${PASSWORD}`)}`))
        client.end("HTTP/1.1 407 Proxy Authentication Required\r\n\r\n");
      else if (!request.startsWith(`CONNECT ${S3_HOSTNAME}:${S3_PORT} `))
        client.end("HTTP/1.1 403 Forbidden\r\n\r\n");
      else {
        const server = connect(Number(S3_PORT), ROUTER_ADDRESS).on("error", () => client.destroy());
        client.write("HTTP/1.1 200 OK\r\n\r\n");
        client.pipe(server).pipe(client);
      }
    });
  });
  const silent = createServer((client) => client.on("error", () => {}));
  await once(proxy.listen(PORT, ROUTER_ADDRESS), "listening");
  await once(silent.listen(SILENT_PORT, ROUTER_ADDRESS), "listening");
  console.log("ready");
}
