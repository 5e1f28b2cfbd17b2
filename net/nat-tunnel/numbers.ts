/**
 * Allocates session numbers, which start each encrypted packet and select its session. There are 32,768, and a peer
 * uses at most four. If a listener runs out, sessions share numbers and decryption identifies the right session.
 */

/** Session numbers have the top bit set, which distinguishes packets from JSON handshake messages. */
export const SESSION_NUMBER_MIN = 0x8000;
export const SESSION_NUMBER_MAX = 0xffff;
/** With half of the numbers free, 20 random attempts fail about once in a million. */
const TRIES = 20;

export type SessionRegistry<Held> = {
  /** Returns a random number, unused if possible. */
  choose(): number;
  add(one: Held): void;
  delete(one: Held): void;
  /** Returns the sessions with this number. Those whose peer is at `place` come first. */
  having(number: number, place: Buffer): readonly Held[];
  all(): Held[];
};

/** Creates an empty registry. `randomInt` returns an integer in [min, end). */
export function createSessionRegistry<Held extends { number: number; place: Buffer }>(
  randomInt: (min: number, end: number) => number,
): SessionRegistry<Held> {
  const held = new Map<number, Held[]>();
  return {
    choose: () => {
      let chosen = SESSION_NUMBER_MIN;
      for (let n = 0; n < TRIES; n++) {
        chosen = randomInt(SESSION_NUMBER_MIN, SESSION_NUMBER_MAX + 1);
        if (!held.has(chosen)) break;
      }
      return chosen;
    },
    add: (one) => {
      held.set(one.number, [...(held.get(one.number) ?? []), one]);
    },
    delete: (one) => {
      const others = (held.get(one.number) ?? []).filter((other) => other !== one);
      if (others.length > 0) held.set(one.number, others);
      else held.delete(one.number);
    },
    having: (number, place) => {
      const some = held.get(number) ?? [];
      if (some.length < 2) return some;
      const isFrom = (one: Held) => Number(one.place.equals(place));
      return some.toSorted((a, b) => isFrom(b) - isFrom(a));
    },
    all: () => [...held.values()].flat(),
  };
}
