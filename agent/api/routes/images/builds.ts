/** The route that builds an image on this manager, for clients that have no Docker (agent/features/images/builds). */
import { ClusterError } from "../../../../core/errors.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { BuildJob } from "../../../features/images/builds/builder.ts";
import { engineRejected } from "../../../platform/engine/errors.ts";
import { openEngineStream } from "../../../platform/engine/stream.ts";
import { isLimited } from "../../../specs/access.ts";
import { currentCaller, isStackInScope } from "../../request/caller.ts";
import { STACK_NAME } from "../../request/user-credential.ts";
import type { ApiContext } from "../common/context.ts";
import { importImage } from "./image-import.ts";
import { perApp, route } from "../common/route.ts";

/** The engine writes the whole image to a temporary directory before it responds. */
const EXPORT_TIMEOUT_MS = 600_000;

const builderOf = perApp(async ({ engine, deps }) => {
  const { createBuilder } = await import("../../../features/images/builds/builder.ts");
  return createBuilder({ engine, nowMs: deps.nowMs, reportBug: deps.reportBug });
});

export const BUILD_ROUTE = route({
  method: "POST",
  path: "/shoal/v1/stacks/:name/builds",
  role: "steer",
  scope: "stack",
  // The handler enforces the limit while it streams. The router would buffer the body.
  bodyBytesMax: Number.POSITIVE_INFINITY,
  openapi: {
    operationId: "buildImage",
    summary: "Build an image on this manager and store it in the cluster",
    requestBody: {
      required: true,
      description:
        "A tar archive. Its first entry is build.json, with Image, Dockerfile (the text), and optionally Target, Platform, Args, Labels, NoCache, Pull, Network, ExtraHosts, ShmSize, RegistryAuth (by registry) and BuiltImages (the Image and ID of the stack's earlier builds, by their name in the Dockerfile). The other entries are the build context",
      content: { "application/x-tar": {} },
    },
    responses: {
      200: {
        description:
          "One JSON object per line. Output has text from the build. The last line has Error, or Result with ID, Reference, LayersSent and BytesSent",
        content: { "application/x-ndjson": {} },
      },
      400: "The archive, the options or the Dockerfile are invalid",
      403: "The build needs the admin role",
      503: "Too many builds are running",
    },
  },
  handler: async (c, context) => {
    const stack = c.req.param("name");
    if (!STACK_NAME.test(stack)) {
      throw new ClusterError(
        "invalid-argument",
        `Invalid stack name ${JSON.stringify(stack)}: use up to 63 letters, digits, "_", "." and "-"`,
      );
    }
    const caller = currentCaller();
    const isAdmin = !caller || !isLimited(caller);
    const foreignImages = await context.deps.read((view) => {
      if (!isAdmin) requireActiveNode(view, context.deps.localNode().nodeId);
      return imagesOutOfScope(view);
    });
    const builder = await builderOf(context);
    const { body, signal } = c.req.raw;
    const events = await builder.start({
      stack,
      user: caller?.name,
      isAdmin,
      foreignImages,
      body,
      signal,
      store: storeImage(context, stack),
    });
    return c.body(events.pipeThrough(new TextEncoderStream()), 200, {
      "Content-Type": "application/x-ndjson",
    });
  },
});

/** Managers are drained to keep users' code off them, and a build runs users' code. */
function requireActiveNode(view: ClusterView, nodeId: string | undefined): void {
  const availability = view.node(nodeId ?? "")?.spec.Availability ?? "active";
  if (availability === "active") return;
  throw new ClusterError(
    "forbidden",
    `This manager's availability is "${availability}", so only the admin role can build on it. Connect to an active manager, or build on a machine with Docker`,
  );
}

function imagesOutOfScope(view: ClusterView): string[] {
  return view
    .services()
    .filter(({ spec }) => !isStackInScope(spec.Labels?.[STACK_LABEL]))
    .flatMap(({ spec }) => spec.TaskTemplate.ContainerSpec?.Image ?? []);
}

function storeImage(context: ApiContext, stack: string): BuildJob["store"] {
  return async ({ id, name, signal }) => {
    async function* archive(): AsyncGenerator<Uint8Array> {
      signal.throwIfAborted();
      const target = `/images/${id}/get`;
      const stream = await openEngineStream({
        socketPath: context.deps.engineSocket,
        target,
        timeoutMs: EXPORT_TIMEOUT_MS,
      });
      try {
        if (stream.status !== 200)
          throw engineRejected(
            stream.status,
            `Cannot export the built image: the Docker Engine returned status ${stream.status}`,
          );
        for (let chunk; (chunk = await stream.read(EXPORT_TIMEOUT_MS));) {
          signal.throwIfAborted();
          yield chunk;
        }
      } finally {
        stream.close();
      }
    }
    const { layerSourceOf } = await import("../../../features/images/builds/engine-images.ts");
    const { reference, layersSent, bytesSent } = await importImage(context, {
      ...(await layerSourceOf(context.engine, id, signal)),
      archive,
      name,
      stack,
    });
    return { Reference: reference, LayersSent: layersSent, BytesSent: bytesSent };
  };
}
