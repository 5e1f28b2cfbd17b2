/** Converts responses of /shoal/v1/stacks for the console's pages. */
import type { PlanResponse, StackDetails } from "../../../api/routes/stack-responses.ts";
import { type ClusterApi, messageOf, textOf } from "../../api-client.ts";
import type {
  DeployPlan,
  StackFile,
  StackPlan,
  StackRevisions,
  StackForm,
  StackAction,
} from "../messages/stacks.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { z } from "zod";
import type { StackRequestBody } from "../../../api/routes/stack-request.ts";
import { action, type Area, nameField, parseBody } from "./area.ts";

const FIELDS_MAX = 20;
/** Maximum length of a Compose file in the console. `shoal stack deploy` accepts longer files. */
const TEXT_LENGTH_MAX = 1_000_000;
const formFields = {
  text: z.string().min(1).max(TEXT_LENGTH_MAX),
  env: z.record(z.string(), z.string()),
};

export const STACKS: Area<StackAction> = {
  routes: (pages, api) => {
    pages.get("/stacks/:name", async (c) => c.json(await revisionsOf(api, c.req.param("name"))));
    pages.get("/stacks/:name/plan/:revision{[0-9]+}", async (c) => {
      const { name, revision } = c.req.param();
      return c.json(await planOf(api, name, Number(revision)));
    });
    pages.get("/stacks/:name/file", async (c) => c.json(await fileOf(api, c.req.param("name"))));
    pages.post("/stacks/:name/plan", async (c) => {
      const form = parseBody(z.object(formFields), await c.req.json().catch(() => undefined));
      return c.json(await deployPlanOf(api, c.req.param("name"), form));
    });
  },
  actions: {
    stack: action(
      { stack: nameField, revision: z.number().int().positive() },
      async (api, input) => {
        await api.json(rollbackPath(input.stack, input.revision), { method: "POST" });
      },
    ),
    deploy: action({ stack: nameField, token: nameField, ...formFields }, async (api, input) => {
      const path = `/shoal/v1/stacks/${encodeURIComponent(input.stack)}`;
      await api.json(path, { method: "PUT", body: { ...requestOf(input), Token: input.token } });
    }),
  },
};

function requestOf({ text, env }: StackForm): StackRequestBody {
  return { Files: [{ Name: "compose.yaml", Text: text }], Env: env };
}

function rollbackPath(stack: string, revision: number): string {
  return `/shoal/v1/stacks/${encodeURIComponent(stack)}/rollback?revision=${revision}`;
}

/**
 * Lists a stack's revisions. A stack created by `docker stack deploy` has none, because it exists only as a label on
 * its services.
 * @throws {ClusterError} if the request fails.
 */
async function revisionsOf(api: ClusterApi, name: string): Promise<StackRevisions> {
  const response = await api.call(`/shoal/v1/stacks/${encodeURIComponent(name)}`);
  const text = await textOf(response);
  if (response.status === 404) return { revisions: [] };
  if (!response.ok) throw new ClusterError("docker", messageOf(text));
  const { Revisions } = JSON.parse(text) as StackDetails;
  return {
    revisions: Revisions.map(({ Number: number, At, Repeats }) => ({
      number,
      atMs: Date.parse(At),
      ...(Repeats === undefined ? {} : { repeats: Repeats }),
    })),
  };
}

/** Returns the changes that a rollback to `revision` would make. @throws {ClusterError} if the request fails. */
async function planOf(api: ClusterApi, name: string, revision: number): Promise<StackPlan> {
  const path = `${rollbackPath(name, revision)}&plan=1`;
  return { lines: linesOf((await api.json(path, { method: "POST" })) as PlanResponse) };
}

/**
 * Returns the changes that deploying a Compose file would make.
 * @throws {ClusterError} if the request fails or the file is invalid.
 */
async function deployPlanOf(api: ClusterApi, name: string, form: StackForm): Promise<DeployPlan> {
  const path = `/shoal/v1/stacks/${encodeURIComponent(name)}/plan`;
  const response = (await api.json(path, {
    method: "POST",
    body: requestOf(form),
  })) as PlanResponse;
  return { lines: linesOf(response), ...(response.IsChange ? { token: response.Token } : {}) };
}

/** Returns the Compose file from which a stack was deployed. @throws {ClusterError} if the request fails. */
async function fileOf(api: ClusterApi, name: string): Promise<StackFile> {
  const { Files } = (await api.json(
    `/shoal/v1/stacks/${encodeURIComponent(name)}`,
  )) as StackDetails;
  const [only, ...more] = Files;
  return { text: more.length === 0 ? (only?.Text ?? "") : "" };
}

function linesOf({ Changes, Warnings }: PlanResponse): string[] {
  const lines = Changes.filter(({ Action }) => Action !== "keep").map(
    ({ Action, Kind, Name, Effect, Fields = [] }) => {
      const fields = Fields.slice(0, FIELDS_MAX).map(
        ({ Path, From, To }) => `${Path} ${arrow(From, To)}`,
      );
      const details = [...(Effect === undefined ? [] : [Effect]), ...fields].join(", ");
      return `${Action} ${Kind} ${Name}${details === "" ? "" : `: ${details}`}`;
    },
  );
  return [...lines, ...Warnings];
}

function arrow(from: unknown, to: unknown): string {
  const [before, after] = [from, to].map((value) =>
    value === undefined ? "none" : JSON.stringify(value),
  );
  return `${before} → ${after}`;
}
