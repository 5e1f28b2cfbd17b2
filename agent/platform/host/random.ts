import { randomBytes, randomInt } from "node:crypto";
import type { Random } from "../../../core/random.ts";

/** The real source of randomness for IDs, tokens and jitter. Simulation tests use a seeded source instead. */
export const systemRandom: Random = {
  next: () => randomInt(0, 2 ** 32) / 2 ** 32,
  bytes: (count) => randomBytes(count),
};
