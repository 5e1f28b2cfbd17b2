/** Routes of the images that the cluster stores (agent/features/images/store/DESIGN.md). */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { blobsOf, type ClusterImage } from "../../../../core/objects/image.ts";
import { nameOf } from "../../../../core/scheduler/home.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { listText } from "../../../../core/text.ts";
import { CHUNK_BYTES_MAX } from "../../../platform/blobs/store.ts";
import { decodeChunk } from "../../../features/images/store/chunks.ts";
import { matchingTag, referenceOf } from "../../../features/images/store/names.ts";
import {
  blobDigest,
  pushRequestSchema,
  stackName,
} from "../../../features/images/store/protocol.ts";
import { untagAction } from "../../../features/images/store/receive.ts";
import { backupNamesOf, usersOf } from "../../../specs/images/needed-images.ts";
import { isAvailable } from "../../../specs/images/retention.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { parseBody } from "../../../specs/request/body.ts";
import { authorizeActions } from "../../../specs/policy/write-policy.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { currentCaller, isStackInScope } from "../../request/caller.ts";
import { proposeWithRetry } from "../common/context.ts";
import { pushTarget } from "./image-import.ts";
import { DISTRIBUTION_ROUTE } from "../common/image-names.ts";
import { route } from "../common/route.ts";

const ID_PREFIX = /^(?:.*@)?(?:sha256:)?([0-9a-f]{4,64})$/;
const USERS_SHOWN_MAX = 5;

const byteCount = z
  .string()
  .regex(/^\d{1,15}$/)
  .transform(Number);
const uploadSchema = z.strictObject({
  digest: blobDigest,
  stack: stackName.optional(),
  size: byteCount,
  offset: byteCount,
  encoding: z.literal("zstd").optional(),
});
const removalSchema = z.strictObject({
  name: z.string().min(1).max(512),
  stack: stackName.optional(),
});

export type ImageInfo = {
  ID: string;
  Reference: string;
  Repository: string;
  Tags: string[];
  Stack?: string;
  Platform: string;
  SizeBytes: number;
  Copies: { NodeID: string; Hostname: string; Available: boolean }[];
  InUse: boolean;
  CreatedAt: string;
};
export type ImageRemoval = { Untagged: string[]; Deleted: string[] };

export const IMAGE_ROUTES = [
  DISTRIBUTION_ROUTE,

  route({
    method: "GET",
    path: "/shoal/v1/images",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listImages",
      summary: "List the images that the cluster stores, newest first (managers only)",
      responses: { 200: "Each image's names, stack, platform, size and copies" },
    },
    handler: async (c, { deps }) => c.json(await deps.read(listImages)),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/images",
    role: "steer",
    scope: "label",
    openapi: {
      operationId: "pushImage",
      summary:
        "Store and name an image. Upload the missing layers and repeat the request until State is stored",
      requestBody: {
        required: true,
        description:
          "Name, Stack, Keep, ID (the digest of the configuration), Layers (the digests of the uncompressed layers) and Config (base64)",
        content: { "application/json": { schema: { type: "object" } } },
      },
      responses: { 200: "State: incomplete with Missing, replicating, or stored with Reference" },
    },
    handler: async (c, context) => {
      const request = parseBody(await c.req.text(), pushRequestSchema);
      return c.json(await (await pushTarget(context, request.Stack)).push(request));
    },
  }),

  route({
    method: "PUT",
    path: "/shoal/v1/images/layers/:digest",
    role: "steer",
    scope: "label",
    bodyBytesMax: CHUNK_BYTES_MAX,
    openapi: {
      operationId: "uploadImageLayer",
      summary: "Append at most 1 MiB to the upload of an uncompressed layer",
      query: {
        stack: "The stack that the image is pushed to",
        size: "The size of the whole layer",
        offset:
          "The position of this chunk. A chunk at another position than the upload's length is ignored",
        encoding: "zstd if this chunk is compressed",
      },
      requestBody: {
        required: true,
        description: "The chunk",
        content: { "application/octet-stream": {} },
      },
      responses: { 200: "Offset, at which to continue, and Complete" },
    },
    handler: async (c, context) => {
      const query = { ...c.req.query(), digest: c.req.param("digest") };
      const { digest, stack, size, offset, encoding } = checkShape(query, uploadSchema);
      const body = new Uint8Array(await c.req.arrayBuffer());
      const target = await pushTarget(context, stack);
      const bytes = await decodeChunk({ bytes: body, isCompressed: encoding !== undefined });
      const state = await target.upload({ digest, size, at: offset, bytes });
      return c.json({ Offset: state.offset, Complete: state.isComplete });
    },
  }),

  route({
    method: "DELETE",
    path: "/shoal/v1/images",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "removeImage",
      summary: "Remove an image's name, and the image with its last name",
      query: {
        name: "A name, an ID or an ID prefix",
        stack: "The image's stack, if several have this name",
      },
      responses: { 200: "Untagged and Deleted", 400: "The image is in use", 404: "No such image" },
    },
    handler: async (c, context) => {
      const { name, stack } = checkShape(c.req.query(), removalSchema);
      let removal: ImageRemoval | undefined;
      await proposeWithRetry(context, () =>
        context.deps.read((view) => {
          const { action, ...result } = planRemoval(view, name, stack);
          removal = result;
          return action;
        }),
      );
      return c.json(removal);
    },
  }),
];

