import { planPromotion } from "../../../specs/stacks/plan-promotion.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import { planAndPropose } from "./stack-deploy.ts";
import { findStack } from "./stacks.ts";

export type PromoteResponse = { Revision: number; Services: { Name: string; Effect: string }[] };

export const STACK_PROMOTE_ROUTES = [
  route({
    method: "POST",
    path: "/shoal/v1/stacks/:name/promote",
    role: "steer",
    scope: "stack",
    openapi: {
      operationId: "promoteStack",
      summary: "Promote a stack's canary, so that all tasks are updated. The request is idempotent",
      responses: {
        200: json(
          "The revision, and the promoted services. The list is empty if none had a canary",
          {
            type: "object",
            required: ["Revision", "Services"],
            properties: {
              Revision: { type: "integer" },
              Services: {
                type: "array",
                items: {
                  type: "object",
                  required: ["Name", "Effect"],
                  properties: { Name: { type: "string" }, Effect: { type: "string" } },
                },
              },
            },
          },
        ),
        400: "The canary has failed or was rolled back",
        404: "No such stack",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const plan = () =>
        deps.read((view) => {
          const stack = findStack(view, c.req.param("name"));
          const { actions, revision, services } = planPromotion(view, stack, deps.nowMs());
          const response: PromoteResponse = {
            Revision: revision,
            Services: services.map(({ name, effect }) => ({ Name: name, Effect: effect })),
          };
          return { actions, response };
        });
      return c.json(await planAndPropose(context, async () => plan));
    },
  }),
];
