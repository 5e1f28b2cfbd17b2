/** The engine's description of a volume, in a listing or an inspection. */
import { z } from "zod";

const textMap = z.record(z.string(), z.string()).nullish();

export const engineVolume = z.object({
  Driver: z.string(),
  Mountpoint: z.string(),
  Labels: textMap,
  Options: textMap,
});
