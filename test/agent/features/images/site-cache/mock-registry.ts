/** A mock registry on loopback with one image. It records requests and can interrupt responses. */
import { createServer } from "node:http";

export const sha256 = (bytes: Uint8Array | string) =>
  `sha256:${new Bun.CryptoHasher("sha256").update(bytes).digest("hex")}`;

export type MockRegistry = {
  /** `127.0.0.1:<port>`. */
  host: string;
  /** The requests as `<method> <path> <range> <authorization>`, without absent parts. */
  asked: string[];
  /** The layer bytes sent so far. */
  sentBytes: number;
  digest: string;
  layers: { digest: string; bytes: Uint8Array }[];
  /** Interrupts each layer response after this many bytes, once `isTaken` confirms that the client has stored them. */
  breakAfter: number | undefined;
  isTaken: (digest: string, length: number) => boolean;
  /** Overrides the response, unless it returns undefined. */
  answer: (path: string, authorization: string | undefined) => Answer | undefined;
  isSilent: boolean;
  stop(): void;
};
type Answer = { status: number; headers?: Record<string, string>; body?: string };

export async function startRegistry(
  layers = [new Uint8Array(3_000_000).fill(1), new Uint8Array(50).fill(2)],
): Promise<MockRegistry> {
  const found = layers.map((bytes) => ({ digest: sha256(bytes), bytes }));
  const type = "application/vnd.oci.image.manifest.v1+json";
  const [config, ...rest] = found.map(({ digest, bytes }) => ({ digest, size: bytes.length }));
  const manifest = JSON.stringify({ schemaVersion: 2, mediaType: type, config, layers: rest });
  const server = createServer((request, response) => {
    const { method = "", url = "", headers } = request;
    const { range, authorization } = headers;
    registry.asked.push([method, url, range, authorization].filter(Boolean).join(" "));
    if (registry.isSilent) return;
    const other = registry.answer(url, authorization);
    if (other) {
      response.writeHead(other.status, other.headers).end(other.body);
      return;
    }
    const layer = found.find(({ digest }) => url.endsWith(`/blobs/${digest}`));
    if (url.includes("/manifests/")) {
      response
        .writeHead(200, { "Content-Type": type, "Docker-Content-Digest": registry.digest })
        .end(manifest);
    } else if (layer) {
      const at = Number(/^bytes=(\d+)-$/.exec(range ?? "")?.[1] ?? 0);
      const { length } = layer.bytes;
      response.writeHead(at > 0 ? 206 : 200, {
        "Content-Length": length - at,
        ...(at > 0 ? { "Content-Range": `bytes ${at}-${length - 1}/${length}` } : {}),
      });
      const bytes = layer.bytes.subarray(at, at + (registry.breakAfter ?? length));
      registry.sentBytes += bytes.length;
      response.write(bytes, () => {
        if (at + bytes.length === length) {
          response.end();
          return;
        }
        const looking = setInterval(() => {
          if (!registry.isTaken(layer.digest, at + bytes.length)) return;
          clearInterval(looking);
          request.socket.destroy();
        }, 5);
      });
    } else response.writeHead(404).end();
  });
  const registry: MockRegistry = {
    host: "",
    asked: [],
    sentBytes: 0,
    digest: sha256(manifest),
    layers: found,
    breakAfter: undefined,
    isTaken: () => true,
    answer: () => undefined,
    isSilent: false,
    stop: () => {
      server.close();
      server.closeAllConnections();
    },
  };
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const address = server.address();
  registry.host = `127.0.0.1:${typeof address === "object" ? address?.port : ""}`;
  return registry;
}
