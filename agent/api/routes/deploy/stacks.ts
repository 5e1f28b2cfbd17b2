import { routeAlertsOf } from "../monitoring/alerts.ts";
import { stackStatus } from "../../../specs/stacks/status.ts";
import { hasLeft } from "../../../../core/objects/node.ts";
import {
  clusterLevel,
  nodeLevel,
  PROJECT_FILES_LEVEL,
  SECRET_VARIABLES_LEVEL,
} from "../../../../core/store/levels.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import {
  defaultRollbackTarget,
  STACK_LABEL,
  type Stack,
  type StackRevision,
} from "../../../../core/objects/stack.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { requestRecheck } from "../../../features/deploy/probes.ts";
import { parseBody } from "../../../specs/request/body.ts";
import { keepCompletedSteps } from "../../../specs/stacks/completed-steps.ts";
import { taskRevisions } from "../../../specs/stacks/drift.ts";
import { restoring } from "../../../specs/stacks/plan-recovery.ts";
import { validateName } from "../../../specs/validate/validate.ts";
import { isStackInScope } from "../../request/caller.ts";
import { parseFlag } from "../../../specs/request/go-values.ts";
import { type ApiContext, authorize, propose } from "../common/context.ts";
import { json, schemaRef } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import {
  DEPLOY_REQUEST,
  rollbackSchema,
  type DesiredStack,
  STACK_BYTES_MAX,
  readRequest,
  fromFiles,
} from "./stack-request.ts";
import { describeInputs } from "./stack-edit.ts";
import { probeTunnels } from "./stack-tunnels.ts";
import { asItRan, makePlan, deploy, planAndPropose } from "./stack-deploy.ts";
import {
  summarizeRevision,
  summary,
  details,
  filesOf,
  type PlanResponse,
  renderPlan,
  type TaskVersions,
} from "./stack-responses.ts";

const PLAN_RESPONSE = json("The changes that were made, or would be made", schemaRef("StackPlan"));

