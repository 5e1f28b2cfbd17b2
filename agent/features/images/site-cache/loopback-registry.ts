/**
 * A temporary registry for the local engine. It listens on the loopback interface, where every engine accepts plain
 * HTTP. It runs only during pulls, and serves each image under an unguessable name. Source: OCI distribution spec.
 */
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { ClusterError } from "../../../../core/errors.ts";
import type { Random } from "../../../../core/random.ts";
import type { Manifest } from "./registry.ts";

/** The repository prefix of all loopback image names. */
const FOLDER = "shoal-site";
/**
 * Matches the temporary names under which the engine pulls from this registry. They can remain in the engine after an
 * agent crash.
 */
export const LOOPBACK_NAME = new RegExp(`^127\\.0\\.0\\.1:\\d+/${FOLDER}/[0-9a-f]{32}@`);

export type Content = {
  manifest(digest: string): Promise<Manifest>;
  /** Returns the size of a layer listed in a manifest that was already served, or undefined for any other digest. */
  sizeOf(digest: string): number | undefined;
  /** Streams the layer from offset `at`. The signal fires when the engine disconnects. */
  layer(digest: string, at: number, signal: AbortSignal): AsyncGenerator<Uint8Array>;
  /** Reports that a manifest or layer is unavailable, which aborts the pull. */
  failed(error: unknown): void;
};

export type LoopbackRegistry = {
  /** Starts serving an image. `name` is the repository for the engine to pull, without a digest. */
  offer(content: Content): Promise<{ name: string; end(): void }>;
};

export function createLoopbackRegistry(random: Random): LoopbackRegistry {
  const offers = new Map<string, Content>();
  /**
   * An engine downloads a layer once for all pulls that need it, under the name of the first. If that pull has ended,
   * another one supplies the layer.
   */
  const ended = new Set<string>();
  const contentOf = (request: IncomingMessage) => {
    const path = pathOf(request);
    if (!ended.has(path)) return offers.get(path);
    const [, digest = ""] = /\/blobs\/(sha256:\w+)/.exec(request.url ?? "") ?? [];
    return offers.values().find((content) => content.sizeOf(digest) !== undefined);
  };
  let server: ReturnType<typeof createServer> | undefined;
  let listening: Promise<number> | undefined;

  const listen = (): Promise<number> => {
    const started = createServer((request, response) => {
      const content = contentOf(request);
      serve(content, request, response).catch((error: unknown) => {
        response.destroy();
        content?.failed(error);
      });
    });
    server = started;
    return new Promise((resolve, reject) => {
      started.on("error", (cause) => {
        reject(
          new ClusterError(
            "unavailable",
            `Cannot listen on 127.0.0.1 to serve cached image layers to the Docker Engine: ${cause.message}`,
            {
              cause,
            },
          ),
        );
      });
      started.listen(0, "127.0.0.1", () => {
        const address = started.address();
        resolve(typeof address === "object" && address ? address.port : 0);
      });
    });
  };
  return {
    offer: async (content) => {
      const path = `${FOLDER}/${Buffer.from(random.bytes(16)).toString("hex")}`;
      offers.set(path, content);
      const end = () => {
        offers.delete(path);
        ended.add(path);
        if (offers.size > 0) return;
        ended.clear();
        server?.close();
        server?.closeAllConnections();
        server = undefined;
        listening = undefined;
      };
      try {
        listening ??= listen();
        return { name: `127.0.0.1:${await listening}/${path}`, end };
      } catch (error) {
        end();
        throw error;
      }
    },
  };
}

/** Extracts the repository name from the request path. */
function pathOf({ url = "" }: IncomingMessage): string {
  return new RegExp(`^/v2/(${FOLDER}/[0-9a-f]{32})/`).exec(url)?.[1] ?? "";
}

async function serve(
  content: Content | undefined,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const { method = "", url = "" } = request;
  const refuse = (status: number) => response.writeHead(status).end();
  if (method !== "GET" && method !== "HEAD") return void refuse(405);
  if (/^\/v2\/?$/.test(url)) {
    response.writeHead(200, { "Content-Type": "application/json" }).end("{}");
    return;
  }
  const [, kind, digest = ""] =
    /\/(manifests|blobs)\/(sha256:[0-9a-f]{64})(?:\?.*)?$/.exec(url) ?? [];
  if (!content || kind === undefined) return void refuse(404);
  if (kind === "manifests") {
    const { bytes, type } = await content.manifest(digest);
    response.writeHead(200, {
      "Content-Type": type,
      "Content-Length": bytes.length,
      "Docker-Content-Digest": digest,
    });
    response.end(method === "HEAD" ? undefined : bytes);
    return;
  }
  const size = content.sizeOf(digest);
  if (size === undefined) return void refuse(404);
  const at = Number(/^bytes=(\d+)-$/.exec(request.headers.range ?? "")?.[1] ?? 0);
  if (at >= size && size > 0) return void refuse(416);
  response.writeHead(at > 0 ? 206 : 200, {
    "Content-Type": "application/octet-stream",
    "Content-Length": size - at,
    "Docker-Content-Digest": digest,
    ...(at > 0 ? { "Content-Range": `bytes ${at}-${size - 1}/${size}` } : {}),
  });
  if (method === "HEAD") {
    response.end();
    return;
  }
  await send(content, response, digest, at);
}

async function send(
  content: Content,
  response: ServerResponse,
  digest: string,
  at: number,
): Promise<void> {
  const gone = new AbortController();
  const closed = new Promise<void>((resolve) => {
    response.on("close", () => {
      gone.abort();
      resolve();
    });
  });
  for await (const bytes of content.layer(digest, at, gone.signal)) {
    if (gone.signal.aborted) return;
    if (response.write(bytes)) continue;
    await Promise.race([new Promise<void>((resolve) => response.once("drain", resolve)), closed]);
  }
  response.end();
}
