/** The engine's description of a volume, in a listing or an inspection. */
import { z } from "zod";
import { relayedTextMap } from "../host/shape.ts";

const textMap = relayedTextMap.nullish();

export const engineVolume = z.object({
  Driver: z.string(),
  Mountpoint: z.string(),
  Labels: textMap,
  Options: textMap,
});
