/** The requests of the `volume-move` stream protocol. They name a volume, and never a path or an rsync option. */
import type { Readable, Writable } from "node:stream";
import { z } from "zod";
import { markerRef, volumeMarker } from "../../../../net/rpc/marker-schema.ts";
import { volumeName as name } from "../../../../net/rpc/volume-schemas.ts";
import { relayedTextMap } from "../../../platform/host/shape.ts";

const labels = relayedTextMap;
const marker = markerRef.optional();
const target = z.object({ marker, data: volumeMarker.shape.data.optional() }).optional();
const poolGroup = z
  .string()
  .regex(/^\w{1,64}$/)
  .optional();
const pass = { name, isFinal: z.boolean(), isChecksummed: z.boolean() };

export const requestSchema = z.discriminatedUnion("type", [
  z.object({
    type: z.literal("inspect"),
    name,
    isMoved: z.boolean().optional(),
    poolGroup,
    marker,
  }),
  z.object({
    type: z.literal("pull"),
    image: z.string(),
    registryAuth: z.string().optional(),
    policy: z.string().optional(),
  }),
  z.object({ type: z.literal("create"), name, labels, poolGroup }),
  z.object({ type: z.literal("send"), ...pass, marker }),
  z.object({ type: z.literal("receive"), ...pass, target }),
  z.object({ type: z.literal("stamp"), name }),
  /** These two compare the contents of recently changed files, and write nothing. */
  z.object({ type: z.literal("send-checksums"), name, sinceMs: z.number().int().nonnegative() }),
  z.object({ type: z.literal("receive-checksums"), name }),
  z.object({ type: z.literal("digest"), name }),
  /** ../standby/protocol.ts has the calls. A request ends the running ones that have its `subject`. */
  z.object({
    type: z.literal("standby"),
    call: z.string(),
    subject: z.string().optional(),
    params: z.unknown(),
  }),
]);
export type MoveRequest = z.infer<typeof requestSchema>;

/** The first message of a stream. `term` is the Raft term of the leader that sends it. */
export const callSchema = z.object({ term: z.number(), request: requestSchema });
export type MoveCall = z.infer<typeof callSchema>;

export const RESULT_SCHEMAS = {
  inspect: z.object({
    freeBytes: z.number(),
    idMapping: z.string(),
    volume: z
      .object({
        labels,
        usedBytes: z.number(),
        largestBytes: z.number(),
        apparentBytes: z.number(),
        /** A path at which a task that writes to the volume has other data. */
        anonymousPath: z.string().exactOptional(),
        hasLateWrites: z.boolean().exactOptional(),
      })
      .exactOptional(),
  }),
  pull: z.object({}),
  create: z.object({}),
  send: z.object({ startedAtMs: z.number() }),
  receive: z.object({}),
  stamp: markerRef,
  "send-checksums": z.object({ differingCount: z.number() }),
  "receive-checksums": z.object({}),
  digest: z.object({ entryCount: z.number(), digest: z.string() }),
  standby: z.unknown(),
} satisfies Record<MoveRequest["type"], z.ZodType>;
export type ResultOf<Type extends MoveRequest["type"]> = z.infer<(typeof RESULT_SCHEMAS)[Type]>;

/** The bytes that a node's rsync reads and writes. */
export type Pipes = { input: Readable; output: Writable };
/** Runs a call on one node. Aborting `signal` stops the node's work. */
export type CallHandler = (call: MoveCall, pipes: Pipes, signal: AbortSignal) => Promise<unknown>;
