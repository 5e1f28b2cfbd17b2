/**
 * Routes for /shoal/v1/stacks, which stores stacks built from Compose files as cluster objects (agent/stacks). Docker's
 * API has no stack objects. `docker stack ls`, `ps` and `services` still work, through Docker's stack label.
 */
import type { Context } from "hono";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import {
  STACK_LABEL,
  type Stack,
  type StackModel,
  type StackRevision,
} from "../../../core/objects/stack.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { planStack, type StackPlan, type StackDeployment } from "../../stacks/plan.ts";
import { type StackState, stackStatus } from "../../stacks/status.ts";
import { decodeText, INVALID_ENCODING } from "../../stacks/text-file.ts";
import { parseBody } from "../../specs/request/body.ts";
import { isStackInScope } from "../request/caller.ts";
import { type ApiContext, propose } from "./context.ts";
import { goTime, parseFlag } from "../../specs/request/go-values.ts";
import { pinImage } from "./pin-image.ts";
import { registryOfImage } from "../../images/image-name.ts";
import { json, schemaRef } from "./openapi.ts";
import { route } from "./route.ts";

/**
 * The maximum number of attempts at a deployment. An attempt can fail because the IP allocator concurrently updated one
 * of the services, or because another new network took the same subnet.
 */
const DEPLOY_ATTEMPTS_MAX = 10;
/**
 * A deployment is retried after these error codes, because a concurrent change can cause them. A permanent error does
 * not loop: the next attempt fails while it plans the deployment, and planning errors are not retried.
 */
const RETRYABLE_CODES: ReadonlySet<string> = new Set([
  "version-conflict",
  "failed-precondition",
  "not-found",
  "name-conflict",
  "invalid-argument",
  "in-use",
]);
/** Maximum concurrent registry lookups. */
const CONCURRENT_LOOKUPS_MAX = 8;
/**
 * The maximum number of JSON values in a stack request body. Variables and referenced files count towards it. A Compose
 * file counts as one value, because it is sent as a string.
 */
const REQUEST_VALUES_MAX = 50_000;
const RESOLVE_MODES = ["always", "changed", "never"] as const;
type ResolveImage = (typeof RESOLVE_MODES)[number];

const requestSchema = z.strictObject({
  Files: z
    .array(z.strictObject({ Name: z.string(), Text: z.string() }))
    .min(1)
    .max(50),
  Env: z.record(z.string(), z.string()).default({}),
  Contents: z.record(z.string(), z.base64()).default({}),
  Prune: z.boolean().default(true),
  ResolveImage: z.enum(RESOLVE_MODES).default("always"),
  Token: z.string().default(""),
  /** X-Registry-Auth values, keyed by the registry as it appears in image names. */
  RegistryAuth: z.record(z.string(), z.string()).default({}),
});
const rollbackSchema = z.strictObject({ RegistryAuth: requestSchema.shape.RegistryAuth });
type StackRequest = z.output<typeof requestSchema>;
/** Body of POST /shoal/v1/stacks/{name}/rollback, which may be empty. */
export type RollbackRequestBody = z.input<typeof rollbackSchema>;
/** The request body of PUT /shoal/v1/stacks/{name}, and of the route that previews that deployment. */
export type StackRequestBody = z.input<typeof requestSchema>;
type DesiredStack = Pick<StackDeployment, "files" | "model" | "data" | "repeats"> & {
  warnings: string[];
  /**
   * For a rollback, the image of each service in the revision being restored. If absent, images are resolved through
   * their registries.
   */
  images?: ReadonlyMap<string, string>;
};

/**
 * The size limit of a stack request. It is large because a request includes the contents of every referenced file, even
 * if the cluster already stores that file.
 */
const STACK_BYTES_MAX = 16 * 1024 * 1024;

