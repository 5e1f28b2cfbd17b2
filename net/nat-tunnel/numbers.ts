/**
 * Allocates the NAT tunnel's session numbers. Each encrypted packet starts with a number that identifies its session.
 * There are 32,768 numbers, and each peer uses at most four. If they run out, several sessions share a number, and the
 * receiver tries to decrypt with each.
 */
import { isSameEndpoint } from "./udp-endpoint.ts";

/** Session numbers have the top bit set, which distinguishes packets from handshake messages. */
export const SESSION_NUMBER_MIN = 0x8000;
export const SESSION_NUMBER_MAX = 0xffff;
/**
 * The number of random attempts to find an unused session number. With half of the numbers free, all 20 fail about once
 * in a million.
 */
const TRIES = 20;

export type SessionRegistry<Held> = {
  /** Returns a random session number, unused if possible. */
  choose(): number;
  add(one: Held): void;
  delete(one: Held): void;
  /** Returns the sessions that use this session number. Those whose remote UDP address is `place` come first. */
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
      const isFrom = (one: Held) => Number(isSameEndpoint(one.place, place));
      return some.toSorted((a, b) => isFrom(b) - isFrom(a));
    },
    all: () => [...held.values()].flat(),
  };
}
