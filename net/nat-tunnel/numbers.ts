/**
 * Who speaks, by the number that a sealed packet begins with. There are 32,768, and each node has four at most; where
 * more nodes than that dial one listener, some share a number, and the seal tells whose a packet is.
 */

/** Below, a message begins with its brace (tunnel.ts). */
export const NUMBER_MIN = 0x8000;
export const NUMBER_MAX = 0xffff;
/** With half of the numbers free, one in a million choices finds none. */
const TRIES = 20;

export type Numbers<Held> = {
  /** One that nobody has, if there are some left. */
  choose(): number;
  add(one: Held): void;
  delete(one: Held): void;
  /** Whose a packet with that number from that place may be, the likeliest first. */
  having(number: number, place: Buffer): readonly Held[];
  all(): Held[];
};

/** `randomInt`: from the first number on, below the second. */
export function createNumbers<Held extends { number: number; place: Buffer }>(
  randomInt: (min: number, end: number) => number,
): Numbers<Held> {
  const held = new Map<number, Held[]>();
  return {
    choose: () => {
      let chosen = NUMBER_MIN;
      for (let n = 0; n < TRIES; n++) {
        chosen = randomInt(NUMBER_MIN, NUMBER_MAX + 1);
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