export const STACK_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/stacks",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listStacks",
      summary: "List stacks (managers only)",
      responses: {
        200: json("The stacks and their states", { type: "array", items: schemaRef("Stack") }),
      },
    },
    handler: async (c, { deps }) => {
      const alerts = await routeAlertsIn(deps, isStackInScope);
      return c.json(
        await deps.read((view) =>
          view
            .stacks()
            .filter(({ spec }) => isStackInScope(spec.Name))
            .map((stack) => summary(stack, stackStatus(view, stack, deps.nowMs(), alerts))),
        ),
      );
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/stacks/:name",
    role: "steer",
    scope: "stack",
    openapi: {
      operationId: "getStack",
      summary: "Get a stack with its services, Compose files and revisions",
      query: {
        alerts: "1: count a service as starting while clients get only errors from its route",
        tunnels:
          "1: probe the tunnels now, and set CutOff on each service that a broken one cuts off",
      },
      responses: { 200: json("The stack", schemaRef("Stack")), 404: "No such stack" },
    },
    handler: async (c, { deps }) => {
      const name = c.req.param("name");
      const alerts = parseFlag("alerts", c.req.query("alerts"))
        ? await routeAlertsIn(deps, (stack) => stack === name)
        : undefined;
      const cutOff = parseFlag("tunnels", c.req.query("tunnels"))
        ? await probeTunnels(deps, (view) => findStack(view, name))
        : undefined;
      return c.json(
        await deps.read((view) =>
          details(view, findStack(view, name), deps.nowMs(), alerts, cutOff),
        ),
      );
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/stacks/:name/probe",
    role: "steer",
    scope: "stack",
    openapi: {
      operationId: "probeStack",
      summary: "Have the nodes probe a stack's routes and health checks now",
      responses: {
        200: "An empty object. Each service of the stack has Probe.Unanswered until they have answered",
        404: "No such stack",
      },
    },
    handler: async (c, context) => {
      const probeId = crypto.randomUUID().slice(0, 13);
      const actions = await context.deps.read((view) =>
        requestRecheck(view, findStack(view, c.req.param("name")), probeId),
      );
      if (actions.length > 0) await propose(context, actions);
      return c.json({});
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/stacks/:name/versions",
    role: "look",
    scope: "stack",
    openapi: {
      operationId: "getStackVersions",
      summary: "Get the version that each task of a stack runs",
      responses: {
        200: "By task ID, the Revision and Source of the newest revision that matches the task. Other tasks are omitted",
        404: "No such stack",
      },
    },
    handler: async (c, { deps }) =>
      c.json(
        await deps.read((view): TaskVersions => {
          const revisions = [...taskRevisions(view, findStack(view, c.req.param("name")))];
          return Object.fromEntries(
            revisions.map(([id, it]) => [id, { Revision: it.number, Source: it.source }]),
          );
        }),
      ),
  }),

  route({
    method: "GET",
    path: "/shoal/v1/stacks/:name/revisions/:number",
    role: "steer",
    scope: "stack",
    openapi: {
      operationId: "getStackRevision",
      summary: "Get the Compose files of a revision and the specs derived from them",
      params: { number: { schema: { type: "integer" } } },
      query: {
        inputs:
          "1: add Inputs, the stored variables and referenced files without the data of secrets. Absent if the revision stores none",
      },
      responses: { 200: "The revision's number, time, author, files and specs" },
    },
    handler: async (c, { deps }) =>
      c.json(
        await deps.read((view) => {
          const stack = findStack(view, c.req.param("name"));
          const revision = findRevision(stack, c.req.param("number"));
          const Inputs =
            parseFlag("inputs", c.req.query("inputs")) &&
            describeInputs(view, deps.vault, stack, revision);
          return {
            ...summarizeRevision(revision),
            ...(Inputs && { Inputs }),
            Files: filesOf(revision.files),
            Model: revision.model,
          };
        }),
      ),
  }),

  route({
    method: "GET",
    path: "/shoal/v1/stacks/:name/features",
    role: "steer",
    scope: "stack",
    openapi: {
      operationId: "getStackFeatures",
      summary: "Report what a deployment of this stack can use",
      responses: {
        200: "Bundles: true if every node can mount project files from the image store. SecretVariables: true if a variable can come from a secret",
      },
    },
    handler: async (c, { deps }) =>
      c.json(
        await deps.read((view) => {
          validateName(c.req.param("name"));
          const levels = view
            .nodes()
            .filter((node) => node.description && !hasLeft(node))
            .map(nodeLevel);
          return {
            Bundles: [clusterLevel(view), ...levels].every((it) => it >= PROJECT_FILES_LEVEL),
            SecretVariables: clusterLevel(view) >= SECRET_VARIABLES_LEVEL,
          };
        }),
      ),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/stacks/:name/plan",
    role: "steer",
    scope: "stack",
    bodyBytesMax: STACK_BYTES_MAX,
    openapi: {
      operationId: "planStack",
      summary: "Show what a deployment would change, without applying it",
      ...DEPLOY_REQUEST,
      responses: { 200: PLAN_RESPONSE },
    },
    handler: async (c, context) => {
      const name = c.req.param("name");
      const request = await readRequest(c);
      const desired = await fromFiles(context, name, request);
      const plan = await makePlan(context, name, desired, request);
      // `shoal deploy` must learn of a refusal before it builds, and an editor before its review. Other plans stay
      // readable for an admin to apply.
      if (request.Project || request.Base) await authorize(context, plan.actions);
      return c.json(renderPlan(plan));
    },
  }),

  route({
    method: "PUT",
    path: "/shoal/v1/stacks/:name",
    role: "steer",
    scope: "stack",
    bodyBytesMax: STACK_BYTES_MAX,
    openapi: {
      operationId: "deployStack",
      summary: "Deploy Compose files as a stack. The change is atomic and idempotent",
      ...DEPLOY_REQUEST,
      responses: {
        200: PLAN_RESPONSE,
        400: "The files are invalid. Each line of the message gives a location and a problem",
        404: "An external network, secret or config does not exist",
        409: "A name is taken by an object outside the stack, or the plan token is out of date",
      },
    },
    handler: async (c, context) => {
      const name = c.req.param("name");
      const request = await readRequest(c);
      const desired = await fromFiles(context, name, request);
      return c.json(await deploy(context, name, desired, request));
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/stacks/:name/rollback",
    role: "steer",
    scope: "stack",
    bodyBytesMax: STACK_BYTES_MAX,
    openapi: {
      operationId: "rollBackStack",
      summary: "Redeploy an earlier revision of a stack as a new revision",
      query: {
        revision: "Revision number (default: the latest earlier revision that converged)",
        plan: "1: show the changes without applying them",
        token: "The token of a plan: fail unless the changes still match that plan",
      },
      requestBody: {
        required: false,
        ...json(
          "RegistryAuth: credentials by registry. Revisions store none, so recreated services need them; existing services keep theirs. StableSeconds and TimeoutSeconds: as for a deployment. Force: allow a service to leave a volume that it uses. Other fields are rejected",
          {
            type: "object",
            properties: {
              RegistryAuth: { type: "object", additionalProperties: { type: "string" } },
              StableSeconds: { type: "number" },
              TimeoutSeconds: { type: "number" },
              Force: { type: "boolean" },
            },
            additionalProperties: false,
          },
        ),
      },
      responses: { 200: PLAN_RESPONSE },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const name = c.req.param("name");
      const body = parseBody((await c.req.text()) || "{}", rollbackSchema);
      const isPlan = parseFlag("plan", c.req.query("plan"));
      const { plain, revision } = await deps.read((view) => {
        const stack = findStack(view, name);
        const number = c.req.query("revision");
        const revision = number ? findRevision(stack, number) : previousOf(stack);
        const next = stack.revisions.find((it) => it.number === revision.number + 1);
        const warnings =
          number || next?.repeats === undefined
            ? []
            : [
                `this undoes the rollback from revision ${revision.number} to ${next.repeats}: to choose another revision, use --revision`,
              ];
        const plain: DesiredStack = {
          ...restoring(revision),
          mayLeaveData: body.Force || isPlan,
          warnings,
        };
        return { plain, revision };
      });
      const options = {
        ...body,
        Prune: true,
        ResolveImage: "changed",
        Token: c.req.query("token") ?? "",
        OnFailure: "keep",
      } as const;
      const desired = await asItRan(context, name, revision, plain, options);
      const Restores = { Number: revision.number, Source: revision.source };
      const plan = isPlan
        ? renderPlan(await makePlan(context, name, desired, options))
        : await deploy(context, name, desired, options);
      return c.json({ ...plan, Restores } satisfies PlanResponse);
    },
  }),

  route({
    method: "DELETE",
    path: "/shoal/v1/stacks/:name",
    role: "steer",
    scope: "stack",
    openapi: {
      operationId: "removeStack",
      summary:
        "Remove a stack and its services. Its networks, secrets and configs are removed once unused",
      responses: { 204: "The stack was removed" },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const name = c.req.param("name");
      await planAndPropose(context, async () => async () => ({
        actions: await deps.read((view) => removalActions(view, findStack(view, name))),
        response: undefined,
      }));
      return c.body(null, 204);
    },
  }),
];

export function findStack(view: ClusterView, name: string): Stack {
  const stack = view.stackByName(name);
  if (stack) return stack;
  const isFromOtherClient = view.services().some(({ spec }) => spec.Labels?.[STACK_LABEL] === name);
  throw new ClusterError(
    "not-found",
    isFromOtherClient
      ? `stack ${name} not found: its services were deployed by another client, such as docker stack deploy. Run "shoal stack deploy" with the same files to adopt them`
      : `stack ${name} not found`,
  );
}

function findRevision(stack: Stack, text: string): StackRevision {
  const revision = stack.revisions.find(({ number }) => String(number) === text);
  if (revision) return revision;
  const available = stack.revisions.map(({ number }) => number).join(", ");
  throw new ClusterError(
    "not-found",
    `stack ${stack.spec.Name} has no revision ${JSON.stringify(text)}: the available revisions are ${available}`,
  );
}

function previousOf(stack: Stack): StackRevision {
  const target = defaultRollbackTarget(stack);
  if (target) return target;
  const { Name } = stack.spec;
  const hasOthers = stack.revisions
    .slice(0, -1)
    .some(({ outcome }) => outcome !== undefined && outcome !== "converged");
  const hint = hasOthers
    ? `: none that differs from the current one has converged. Choose one from "shoal stack show ${Name}" with --revision`
    : "";
  throw refusal(`stack ${Name} has no earlier revision to roll back to${hint}`);
}

/**
 * Returns the changes that remove a stack and every service that has its stack label, even services that were created
 * separately. The stack's networks, secrets and configs are removed later, once they are unused
 * (core/orchestrator/stack-reaper.ts).
 */
function removalActions(view: ClusterView, stack: Stack): StoreAction[] {
  const services = view
    .services()
    .filter(({ spec }) => spec.Labels?.[STACK_LABEL] === stack.spec.Name)
    .map(({ id }): StoreAction => ({ type: "remove", table: "service", id }));
  return [
    ...keepCompletedSteps(view, stack),
    ...services,
    { type: "remove", table: "stack", id: stack.id, ifVersion: stack.version },
  ];
}

async function routeAlertsIn(deps: ApiContext["deps"], isAsked: (stack: string) => boolean) {
  const isRouted = ({ routing, spec }: Service) => {
    const stack = spec.Labels?.[STACK_LABEL];
    return routing !== undefined && stack !== undefined && isAsked(stack);
  };
  const routed = await deps.read((view) => view.services().filter(isRouted));
  return routeAlertsOf(
    deps,
    routed.map(({ id }) => id),
  );
}