const DEPLOY_REQUEST = {
  query: {
    prune:
      "0: keep services that are no longer in the file. For YAML bodies; JSON bodies use Prune",
    "resolve-image": "always, changed or never. For YAML bodies; JSON bodies use ResolveImage",
    token:
      "The token of a plan: fail unless the changes still match that plan. For YAML bodies; JSON bodies use Token",
  },
  requestBody: {
    required: true,
    description:
      "A Compose file (application/yaml), or JSON with Files, Env, Contents (base64 contents of referenced files), Prune, ResolveImage, Token and RegistryAuth (by registry). Other fields are rejected",
    content: { "application/yaml": {}, "application/json": { schema: { type: "object" } } },
  },
};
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
    handler: async (c, { deps }) =>
      c.json(
        await deps.read((view) =>
          view
            .stacks()
            .filter(({ spec }) => isStackInScope(spec.Name))
            .map((stack) => summary(view, stack)),
        ),
      ),
  }),

  route({
    method: "GET",
    path: "/shoal/v1/stacks/:name",
    role: "steer",
    scope: "stack",
    openapi: {
      operationId: "getStack",
      summary: "Get a stack with its services, Compose files and revisions",
      responses: { 200: json("The stack", schemaRef("Stack")), 404: "No such stack" },
    },
    handler: async (c, { deps }) =>
      c.json(await deps.read((view) => details(view, findStack(view, c.req.param("name"))))),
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
      responses: { 200: "The revision's number, time, files and specs" },
    },
    handler: async (c, { deps }) =>
      c.json(
        await deps.read((view) => {
          const stack = findStack(view, c.req.param("name"));
          const revision = findRevision(stack, c.req.param("number"));
          return {
            ...summarizeRevision(revision),
            Files: filesOf(revision.files),
            Model: revision.model,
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
      return c.json(renderPlan(await makePlan(context, name, desired, request)));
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
        revision: "Revision number (default: the latest that differs from the current one)",
        plan: "1: show the changes without applying them",
      },
      requestBody: {
        required: false,
        ...json(
          "RegistryAuth: credentials by registry. Revisions store none, so recreated services need them; existing services keep theirs. Other fields are rejected",
          {
            type: "object",
            properties: {
              RegistryAuth: { type: "object", additionalProperties: { type: "string" } },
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
      const { RegistryAuth } = parseBody((await c.req.text()) || "{}", rollbackSchema);
      const desired = await deps.read((view): DesiredStack => {
        const stack = findStack(view, name);
        const revision = findRevision(stack, c.req.query("revision") || previousOf(stack));
        const { files, model, number: repeats } = revision;
        const data = { secrets: new Map(), configs: new Map() };
        return {
          files,
          model,
          repeats,
          data,
          images: new Map(Object.entries(revision.images)),
          warnings: [],
        };
      });
      const options = { Prune: true, ResolveImage: "changed", Token: "", RegistryAuth } as const;
      const isPlan = parseFlag("plan", c.req.query("plan"));
      if (isPlan) return c.json(renderPlan(await makePlan(context, name, desired, options)));
      return c.json(await deploy(context, name, desired, options));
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

/** Reads a JSON request, or a raw Compose file with its options in the query string, which is convenient with curl. */
async function readRequest(c: Context): Promise<StackRequest> {
  const type = c.req.header("content-type") ?? "";
  if (/json/.test(type) || type === "") {
    return parseBody(await c.req.text(), requestSchema, REQUEST_VALUES_MAX);
  }
  const prune = c.req.query("prune");
  const Text = decodeText(new Uint8Array(await c.req.arrayBuffer()));
  if (Text === undefined) {
    throw new ClusterError("invalid-argument", `Cannot read the compose file: ${INVALID_ENCODING}`);
  }
  return parseBody(
    JSON.stringify({
      Files: [{ Name: "compose.yaml", Text }],
      ...(prune === undefined ? {} : { Prune: parseFlag("prune", prune) }),
      ResolveImage: c.req.query("resolve-image"),
      Token: c.req.query("token"),
    }),
    requestSchema,
  );
}

async function fromFiles(
  { deps }: ApiContext,
  stack: string,
  request: StackRequest,
): Promise<DesiredStack> {
  const files = request.Files.map(({ Name: name, Text: text }) => ({ name, text }));
  const { model, warnings } = await deps.readCompose({
    stack,
    files,
    env: request.Env,
    contents: request.Contents,
  });
  const withoutData = <T extends { Data: string }>({ Data: _data, ...rest }: T) => rest;
  const dataOf = (list: readonly { Name: string; Data: string }[]) =>
    new Map(list.map(({ Name, Data }) => [Name, Data]));
  const stored: StackModel = {
    ...model,
    networks: model.networks.map((network) => ({ ...network })),
    secrets: model.secrets.map(withoutData),
    configs: model.configs.map(withoutData),
  };
  return {
    files,
    model: stored,
    data: { secrets: dataOf(model.secrets), configs: dataOf(model.configs) },
    warnings,
  };
}

function findStack(view: ClusterView, name: string): Stack {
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

/** Returns the number of the newest revision that differs from the current one. */
function previousOf(stack: Stack): string {
  const textOf = ({ model, images }: StackRevision) => JSON.stringify([model, images]);
  const newest = stack.revisions.at(-1);
  const before = stack.revisions.findLast(
    (revision) => newest && textOf(revision) !== textOf(newest),
  );
  if (before) return String(before.number);
  throw new ClusterError(
    "failed-precondition",
    `stack ${stack.spec.Name} has no earlier revision to roll back to`,
  );
}

type Options = Pick<StackRequest, "Prune" | "ResolveImage" | "Token" | "RegistryAuth">;

type Images = Awaited<ReturnType<typeof resolveImages>>;

/**
 * Computes the changes that a deployment would make. In the result, warnings about the Compose files come before
 * warnings from registries.
 */
async function makePlan(
  context: ApiContext,
  name: string,
  desired: DesiredStack,
  options: Options,
  images?: Images,
): Promise<StackPlan> {
  const { deps } = context;
  const resolved = images ?? (await imagesOf(context, desired, options));
  const authOf = authsOf(options);
  const deployment: StackDeployment = {
    ...desired,
    name,
    prune: options.Prune,
    images: resolved.images,
    authOf,
  };
  const plan = await deps.read((view) =>
    planStack(view, deployment, { random: deps.random, nowMs: deps.nowMs(), vault: deps.vault }),
  );
  return { ...plan, warnings: [...desired.warnings, ...resolved.warnings, ...plan.warnings] };
}

async function imagesOf(
  context: ApiContext,
  desired: DesiredStack,
  options: Options,
): Promise<Images> {
  if (desired.images) return { images: new Map(desired.images), warnings: [] };
  return resolveImages(context, desired.model, options.ResolveImage, authsOf(options));
}

function authsOf({ RegistryAuth }: Options) {
  return (spec: ServiceSpec) =>
    RegistryAuth[registryOfImage(spec.TaskTemplate.ContainerSpec.Image)];
}

async function deploy(
  context: ApiContext,
  name: string,
  desired: DesiredStack,
  options: Options,
): Promise<PlanResponse> {
  return planAndPropose(context, async () => {
    const images = await imagesOf(context, desired, options);
    return async () => {
      const plan = await makePlan(context, name, desired, options, images);
      if (options.Token !== "" && options.Token !== plan.token) {
        throw new ClusterError(
          "name-conflict",
          `Cannot deploy stack ${name}: plan ${options.Token} is out of date because the cluster or the files have changed. Create a new plan with "shoal stack plan" and deploy with its token`,
        );
      }
      return { actions: plan.actions, response: renderPlan(plan) };
    };
  });
}

/**
 * Computes changes and proposes them to Raft. Starts over after a conflict with a concurrent change.
 *
 * `prepare` does the slow work, and may run for several requests at once. It returns a function that computes the
 * changes. Only one such function runs at a time, so that concurrent deployments choose different subnets.
 */
async function planAndPropose<T>(
  context: ApiContext,
  prepare: () => Promise<() => Promise<{ actions: StoreAction[]; response: T }>>,
): Promise<T> {
  for (let attempt = 1; ; attempt += 1) {
    const buildChanges = await prepare();
    const outcome = await context.serialize(async () => {
      const { actions, response } = await buildChanges();
      try {
        if (actions.length > 0) await propose(context, actions);
        return { response };
      } catch (error) {
        if (!(error instanceof ClusterError) || !RETRYABLE_CODES.has(error.code)) throw error;
        return { conflict: error };
      }
    });
    if ("response" in outcome) return outcome.response;
    if (attempt >= DEPLOY_ATTEMPTS_MAX) throw outcome.conflict;
  }
}

/** Returns the image for each service, pinned to a digest if its registry provides one. */
async function resolveImages(
  context: ApiContext,
  model: StackModel,
  mode: ResolveImage,
  authOf: (spec: ServiceSpec) => string | undefined,
): Promise<{ images: Map<string, string>; warnings: string[] }> {
  const currentSpecs = await context.deps.read((view) =>
    model.services.map(({ Name }) => view.serviceByName(Name)?.spec),
  );
  const images = new Map<string, string>();
  const warnings: string[] = [];
  const toResolve = model.services.filter((spec, index) => {
    const before = currentSpecs[index];
    const isSame = before !== undefined && imageLabel(before) === imageLabel(spec);
    if (mode === "always" || (mode === "changed" && !isSame)) return true;
    // Keep the current digest: the tag may point to a different image by now.
    if (isSame) images.set(spec.Name, before.TaskTemplate.ContainerSpec.Image);
    return false;
  });
  const pin = async (spec: ServiceSpec) => {
    const pinned = await pinImage(context.engine, spec, authOf(spec));
    images.set(spec.Name, pinned.spec.TaskTemplate.ContainerSpec.Image);
    warnings.push(...pinned.warnings.map((text) => text.replaceAll("\n", " ").trim()));
  };
  for (let i = 0; i < toResolve.length; i += CONCURRENT_LOOKUPS_MAX) {
    await Promise.all(toResolve.slice(i, i + CONCURRENT_LOOKUPS_MAX).map(pin));
  }
  return { images, warnings: [...new Set(warnings)] };
}

/** Returns the image as written in the Compose file. Source: docker CLI, cli/compose/convert. */
function imageLabel(spec: ServiceSpec): string {
  return spec.Labels?.["com.docker.stack.image"] ?? spec.TaskTemplate.ContainerSpec.Image;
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
  return [...services, { type: "remove", table: "stack", id: stack.id, ifVersion: stack.version }];
}

export type StackSummary = {
  ID: string;
  Name: string;
  Revision: number;
  CreatedAt: string;
  UpdatedAt: string;
  State: StackState;
  ServiceCount: number;
  /** Number of services that are running or completed. */
  SettledCount: number;
};

function summary(view: ClusterView, stack: Stack): StackSummary {
  const { state, services } = stackStatus(view, stack);
  return {
    ID: stack.id,
    Name: stack.spec.Name,
    Revision: stack.revisions.at(-1)?.number ?? 0,
    CreatedAt: goTime(stack.createdAtMs),
    UpdatedAt: goTime(stack.updatedAtMs),
    State: state,
    ServiceCount: services.length,
    SettledCount: services.filter(
      (service) => service.state === "running" || service.state === "completed",
    ).length,
  };
}

export type StackDetails = StackSummary & {
  Services: {
    Name: string;
    ID?: string;
    Image: string;
    State: StackState;
    Reason?: string;
    Running: number;
    Desired: number;
    Completed: number;
  }[];
  Networks: string[];
  Secrets: string[];
  Configs: string[];
  Files: { Name: string; Text: string }[];
  Revisions: RevisionSummary[];
};

function details(view: ClusterView, stack: Stack): StackDetails {
  const newest = stack.revisions.at(-1);
  const names = (list: readonly { Name: string }[] = []) => list.map(({ Name }) => Name);
  return {
    ...summary(view, stack),
    Services: stackStatus(view, stack).services.map((service) => ({
      Name: service.name,
      ...(service.id === undefined ? {} : { ID: service.id }),
      Image: service.image,
      State: service.state,
      ...(service.reason === undefined ? {} : { Reason: service.reason }),
      Running: service.running,
      Desired: service.desired,
      Completed: service.completed,
    })),
    Networks: names(newest?.model.networks),
    Secrets: names(newest?.model.secrets),
    Configs: names(newest?.model.configs),
    Files: filesOf(newest?.files ?? []),
    Revisions: stack.revisions.map(summarizeRevision),
  };
}

type RevisionSummary = { Number: number; At: string; Services: number; Repeats?: number };

function summarizeRevision({ number, atMs, model, repeats }: StackRevision): RevisionSummary {
  return {
    Number: number,
    At: goTime(atMs),
    Services: model.services.length,
    ...(repeats === undefined ? {} : { Repeats: repeats }),
  };
}

function filesOf(files: StackRevision["files"]): StackDetails["Files"] {
  return files.map(({ name, text }) => ({ Name: name, Text: text }));
}

/** The response to a deployment or to its preview. It lists the changes. */
export type PlanResponse = {
  Revision: number;
  IsChange: boolean;
  Token: string;
  Warnings: string[];
  Changes: {
    Kind: string;
    Name: string;
    Action: "create" | "update" | "remove" | "keep";
    Effect?: string;
    Fields?: { Path: string; From?: unknown; To?: unknown }[];
  }[];
};

function renderPlan(plan: StackPlan): PlanResponse {
  return {
    Revision: plan.revision,
    IsChange: plan.isChange,
    Token: plan.token,
    Warnings: plan.warnings,
    Changes: plan.changes.map(({ kind, name, action, fields, effect }) => ({
      Kind: kind,
      Name: name,
      Action: action,
      ...(effect === "" ? {} : { Effect: effect }),
      ...(fields.length === 0
        ? {}
        : {
            Fields: fields.map(({ path, from, to }) => ({
              Path: path,
              ...(from === undefined ? {} : { From: from }),
              ...(to === undefined ? {} : { To: to }),
            })),
          }),
    })),
  };
}
