/** The routes and actions of the stack pages. */
import { versionText } from "../../../../core/objects/stack.ts";
import type { Context } from "hono";
import { z } from "zod";
import type { PlanResponse, StackSummary } from "../../../api/routes/deploy/stack-responses.ts";
import type { ClusterApi } from "../../api-client.ts";
import type { StackAction, StackPlan, StackRevisions, StackRow } from "../messages/stacks.ts";
import { action, type Area, nameField, parseBody } from "./area.ts";
import { diffSources, planOf } from "./stack-diff.ts";
import {
  deployEdit,
  detailsOf,
  editSchema,
  review,
  sourceOf,
  stackPath,
  uploadedText,
  uploadedVariables,
  uploadSchema,
} from "./stack-editor.ts";

const SETTLED_STATES = new Set(["scheduled", "completed", "running"]);

export const STACKS: Area<StackAction> = {
  routes: (pages, api) => {
    const bodyOf = async <T>(c: Context, schema: z.ZodType<T>) =>
      parseBody(schema, await c.req.json().catch(() => undefined));
    pages.get("/stacks", async (c) => c.json(await rowsOf(api)));
    pages.get("/stacks/:name", async (c) => c.json(await revisionsOf(api, c.req.param("name"))));
    pages.get("/stacks/:name/source", async (c) =>
      c.json(await sourceOf(api, c.req.param("name"))),
    );
    pages.get("/stacks/:name/diff/:from{[0-9]+}/:to{[0-9]+}", async (c) => {
      const { name, from, to } = c.req.param();
      const before = await sourceOf(api, name, Number(from));
      return c.json(diffSources(before, await sourceOf(api, name, Number(to))));
    });
    pages.get("/stacks/:name/plan/:revision{[0-9]+}", async (c) => {
      const { name, revision } = c.req.param();
      return c.json(await rollbackPlanOf(api, name, Number(revision)));
    });
    pages.post("/stacks/:name/review", async (c) =>
      c.json(await review(api, c.req.param("name"), await bodyOf(c, editSchema))),
    );
    pages.post("/uploads/text", async (c) =>
      c.json({ text: uploadedText(await bodyOf(c, uploadSchema)) }),
    );
    pages.post("/uploads/variables", async (c) =>
      c.json(uploadedVariables(await bodyOf(c, uploadSchema))),
    );
  },
  actions: {
    stack: action(
      { stack: nameField, revision: z.int().positive(), token: nameField },
      async (api, { stack, revision, token }) => {
        const path = `${rollbackPath(stack, revision)}&token=${encodeURIComponent(token)}`;
        await api.json(path, { method: "POST" });
      },
    ),
    deploy: action({ stack: nameField, token: nameField, edit: editSchema }, (api, input) =>
      deployEdit(api, input.stack, input.edit, input.token),
    ),
    "promote-stack": action({ stack: nameField }, async (api, { stack }) => {
      await api.json(`${stackPath(stack)}/promote`, { method: "POST" });
    }),
    "remove-stack": action({ stack: nameField }, async (api, { stack }) => {
      await api.json(stackPath(stack), { method: "DELETE" });
    }),
  },
};

function rollbackPath(stack: string, revision: number): string {
  return `${stackPath(stack)}/rollback?revision=${revision}`;
}

async function rowsOf(api: ClusterApi): Promise<StackRow[]> {
  return ((await api.json("/shoal/v1/stacks")) as StackSummary[]).map((stack) => ({
    name: stack.Name,
    revision: stack.Revision,
    version: versionText(stack.Source),
    updatedAtMs: Date.parse(stack.UpdatedAt),
    outcome: stack.Outcome,
    rollbackOf: stack.RollbackOf,
    serviceCount: stack.ServiceCount,
    settledCount: stack.SettledCount,
  }));
}

async function revisionsOf(api: ClusterApi, name: string): Promise<StackRevisions> {
  const { Revisions = [], Services = [] } = (await detailsOf(api, name)) ?? {};
  return {
    revisions: Revisions.map(({ Failure, ...revision }) => ({
      number: revision.Number,
      atMs: Date.parse(revision.At),
      author: revision.Author,
      // A rollback has the source of the revision that it restores.
      user: revision.Repeats === undefined ? revision.Source?.User : undefined,
      version: versionText(revision.Source),
      repeats: revision.Repeats,
      rollbackOf: revision.RollbackOf,
      outcome: revision.Outcome,
      failure: Failure && {
        message: Failure.Message,
        taskId: Failure.TaskID,
        rollbackError: Failure.RollbackError,
      },
    })),
    pending: Services.filter(({ State }) => !SETTLED_STATES.has(State)).map((service) => ({
      name: service.Name,
      state: service.State,
      reason: service.Reason ?? "",
      running: service.Running,
      desired: service.Desired,
    })),
  };
}

async function rollbackPlanOf(api: ClusterApi, name: string, revision: number): Promise<StackPlan> {
  const [plan, current, target] = await Promise.all([
    api.json(`${rollbackPath(name, revision)}&plan=1`, { method: "POST" }),
    sourceOf(api, name),
    sourceOf(api, name, revision),
  ]);
  return planOf(plan as PlanResponse, diffSources(current, target));
}
