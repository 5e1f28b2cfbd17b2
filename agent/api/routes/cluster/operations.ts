/** Routes that list and cancel operations. Each kind of operation has its own route that starts it. */
import { ClusterError } from "../../../../core/errors.ts";
import type { Operation } from "../../../../core/objects/operation.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { proposeWithRetry } from "../common/context.ts";
import { route } from "../common/route.ts";
import type { OperationInfo } from "../../../specs/volumes.ts";

export const OPERATION_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/operations",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listOperations",
      summary: "List running and recent operations, oldest first (managers only)",
      responses: {
        200: "Each operation's kind, title, state, message, progress and user, and its service or volumes",
      },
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
  const { id, details, title, state, message, progress, stack, by, isCancelled } = operation;
  const total = progress?.totalBytes === undefined ? {} : { TotalBytes: progress.totalBytes };
  return {
    ID: id,
    Kind: details.kind,
    Title: title,
    State: state,
    Message: message,
    ...(progress ? { Progress: { DoneBytes: progress.doneBytes, ...total } } : {}),
    ...(stack === undefined ? {} : { Stack: stack }),
    ...subjectOf(details),
    ...(by === undefined ? {} : { By: by }),
    ...(isCancelled ? { IsCancelled: true } : {}),
    CreatedAt: new Date(operation.createdAtMs).toISOString(),
    UpdatedAt: new Date(operation.updatedAtMs).toISOString(),
  };
}

function subjectOf(details: Operation["details"]): Pick<OperationInfo, "Service" | "Volumes"> {
  if (details.kind === "move") return { Volumes: details.volumes };
  if (details.kind === "removal") return { Volumes: [details.name] };
  if (details.kind === "backup") return { Service: details.serviceName };
  if (details.kind !== "restore") return {};
  const { serviceName, newVolume } = details;
  return { Service: serviceName, ...(newVolume === undefined ? {} : { Volumes: [newVolume] }) };
}
