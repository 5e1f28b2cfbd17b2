/** Implements the console's buttons with the same Docker API requests that the Docker CLI would send. */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import type { ClusterApi } from "../api-client.ts";
import type { StackRequestBody } from "../../api/routes/stack-request.ts";
import type { Action, StackForm } from "./messages.ts";

const name = z.string().min(1).max(256);
/** Maximum length of a Compose file in the console. `shoal stack deploy` accepts longer files. */
const TEXT_LENGTH_MAX = 1_000_000;
const stackFormFields = {
  text: z.string().min(1).max(TEXT_LENGTH_MAX),
  env: z.record(z.string(), z.string()),
};
const stackFormSchema = z.object(stackFormFields) satisfies z.ZodType<StackForm>;
const actionSchema = z.discriminatedUnion("do", [
  z.object({ do: z.literal("scale"), service: name, replicas: z.number().int().min(0) }),
  z.object({ do: z.literal("restart"), service: name }),
  z.object({ do: z.literal("image"), service: name, image: name }),
  z.object({ do: z.literal("undo"), service: name }),
  z.object({ do: z.literal("availability"), node: name, to: z.enum(["active", "pause", "drain"]) }),
  z.object({ do: z.literal("role"), node: name, to: z.enum(["manager", "worker"]) }),
  z.object({ do: z.literal("stack"), stack: name, revision: z.number().int().positive() }),
  z.object({ do: z.literal("deploy"), stack: name, token: name, ...stackFormFields }),
]) satisfies z.ZodType<Action>;

/**
 * Validates the request body of a console action.
 * @throws {ClusterError} with code `invalid-argument` if the body is malformed.
 */
export function parseAction(body: unknown): Action {
  return parse(actionSchema, body);
}

/**
 * Validates the submitted stack form.
 * @throws {ClusterError} with code `invalid-argument` if the form is malformed.
 */
export function parseStackForm(body: unknown): StackForm {
  return parse(stackFormSchema, body);
}

function parse<T>(schema: z.ZodType<T>, body: unknown): T {
  const parsed = schema.safeParse(body);
  if (parsed.success) return parsed.data;
  const [issue] = parsed.error.issues;
  throw new ClusterError(
    "invalid-argument",
    `Invalid request: ${issue?.path.join(".") ?? ""}: ${issue?.message ?? ""}`,
  );
}

/** The fields of a Docker API object that are read here. Other spec fields are sent back unchanged. */
type Versioned<S> = { ID: string; Version: { Index: number }; Spec: S };
type ServiceSpec = {
  Mode: { Replicated?: { Replicas?: number } };
  TaskTemplate: { ForceUpdate?: number; ContainerSpec?: { Image: string } };
};
type NodeSpec = { Availability: string; Role: string };

/**
 * Performs an action that the user requested, such as scaling a service or draining a node.
 * @throws {ClusterError} if the cluster rejects the action.
 */
export async function act(api: ClusterApi, action: Action): Promise<void> {
  switch (action.do) {
    case "scale":
      return updateService(api, action.service, ({ Mode }) => {
        if (!Mode.Replicated) {
          throw new ClusterError("invalid-argument", "Only replicated services can be scaled");
        }
        Mode.Replicated.Replicas = action.replicas;
      });
    case "restart":
      return updateService(api, action.service, ({ TaskTemplate }) => {
        TaskTemplate.ForceUpdate = (TaskTemplate.ForceUpdate ?? 0) + 1;
      });
    case "image":
      return updateService(api, action.service, ({ TaskTemplate }) => {
        if (TaskTemplate.ContainerSpec) TaskTemplate.ContainerSpec.Image = action.image;
      });
    case "undo":
      return updateService(api, action.service, () => undefined, "&rollback=previous");
    case "availability":
      return updateNode(api, action.node, (spec) => void (spec.Availability = action.to));
    case "stack": {
      const path = rollbackPath(action.stack, action.revision);
      await api.json(path, { method: "POST" });
      return;
    }
    case "deploy": {
      const path = `/shoal/v1/stacks/${encodeURIComponent(action.stack)}`;
      await api.json(path, { method: "PUT", body: { ...requestOf(action), Token: action.token } });
      return;
    }
    case "role":
      return updateNode(api, action.node, (spec) => void (spec.Role = action.to));
  }
}

/** Builds the request body for planning or deploying a stack. */
export function requestOf({ text, env }: StackForm): StackRequestBody {
  return { Files: [{ Name: "compose.yaml", Text: text }], Env: env };
}

/** Returns the API path that rolls a stack back to `revision`. */
export function rollbackPath(stack: string, revision: number): string {
  return `/shoal/v1/stacks/${encodeURIComponent(stack)}/rollback?revision=${revision}`;
}

async function updateService(
  api: ClusterApi,
  id: string,
  change: (spec: ServiceSpec) => void,
  query = "",
): Promise<void> {
  const path = `/services/${encodeURIComponent(id)}`;
  const { Version, Spec } = (await api.json(path)) as Versioned<ServiceSpec>;
  change(Spec);
  await api.json(`${path}/update?version=${Version.Index}${query}`, { method: "POST", body: Spec });
}

async function updateNode(
  api: ClusterApi,
  id: string,
  change: (spec: NodeSpec) => void,
): Promise<void> {
  const path = `/nodes/${encodeURIComponent(id)}`;
  const { Version, Spec } = (await api.json(path)) as Versioned<NodeSpec>;
  change(Spec);
  await api.json(`${path}/update?version=${Version.Index}`, { method: "POST", body: Spec });
}
