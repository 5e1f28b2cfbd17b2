/** The routes behind `shoal run` (core/orchestrator/DESIGN.md). */
import { z } from "zod";
import { refusal } from "../../../../core/errors.ts";
import { newId, type UnixMs } from "../../../../core/ids.ts";
import { localVolumeMounts } from "../../../../core/objects/local-data.ts";
import type { OneOff } from "../../../../core/objects/service.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { ONE_OFF_LEVEL, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  exclusiveSourcesOf,
  statefulWriters,
  writesAlone,
} from "../../../../core/volumes/one-off-writers.ts";
import { oneOffSpec, requireNoWait, type WithheldMount } from "../../../specs/one-off.ts";
import { readBody } from "../../../specs/request/body.ts";
import { findScopedService } from "../../authz/stack-scope.ts";
import { propose, proposeWithRetry } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const words = z.array(z.string()).min(1).max(10_000).optional();
const createSchema = z.strictObject({
  Args: words,
  Entrypoint: words,
  Env: z
    .array(z.string().regex(/^[^=]+=/, "expected NAME=VALUE"))
    .max(10_000)
    .default([]),
  User: z.string().optional(),
  Dir: z.string().optional(),
  TTY: z.boolean().default(false),
  ConsoleSize: z.array(z.number().int().min(0).max(65_535)).length(2).optional(),
  Slot: z.number().int().positive().optional(),
  WithVolumes: z.boolean().default(false),
});
const renewSchema = z.strictObject({ TaskID: z.string().optional() });

export type OneOffResponse = { ID: string; Name: string; Withheld: WithheldMount[] };

function renewal(
  view: ClusterView,
  ref: string,
  taskId: string | undefined,
  nowMs: UnixMs,
): StoreAction[] {
  const job = findScopedService(view, ref);
  const { id, version: ifVersion, spec } = job;
  if (!job.oneOff) throw refusal(`service ${spec.Name} is not a one-off command`);
  const { isOverdue: _isOverdue, ...oneOff } = job.oneOff;
  if (taskId !== undefined && taskId !== oneOff.taskId) {
    const task = view.task(taskId);
    if (oneOff.taskId !== undefined || task?.serviceId !== id)
      throw refusal(`cannot start task ${taskId}: it is not the waiting task of ${spec.Name}`);
    const writers = statefulWriters(view, job);
    const taken = exclusiveSourcesOf(job).find((it) => writers.has(it));
    if (taken !== undefined)
      throw refusal(`${writers.get(taken)} has begun to use ${taken}: run the command again`);
    const { serviceName = "", slot = 0 } = oneOff.replica ?? {};
    const owner = view.serviceByName(serviceName);
    const nodeId = localVolumeMounts(task.spec).length > 0 ? task.nodeId : undefined;
    if (owner) requireNoWait(view, owner, { slot, nodeId }, nowMs);
    oneOff.taskId = taskId;
  }
  return [{ type: "update", table: "service", id, ifVersion, set: { oneOff } }];
}

export const ONE_OFF_ROUTES = [
  route({
    method: "POST",
    path: "/shoal/v1/services/:id/run",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "createOneOff",
      summary:
        "Create a job for a one-off command with the service's settings. Its task waits until it is started",
      requestBody: {
        required: true,
        ...json(
          "Args, Entrypoint, Env, User, Dir, TTY and ConsoleSize: as in a container. Slot: the replica whose volumes it gets. WithVolumes: mount even those that a stateful task is using",
          { type: "object" },
        ),
      },
      responses: {
        200: "The job's ID and Name, and the mounts that are Withheld",
        400: "The service has no such replica, or the cluster is not fully upgraded",
        404: "No such service",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const request = await readBody(c, createSchema);
      const id = newId(deps.random);
      const { spec, withheld, oneOff } = await deps.read((view) => {
        const service = findScopedService(view, c.req.param("id"));
        requireLevel(view, ONE_OFF_LEVEL, "one-off commands");
        if (service.isHeld)
          throw refusal(
            `${service.spec.Name} is waiting for its data: run "shoal cluster recover"`,
          );
        const { slot, ...job } = oneOffSpec(view, service, { id, nowMs: deps.nowMs() }, request);
        const oneOff: OneOff = {
          replica: { serviceName: service.spec.Name, slot },
          ...(request.ConsoleSize && { consoleSize: request.ConsoleSize }),
          ...(request.WithVolumes && { sharesData: true }),
          ...(writesAlone(service.spec) && { isStateful: true }),
        };
        return { ...job, oneOff };
      });
      const jobStatus = { iteration: 0, lastExecutionAtMs: deps.nowMs() };
      await propose(context, [
        { type: "create", table: "service", object: { id, spec, jobStatus, oneOff } },
      ]);
      return c.json({ ID: id, Name: spec.Name, Withheld: withheld } satisfies OneOffResponse);
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/services/:id/renew",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "renewOneOff",
      summary:
        "Keep the job of a one-off command for another minute, and optionally start its task",
      requestBody: {
        required: true,
        ...json("TaskID: the task to start, once the client is attached to it", { type: "object" }),
      },
      responses: {
        200: "The job is renewed",
        400: "The service is not a one-off command, or the task cannot start",
        404: "No such service",
      },
    },
    handler: async (c, context) => {
      const { TaskID } = await readBody(c, renewSchema);
      await proposeWithRetry(context, () =>
        context.deps.read((view) => renewal(view, c.req.param("id"), TaskID, context.deps.nowMs())),
      );
      return c.json({});
    },
  }),
];
