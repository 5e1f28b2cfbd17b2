/**
 * Who gets into the console. It listens on loopback, which every user of the machine and every page in the browser can
 * reach, so that alone is no border.
 *
 * 1. The link that is printed has a token that works once, and gives a cookie that no script reads.
 * 2. All pages lie below a path that nobody can guess, and the cookie is for that path: browsers send cookies to every
 *    port of a host, and another server on this machine must not be sent this one.
 * 3. `Host` must be ours: a name that somebody has made to lead here is refused. What is no plain GET needs its
 *    `Origin`.
 */
import { createHash, randomBytes, timingSafeEqual } from "node:crypto";
import type { MiddlewareHandler } from "hono";
import { deleteCookie, getCookie, setCookie } from "hono/cookie";

const COOKIE = "shoal";

/** Nothing from elsewhere, no script but our own, in nobody's frame. `styleNonce`: of the terminal's own styles. */
function policy(styleNonce: string): string {
  return [
    "default-src 'none'",
    "script-src 'self'",
    `style-src 'self' 'nonce-${styleNonce}'`,
    "connect-src 'self'",
    "img-src 'self'",
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
  ].join("; ");
}

export type Guard = {
  /** Below which everything is: `/3f9c…/` */
  base: string;
  styleNonce: string;
  /** For the browser; opens the console once. */
  link(port: number): string;
  /** Refuses whatever has no right to be here, and gives the cookie for the token. */
  middleware(port: () => number): MiddlewareHandler;
};

export function createGuard(): Guard {
  const base = `/${randomBytes(12).toString("hex")}/`;
  const styleNonce = randomBytes(12).toString("hex");
  const session = randomBytes(32).toString("hex");
  let token: string | undefined;

  return {
    base,
    styleNonce,
    link: (port) => {
      token = randomBytes(24).toString("hex");
      return `http://127.0.0.1:${port}${base}?token=${token}`;
    },
    middleware: (port) => async (c, next) => {
      c.header("Content-Security-Policy", policy(styleNonce));
      c.header("X-Frame-Options", "DENY");
      c.header("X-Content-Type-Options", "nosniff");
      c.header("Referrer-Policy", "no-referrer");
      c.header("Cross-Origin-Opener-Policy", "same-origin");
      c.header("Cross-Origin-Resource-Policy", "same-origin");
      c.header("Cache-Control", "no-store");
      const host = c.req.header("host") ?? "";
      const hosts = [`127.0.0.1:${port()}`, `localhost:${port()}`];
      if (!hosts.includes(host)) return c.text(`"${host}" is not this console's address.\n`, 403);
      const isPlainGet = c.req.method === "GET" && c.req.header("upgrade") === undefined;
      const origin = c.req.header("origin");
      if (origin === undefined ? !isPlainGet : origin !== `http://${host}`) {
        return c.text("Refused: the call comes from another page.\n", 403);
      }
      const shown = c.req.query("token");
      if (shown !== undefined && isPlainGet && c.req.path === base) {
        if (token === undefined || !isSame(shown, token)) {
          deleteCookie(c, COOKIE, { path: base });
          return c.text('This link has been used: run "shoal ui" again for another.\n', 403);
        }
        token = undefined;
        setCookie(c, COOKIE, session, { path: base, httpOnly: true, sameSite: "Strict" });
        return c.redirect(base, 303);
      }
      if (!isSame(getCookie(c, COOKIE) ?? "", session)) {
        return c.text('Open the link that "shoal ui" has printed.\n', 401);
      }
      return next();
    },
  };
}

/** In a time that says nothing of where they differ. */
function isSame(one: string, other: string): boolean {
  const digest = (text: string) => createHash("sha256").update(text).digest();
  return timingSafeEqual(digest(one), digest(other));
}
