import type { Context } from "hono";
import type { StatusCode } from "hono/utils/http-status";

/** Relays an engine response with its status, content type, redirect location and body. */
export function relayResponse(c: Context, response: Response): Response {
  for (const name of ["content-type", "location"]) {
    const value = response.headers.get(name);
    if (value !== null) c.header(name, value);
  }
  // The cast is needed because Hono's type lists only known status codes, while the engine may return any status.
  return c.newResponse(response.body, response.status as StatusCode);
}
