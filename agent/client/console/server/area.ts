/** An area serves a group of pages: the routes that they read, and the actions behind their buttons. */
import type { Hono } from "hono";
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { ClusterApi } from "../../api-client.ts";

/** A name or ID in a request. */
export const nameField = z.string().min(1).max(256);

/** Validates a request body and performs its action. The result is sent to the page as JSON. */
export type ActionHandler = (api: ClusterApi, body: unknown) => Promise<object | void>;

export type Area<A extends { do: string }> = {
  /** Adds routes that change nothing. They also work under `--read-only`. */
  routes(pages: Hono, api: ClusterApi): void;
  /** Everything that changes the cluster, by the `do` field of the request to `POST do`. */
  actions: Record<A["do"], ActionHandler>;
};

export function action<S extends z.ZodRawShape>(
  fields: S,
  run: (api: ClusterApi, input: z.output<z.ZodObject<S>>) => Promise<object | void>,
): ActionHandler {
  const schema = z.object(fields);
  return (api, body) => run(api, parseBody(schema, body));
}

/** @throws {ClusterError} with code `invalid-argument` if the body is malformed. */
export function parseBody<T>(schema: z.ZodType<T>, body: unknown): T {
  const parsed = schema.safeParse(body);
  if (parsed.success) return parsed.data;
  const [issue] = parsed.error.issues;
  throw new ClusterError(
    "invalid-argument",
    `Invalid request: ${issue?.path.join(".") ?? ""}: ${issue?.message ?? ""}`,
  );
}
