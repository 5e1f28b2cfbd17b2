/** A mock engine that pulls images over HTTP and stores their layers. */
import { rmSync } from "node:fs";
import { sha256 } from "./mock-registry.ts";

export type MockEngine = {
  socket: string;
  /** Image references, including their digests. */
  images: Set<string>;
  /** Layers by digest. */
  layers: Map<string, Uint8Array>;
  pulled: string[];
  stop(): void;
};

export function startEngine(socket: string): MockEngine {
  const pull = async (name: string, digest: string) => {
    const [host = "", ...path] = name.split("/");
    const base = `http://${host}/v2/${path.join("/")}`;
    const manifest = await fetch(`${base}/manifests/${digest}`);
    const { config, layers } = (await manifest.json()) as {
      config: { digest: string };
      layers: { digest: string }[];
    };
    for (const layer of [config, ...layers]) {
      if (engine.layers.has(layer.digest)) continue;
      const answer = await fetch(`${base}/blobs/${layer.digest}`);
      const bytes = await answer.bytes();
      if (sha256(bytes) !== layer.digest) throw new Error("filesystem layer verification failed");
      engine.layers.set(layer.digest, bytes);
    }
    engine.images.add(`${name}@${digest}`);
  };
  const server = Bun.serve({
    unix: socket,
    ...({ idleTimeout: 0 } as object),
    fetch: async (request) => {
      const { pathname, searchParams } = new URL(request.url);
      const path = pathname.replace(/^\/v[\d.]+/, "");
      const [, name = ""] = /^\/images\/(.*?)(?:\/json)?$/.exec(path) ?? [];
      if (path === "/_ping") return new Response("OK", { headers: { "Api-Version": "1.41" } });
      if (path === "/info") {
        return Response.json({ RegistryConfig: { InsecureRegistryCIDRs: ["127.0.0.0/8"] } });
      }
      if (path === "/images/json") return Response.json([{ RepoDigests: [...engine.images] }]);
      if (path === "/images/create") {
        const [from = "", tag = ""] = [searchParams.get("fromImage"), searchParams.get("tag")].map(
          (text) => text ?? "",
        );
        engine.pulled.push(`${from}@${tag}`);
        const failure = await pull(from, tag).then(
          () => undefined,
          (error: unknown) => String(error),
        );
        return Response.json(failure === undefined ? { status: "Done" } : { error: failure });
      }
      if (request.method === "DELETE") {
        return new Response(null, { status: engine.images.delete(name) ? 200 : 404 });
      }
      const isThere = engine.images.has(name);
      return Response.json(isThere ? { RepoDigests: [name] } : {}, { status: isThere ? 200 : 404 });
    },
  });
  const engine: MockEngine = {
    socket,
    images: new Set(),
    layers: new Map(),
    pulled: [],
    stop: () => {
      void server.stop(true);
      rmSync(socket, { force: true });
    },
  };
  return engine;
}
