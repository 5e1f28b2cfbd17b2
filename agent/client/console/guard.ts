/**
 * Access control for the console. Listening on loopback is not enough, because every local user and every page in the
 * browser can reach it.
 *
 * 1. The printed link contains a single-use token, which is exchanged for an HttpOnly cookie.
 * 2. All pages are under a random path, and the cookie is scoped to that path. Browsers send cookies to every port of a
 *    host, and other local servers must not receive this cookie.
 * 3. The `Host` header must be the console's address, which prevents DNS rebinding. Every request other than a plain
 *    GET also needs a matching `Origin`.
 */
import { createHash, randomBytes, timingSafeEqual } from "node:crypto";
import type { MiddlewareHandler } from "hono";
import { deleteCookie, getCookie, setCookie } from "hono/cookie";

const COOKIE = "shoal";

/**
 * Builds the Content-Security-Policy, which allows only the console's own origin and forbids framing. `styleNonce`
 * permits the inline styles of the browser terminal.
 */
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
  /** The random path prefix of all pages, such as `/3f9c…/`. */
  base: string;
  styleNonce: string;
  /** Returns a new single-use link. */
  link(port: number): string;
  /**
   * Returns middleware that rejects unauthorized requests, and exchanges a link's single-use token for a session
   * cookie.
   */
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
        return c.text("Request denied: it comes from another origin.\n", 403);
      }
      const presented = c.req.query("token");
      if (presented !== undefined && isPlainGet && c.req.path === base) {
        if (token === undefined || !constantTimeEquals(presented, token)) {
          deleteCookie(c, COOKIE, { path: base });
          return c.text(
            'This link was already used. Press Enter in "shoal ui" for a new link.\n',
            403,
          );
        }
        token = undefined;
        setCookie(c, COOKIE, session, { path: base, httpOnly: true, sameSite: "Strict" });
        return c.redirect(base, 303);
      }
      if (!constantTimeEquals(getCookie(c, COOKIE) ?? "", session)) {
        return c.text('Open the link printed by "shoal ui".\n', 401);
      }
      return next();
    },
  };
}

/** Compares two strings in constant time. */
function constantTimeEquals(a: string, b: string): boolean {
  const digest = (text: string) => createHash("sha256").update(text).digest();
  return timingSafeEqual(digest(a), digest(b));
}
