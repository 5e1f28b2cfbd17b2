/** The requests for standby copies, which travel over the streams of moves. None of them names a path. */
import { z } from "zod";
import { MOVE_VOLUMES_MAX } from "../../../../core/objects/volume-move.ts";
import { markerRef, volumeMarker } from "../../../../net/rpc/marker-schema.ts";
import { volumeName as name } from "../../../../net/rpc/volume-schemas.ts";
import { standbyId as id, standbyRef } from "./grants.ts";
import { relayedTextMap } from "../../../platform/host/shape.ts";

const { data } = volumeMarker.shape;
const list = <Item extends z.ZodType>(item: Item) => z.array(item).max(MOVE_VOLUMES_MAX);
const labels = relayedTextMap;
/** The source's subvolume, a hyphen and an ID. */
const snapshot = z.string().regex(/^\w{1,64}-\w{1,64}$/);
/** A time on the standby's node. */
const instant = z.object({ bootId: z.string(), uptimeMs: z.number(), atMs: z.number() });

/** Describes the complete copy of an assignment. */
export const manifestSchema = z.object({
  snapshot,
  takenAt: instant,
  volumes: list(z.object({ name, data, labels })),
  group: id.optional(),
});
export type Manifest = z.infer<typeof manifestSchema>;

const heldCopy = z.object({
  snapshot,
  ageMs: z.number().optional(),
  volumes: list(z.object({ name, data })),
  group: id.optional(),
});

const call = <Params extends z.ZodRawShape, Result extends z.ZodRawShape>(
  params: Params,
  result: Result,
) => ({ params: z.object(params), result: z.object(result) });

export const STANDBY_CALLS = {
  /** On the source: copies a volume into a subvolume. With `sinceMs`, it also verifies the copy and links it. */
  fill: call(
    { name, group: id, marker: markerRef.optional(), sinceMs: z.number().optional() },
    { startedAtMs: z.number() },
  ),
  /** On the source: takes a snapshot, and writes its difference from `parent`. */
  send: call(
    {
      standby: standbyRef,
      volumes: list(z.object({ name, data, marker: markerRef.optional() })),
      snapshot,
      parent: snapshot.optional(),
      /** The pass of a switch before or after its tasks have stopped. */
      stage: z.enum(["first", "final"]).optional(),
    },
    { labels: z.record(name, labels), idMapping: z.string() },
  ),
  /** On the source: fails unless the volume has this data. */
  confirm: call({ name, data }, {}),
  /** Begins a pass. `index` is that of the state from which it was planned. */
  open: call(
    { id, sourceId: z.string(), index: z.number() },
    { now: instant, copy: heldCopy.optional() },
  ),
  receive: call({ id, snapshot }, {}),
  /** Makes a received snapshot the copy. */
  commit: call({ id, manifest: manifestSchema, idMapping: z.string() }, {}),
  /** Lists the copies, and deletes the sent snapshots of all assignments but `sentIds`, if given. */
  list: call(
    { sentIds: z.array(id).optional() },
    { copies: z.array(z.object({ id, copy: heldCopy.optional() })) },
  ),
  /** Deletes a copy, after making ordinary volumes of the parts in `kept`. `snapshot` is the one that was listed. */
  drop: call({ id, kept: list(name), snapshot: snapshot.optional() }, { names: z.array(name) }),
  /** Ends the grants. `waitMs` is how long the last one may still be valid. */
  refuse: call({ id, index: z.number() }, { waitMs: z.number(), copy: heldCopy.optional() }),
  /** Removes a volume, whose files move to the new volume `asideName` unless they are spare. */
  clear: call({ name, asideName: name, isSpare: z.boolean() }, { isSetAside: z.boolean() }),
  promote: call(
    {
      id,
      group: id,
      volumes: list(z.object({ name, data })),
      /** The last pass of a switch. */
      snapshot: snapshot.optional(),
      ageMsMax: z.number().optional(),
    },
    { stamps: z.record(name, markerRef), ageMs: z.number().optional() },
  ),
};

export type StandbyCall = keyof typeof STANDBY_CALLS;
export type ParamsOf<Call extends StandbyCall> = z.infer<(typeof STANDBY_CALLS)[Call]["params"]>;
export type AnswerOf<Call extends StandbyCall> = z.infer<(typeof STANDBY_CALLS)[Call]["result"]>;

/** The leader's calls. They reject as those of `MoveNodes` do, and the error's `nodeId` detail says who has failed. */
export type StandbyNodes = {
  call<Call extends Exclude<StandbyCall, "send" | "receive">>(
    nodeId: string,
    call: Call,
    params: ParamsOf<Call>,
    signal: AbortSignal,
  ): Promise<AnswerOf<Call>>;
  /** Runs `send` on the source and `receive` on the standby's node. */
  transfer(
    sourceId: string,
    params: ParamsOf<"send">,
    signal: AbortSignal,
    onBytes: (count: number) => void,
  ): Promise<AnswerOf<"send">>;
};
