/**
 * Shares a limited resource between users. A user gets another slot only while holding fewer slots than are free. The
 * first user can thus take half of the slots, the second a quarter, and so on, and nobody needs a list of users. This
 * is the dynamic threshold that switches use for shared packet buffers.
 */
import { ClusterError } from "../../../core/errors.ts";

export type FairLimit = {
  /**
   * Takes a slot and returns the function that releases it. Further calls of that function do nothing.
   * @throws {ClusterError} with code `busy` if no slot is free, or the user has reached their share.
   */
  acquire(user: string | undefined): () => void;
};

/** `resource` names the slots and their place in errors, such as "log streams on this manager". */
export function createFairLimit(max: number, resource: () => string): FairLimit {
  const counts = new Map<string | undefined, number>();
  let total = 0;
  const add = (user: string | undefined, change: number) => {
    total += change;
    const count = (counts.get(user) ?? 0) + change;
    if (count === 0) counts.delete(user);
    else counts.set(user, count);
  };
  return {
    acquire: (user) => {
      const held = counts.get(user) ?? 0;
      if (held >= max - total) {
        const holder = user === undefined ? "this client" : `user "${user}"`;
        const reason =
          total >= max
            ? `all ${max} are in use. Try again later`
            : `${holder} has ${held} open, and the remaining ${max - total} of ${max} are reserved for other users. Close some and try again`;
        throw new ClusterError("busy", `Too many ${resource()}: ${reason}`);
      }
      add(user, 1);
      let isHeld = true;
      return () => {
        if (isHeld) add(user, -1);
        isHeld = false;
      };
    },
  };
}
