/**
 * Rejects requests to create cluster volumes (CSI) with a clear error. The engine would misleadingly report "This node
 * is not a swarm manager". All other volume requests go to the engine.
 */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { parseRelayedBody } from "../../../specs/request/body.ts";
import { relayResponse } from "../../request/pass-on.ts";
import { versionPrefix } from "../../request/paths.ts";
import { PROXY_ROUTES } from "../../request/proxy-routes.ts";
import { route } from "../common/route.ts";

/** The timeout is long because a volume plugin may have to provision storage before it responds. */
const CREATE_TIMEOUT_MS = 600_000;
const createSchema = z.object({ ClusterVolumeSpec: z.unknown().exactOptional() });

export const VOLUME_ROUTES = [
  route({
    ...PROXY_ROUTES.createVolume,
    handler: async (c, { engine }) => {
      const body = await c.req.text();
      if (isClusterVolume(body)) {
        throw new ClusterError(
          "not-implemented",
          "cluster volumes (CSI) are not supported: use a volume driver, and omit options such as --scope, --sharing and --type",
        );
      }
      const type = c.req.header("content-type");
      const response = await engine.request(`${versionPrefix(c.req.url)}/volumes/create`, {
        method: "POST",
        body,
        headers: type === undefined ? {} : { "content-type": type },
        timeoutMs: CREATE_TIMEOUT_MS,
      });
      return relayResponse(c, response);
    },
  }),
];

/**
 * Returns true if the request asks for a cluster volume. Returns false for a malformed body, so that the engine reports
 * the error.
 */
function isClusterVolume(body: string): boolean {
  try {
    return parseRelayedBody(body, createSchema).ClusterVolumeSpec !== undefined;
  } catch (error) {
    if (error instanceof ClusterError) return false;
    throw error;
  }
}
