/**
 * Reads single layers of an image, which `docker save` cannot: the engine pushes the image to a temporary registry on
 * the loopback interface, which claims to have the other layers (DESIGN.md). Source: OCI distribution spec.
 */
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { z } from "zod";
import { parseJson } from "../../../../core/parse-json.ts";
import { type ImageArchive, openSpool, type ReadOptions, type SpooledBlob } from "./archive.ts";
import { CONFIG_BYTES_MAX, digestOf, LAYERS_MAX, parseConfig } from "./manifest.ts";

export const TEMPORARY_REPOSITORY = "shoal-temporary";
/** `docker save` reads a smaller image in less time than a push takes. */
export const PUSHED_BYTES_MIN = 16 * 1024 * 1024;
/** An engine on another machine usually fails at once. This bounds the wait if its request is dropped. */
const CONTACT_TIMEOUT_MS = 10_000;
/** The first push reveals under which digests the engine offers the blobs, and the second gets the wanted ones. */
const PUSHES_MAX = 2;
const UPLOADS_MAX = 2 * PUSHES_MAX * (LAYERS_MAX + 1);

const descriptor = z.object({ digest: z.string() });
const manifestSchema = z.object({ config: descriptor, layers: z.array(descriptor) });
type Manifest = z.output<typeof manifestSchema>;

/** One image in an engine. It must have a name, or `untag` would delete it. */
export type PushingEngine = {
  tag(name: string): Promise<unknown>;
  push(name: string, signal: AbortSignal): Promise<unknown>;
  untag(name: string): Promise<unknown>;
};

/** `ID` is the digest of the configuration, or of the manifest in the containerd image store. */
type Inspected = { ID: string; Layers: readonly string[] };

/** Returns an unguessable image name whose tag starts with the time. No registry can listen on the default port. */
export function temporaryName(port = 0): string {
  return `127.0.0.1:${port}/${TEMPORARY_REPOSITORY}:${Date.now()}-${randomBytes(16).toString("hex")}`;
}

/**
 * Returns the image's configuration and the layers that are not skipped.
 * @throws {Error} if the engine cannot reach this process, or does not deliver exactly that image.
 */
export async function readByPush(
  engine: PushingEngine,
  image: Inspected,
  options: ReadOptions,
): Promise<ImageArchive> {
  const needed = (digest: string) => !options.skipped?.has(digest);
  const registry = createRegistry(image, options);
  const abort = new AbortController();
  const timer = setTimeout(
    () => abort.abort(new Error("the engine did not connect")),
    CONTACT_TIMEOUT_MS,
  );
  // Uploading a large layer can take longer than any default limit.
  const server = createServer({ requestTimeout: 0 }, (request, response) => {
    clearTimeout(timer);
    registry.serve(request, response).catch((error: unknown) => {
      abort.abort(error);
      response.destroy();
    });
  });
  let name: string | undefined;
  try {
    await once(server.listen(0, "127.0.0.1"), "listening");
    name = temporaryName((server.address() as AddressInfo).port);
    await engine.tag(name);
    for (const digest of [image.ID, ...image.Layers.filter(needed)]) registry.wanted.add(digest);
    for (let count = 0; count < PUSHES_MAX; count++) {
      abort.signal.throwIfAborted();
      await engine.push(name, abort.signal);
      const manifest = registry.manifest();
      if (manifest?.layers.length !== image.Layers.length) break;
      const config = registry.blobs.get(manifest.config.digest);
      const lacking = manifest.layers.filter((_, index) => {
        const digest = image.Layers[index] ?? "";
        return needed(digest) && !registry.blobs.has(digest);
      });
      for (const { digest } of [manifest.config, ...lacking]) registry.wanted.add(digest);
      if (!config || lacking.length > 0) continue;
      const bytes = await config.read(0, CONFIG_BYTES_MAX);
      const { layers } = parseConfig(bytes);
      if (config.size > bytes.length || layers.join() !== image.Layers.join()) break;
      const layer = (digest: string) => registry.blobs.get(digest);
      return { config: bytes, layers, layer, close: registry.close };
    }
    throw new Error("the engine pushed other content than the image's");
  } catch (error) {
    await registry.close();
    throw abort.signal.aborted ? abort.signal.reason : error;
  } finally {
    clearTimeout(timer);
    server.close();
    server.closeAllConnections();
    if (name !== undefined) await engine.untag(name).catch(() => undefined);
  }
}

