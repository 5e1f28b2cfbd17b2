/**
 * Stateless cookies which prove that a sender can receive packets at its source address. Nothing is stored, so requests
 * from spoofed addresses use no memory.
 */
import { createHmac, randomBytes, timingSafeEqual } from "node:crypto";

/** The length of a cookie in hex digits. */
export const COOKIE_LENGTH = 32;
/**
 * Cookies rotate at this interval. A cookie is accepted in the current and the next interval, so it is valid for 30 to
 * 60 s.
 */
const PERIOD_MS = 30_000;

/** Creates a cookie issuer with a random secret. It accepts only its own cookies. */
export function createCookies(nowMs: () => number) {
  const secret = randomBytes(32);
  const make = (address: string, salt: string, age: number) =>
    createHmac("sha256", secret)
      .update(`${Math.floor(nowMs() / PERIOD_MS) - age} ${address} ${salt}`)
      .digest("hex")
      .slice(0, COOKIE_LENGTH);
  return {
    /** Returns a cookie for the address and the request's salt. Neither may contain spaces. */
    make: (address: string, salt: string) => make(address, salt, 0),
    isTrue: (proof: string, address: string, salt: string): boolean =>
      proof.length === COOKIE_LENGTH &&
      [0, 1].some((age) => {
        const own = Buffer.from(make(address, salt, age));
        const shown = Buffer.from(proof);
        return shown.length === own.length && timingSafeEqual(own, shown);
      }),
  };
}
