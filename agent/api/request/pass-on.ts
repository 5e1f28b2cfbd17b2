import type { Context } from "hono";
import type { StatusCode } from "hono/utils/http-status";

/** The engine's answer as ours: status, type, redirect target and body. */
export function passOn(c: Context, answer: Response): Response {
  for (const name of ["content-type", "location"]) {
    const value = answer.headers.get(name);
    if (value !== null) c.header(name, value);
  }
  // Whatever the engine has said is a status.
  return c.newResponse(answer.body, answer.status as StatusCode);
}
