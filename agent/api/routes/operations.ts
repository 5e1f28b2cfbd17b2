/** Routes that list and cancel operations. Each kind of operation has its own route that starts it. */
import { ClusterError } from "../../../core/errors.ts";
import type { Operation } from "../../../core/objects/operation.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { scopedView } from "../authz/stack-scope.ts";
import { proposeWithRetry } from "./context.ts";
import { route } from "./route.ts";

export type OperationInfo = {
  ID: string;
  Kind: string;
  Title: string;
  State: Operation["state"];
  Message: string;
  Progress?: { DoneBytes: number; TotalBytes?: number };
  Stack?: string;
  CreatedAt: string;
  UpdatedAt: string;
};

export const OPERATION_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/operations",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listOperations",
      summary: "List running and recent operations, oldest first (managers only)",
      responses: { 200: "Each operation's kind, title, state, message and progress" },
    },
    handler: async (c, { deps }) => {
      const operations = await deps.read((view) => scopedView(view).operations());
      return c.json(operations.toSorted((a, b) => a.createdAtMs - b.createdAtMs).map(describe));
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/operations/:id",
    role: "look",
    scope: "object",
    openapi: {
      operationId: "getOperation",
      summary: "Get an operation by ID or ID prefix (managers only)",
      responses: { 200: "The operation", 404: "No such operation" },
    },
    handler: async (c, { deps }) =>
      c.json(describe(await deps.read((view) => findOperation(view, c.req.param("id"))))),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/operations/:id/cancel",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "cancelOperation",
      summary: "Cancel a running operation. It ends as failed once it has cleaned up",
      responses: {
        200: "The cancellation was recorded",
        400: "The operation has already ended",
        404: "No such operation",
      },
    },
    handler: async (c, context) => {
      await proposeWithRetry(context, async () => {
        const { id, state, version } = await context.deps.read((view) =>
          findOperation(view, c.req.param("id")),
        );
        if (state !== "running") {
          throw new ClusterError(
            "failed-precondition",
            `cannot cancel operation ${id}: it has already ended (${state})`,
          );
        }
        const set = { isCancelled: true } as const;
        return { type: "update", table: "operation", id, ifVersion: version, set };
      });
      return c.body(null, 200);
    },
  }),
];

function findOperation(view: ClusterView, ref: string): Operation {
  const visible = scopedView(view);
  const exact = visible.operation(ref);
  const [match, other] = exact
    ? [exact]
    : visible.operations().filter(({ id }) => id.startsWith(ref));
  if (!match) throw new ClusterError("not-found", `operation ${ref} not found`);
  if (!other) return match;
  throw new ClusterError("invalid-argument", `operation ${ref} is ambiguous: use a longer ID`);
}

function describe(operation: Operation): OperationInfo {
  const { id, details, title, state, message, progress, stack } = operation;
  const total = progress?.totalBytes === undefined ? {} : { TotalBytes: progress.totalBytes };
  return {
    ID: id,
    Kind: details.kind,
    Title: title,
    State: state,
    Message: message,
    ...(progress ? { Progress: { DoneBytes: progress.doneBytes, ...total } } : {}),
    ...(stack === undefined ? {} : { Stack: stack }),
    CreatedAt: new Date(operation.createdAtMs).toISOString(),
    UpdatedAt: new Date(operation.updatedAtMs).toISOString(),
  };
}