/** Any local process can connect, so the registry serves nothing, and knows what it receives only by its own hash. */
function createRegistry(image: Inspected, options: ReadOptions) {
  /** The digests, as the engine knows them, that the registry admits to lack. */
  const wanted = new Set<string>();
  const uploaded = new Set<string>();
  /** By the digest of their uncompressed content. */
  const blobs = new Map<string, SpooledBlob>();
  const closers: (() => Promise<void>)[] = [];
  let manifest: Manifest | undefined;
  let [uploadCount, readBytes, isClosed] = [0, 0, false];

  const receiveBlob = async (request: IncomingMessage): Promise<number> => {
    if (++uploadCount > UPLOADS_MAX) throw new Error("the engine sent too many blobs");
    let size = 0;
    async function* counted(): AsyncGenerator<Uint8Array> {
      for await (const chunk of request as AsyncIterable<Uint8Array>) {
        size += chunk.length;
        options.onRead?.((readBytes += chunk.length));
        yield chunk;
      }
    }
    // The engine sends several blobs at once, so each has its own file.
    const spool = await openSpool(options);
    let isKept = false;
    try {
      const digest = await spool.add(counted());
      const blob = spool.get(digest);
      if (blob && !isClosed && !blobs.has(digest)) {
        isKept = true;
        blobs.set(digest, blob);
        closers.push(spool.close);
      }
      return size;
    } finally {
      if (!isKept) await spool.close();
    }
  };

  const receiveManifest = async (request: IncomingMessage): Promise<string> => {
    if (!(Number(request.headers["content-length"]) <= CONFIG_BYTES_MAX))
      throw new Error("the manifest is too large");
    const bytes = Buffer.concat(await Array.fromAsync(request as AsyncIterable<Uint8Array>));
    const [digest, parsed] = [
      digestOf(bytes),
      manifestSchema.safeParse(parseJson(bytes.toString())).data,
    ];
    if (digest === image.ID || parsed?.config.digest === image.ID) manifest = parsed;
    return digest;
  };

  const serve = async (request: IncomingMessage, response: ServerResponse): Promise<void> => {
    const { pathname, searchParams } = new URL(request.url ?? "", "http://registry");
    const [, , , kind = "", name = ""] = pathname.split("/");
    const reply = (status: number, headers: Record<string, string> = {}) =>
      void response.writeHead(status, { "Content-Length": "0", ...headers }).end();
    const session = {
      Location: `/v2/${TEMPORARY_REPOSITORY}/blobs/uploads/blob`,
      "Docker-Upload-UUID": "blob",
    };
    switch (`${request.method} ${name === "uploads" ? name : kind}`) {
      case "GET ":
        return reply(200);
      case "HEAD blobs":
        if (wanted.has(name) && !uploaded.has(name)) return reply(404);
        return reply(200, { "Docker-Content-Digest": name });
      case "POST uploads":
        return reply(202, session);
      // The classic store sends a whole blob with PATCH, and the containerd store with PUT.
      case "PATCH uploads":
        return reply(202, { ...session, Range: `0-${(await receiveBlob(request)) - 1}` });
      case "PUT uploads": {
        if (request.headers["content-length"] !== "0") await receiveBlob(request);
        const digest = searchParams.get("digest") ?? "";
        if (wanted.has(digest)) uploaded.add(digest);
        return reply(201, { "Docker-Content-Digest": digest });
      }
      case "PUT manifests":
        return reply(201, { "Docker-Content-Digest": await receiveManifest(request) });
      default:
        return reply(404);
    }
  };

  return {
    wanted,
    blobs,
    serve,
    manifest: () => manifest,
    close: async () => {
      isClosed = true;
      for (const close of closers.splice(0)) await close();
    },
  };
}