function listImages(view: ClusterView): ImageInfo[] {
  const users = usersOf(view);
  return scopedView(view)
    .images()
    .toSorted((a, b) => b.createdAtMs - a.createdAtMs)
    .map((image) => ({
      ID: `sha256:${image.id}`,
      Reference: referenceOf(image),
      Repository: image.repository,
      Tags: image.tags,
      ...(image.stack === undefined ? {} : { Stack: image.stack }),
      Platform: `linux/${image.architecture}`,
      SizeBytes: blobsOf(image).reduce((sum, { size }) => sum + size, 0),
      Copies: image.copies
        .flatMap((id) => view.node(id) ?? [])
        .map((node) => ({ NodeID: node.id, Hostname: nameOf(node), Available: isAvailable(node) })),
      InUse: users.has(image.id),
      CreatedAt: new Date(image.createdAtMs).toISOString(),
    }));
}

function planRemoval(
  view: ClusterView,
  name: string,
  stack: string | undefined,
): ImageRemoval & { action: StoreAction } {
  const image = findImage(view, name, stack);
  const tag = matchingTag(image, name);
  const isNamed = backupNamesOf(view, image.id).some((it) => matchingTag(image, it) === tag);
  if (tag !== undefined && image.tags.length > 1 && !isNamed) {
    return { Untagged: [tag], Deleted: [], action: untagAction(image, tag) };
  }
  const action = {
    type: "remove",
    table: "image",
    id: image.id,
    ifVersion: image.version,
  } as const;
  // Authorize first, because the next error names the services that use a shared image.
  const caller = currentCaller();
  if (caller) authorizeActions(view, [action], caller);
  // No rollback can load a lost image, and its record fails every backup of the cluster.
  const holders = image.copies.flatMap((id) => view.node(id) ?? []);
  const users = [...(usersOf(view, { hasRollbacks: holders.length > 0 }).get(image.id) ?? [])];
  if (users.length > 0) {
    const advice =
      holders.length === 0
        ? ". It is lost, so deploy another image first"
        : holders.some(isAvailable)
          ? ""
          : `. Its copies are on ${holders.map(nameOf).join(", ")}: if those nodes will not return, remove them first (docker node rm)`;
    throw new ClusterError(
      "in-use",
      `Cannot remove image ${name}: it is needed to run or roll back ${listText(users, USERS_SHOWN_MAX)}${advice}`,
    );
  }
  return { Untagged: image.tags, Deleted: [`sha256:${image.id}`], action };
}

/** Prefers the images that the caller may change to the shared images that a stack-scoped user only sees. */
function findImage(view: ClusterView, name: string, stack: string | undefined): ClusterImage {
  const images = scopedView(view)
    .images()
    .filter((image) => stack === undefined || image.stack === stack);
  const named = images.filter((image) => matchingTag(image, name) !== undefined);
  const hex = ID_PREFIX.exec(name)?.[1];
  const matches =
    named.length > 0 || hex === undefined ? named : images.filter(({ id }) => id.startsWith(hex));
  const own = matches.filter((image) => isStackInScope(image.stack));
  const [first, second] = own.length > 0 ? own : matches;
  if (!first) throw new ClusterError("not-found", `No such image: ${name}`);
  if (!second) return first;
  throw new ClusterError(
    "invalid-argument",
    `${name} matches ${own.length} images: name the stack with --stack, or use an ID from "shoal image ls"`,
  );
}
