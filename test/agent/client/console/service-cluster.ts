/** Puts a registry lookup and a selectable user in front of the fake cluster, for the tests of the service pages. */
import { CALLER_HEADER } from "../../../../agent/api/request/caller.ts";
import { type ClusterApi, createClusterApi } from "../../../../agent/client/api-client.ts";
import type { Caller } from "../../../../agent/specs/access.ts";
import type { FakeCluster } from "./fake-cluster.ts";

export const DIGEST = `sha256:${"ab".repeat(32)}`;
const DISTRIBUTION = {
  Descriptor: { mediaType: "application/vnd.oci.image.index.v1+json", digest: DIGEST, size: 1 },
  Platforms: ["amd64", "arm"].map((architecture) => ({ architecture, os: "linux" })),
};

export type Front = {
  socket: string;
  api: ClusterApi;
  /** The user of all requests. The default is root. */
  caller?: Caller | undefined;
  /** Paths that respond with 404, as on an older manager. */
  missing?: RegExp | undefined;
  stop(): Promise<void>;
};

/** The registry knows every image whose name starts with `registry.test/public`. */
export function startFront(cluster: FakeCluster): Front {
  const socket = `${cluster.socket}.front`;
  const server = Bun.serve({
    unix: socket,
    fetch: (request) => {
      const { pathname } = new URL(request.url);
      if (pathname.includes("/distribution/registry.test/public"))
        return Response.json(DISTRIBUTION);
      if (front.missing?.test(pathname))
        return Response.json({ message: "page not found" }, { status: 404 });
      if (front.caller)
        request.headers.set(CALLER_HEADER, encodeURIComponent(JSON.stringify(front.caller)));
      return cluster.app.fetch(request);
    },
  });
  const front: Front = {
    socket,
    api: createClusterApi({ type: "unix", path: socket }),
    stop: () => server.stop(true),
  };
  return front;
}
