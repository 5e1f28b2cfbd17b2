/** The points at which an agent can be made to crash. Once a point is armed, the agent crashes on reaching it. */
export const CRASH_POINTS = [
  "at-rest",
  "before-persist",
  "after-persist",
  "amid-sends",
  "before-apply",
  "before-state-commit",
  "after-state-commit",
  "before-journal",
  "after-journal",
] as const;
export type CrashPoint = (typeof CRASH_POINTS)[number];

/** Thrown at an armed crash point. The simulator catches it and kills the process. */
export class SimulatedCrash extends Error {
  override name = "SimulatedCrash";
}

export type CrashPoints = { armed: CrashPoint | undefined; pass(point: CrashPoint): void };

export function createCrashPoints(): CrashPoints {
  const points: CrashPoints = {
    armed: undefined,
    pass: (point) => {
      if (points.armed === point) throw new SimulatedCrash(point);
    },
  };
  return points;
}
