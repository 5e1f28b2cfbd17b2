/** The routes, parameters and JSON fields of the releases still work. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { z } from "zod";
import { at, createLab } from "../api/lab.ts";
import { runScenario, type SeenFields } from "./api-scenario.ts";
import { RECORDED } from "./recorded.ts";

const lab = createLab();
afterAll(() => lab.engine.stop());

describe("routes", () => {
  /** Any response counts, including an error about the made-up ID, except for the router's own 404. */
  async function isRouted(route: string): Promise<boolean> {
    const [method = "", path = ""] = route.split(" ");
    const target = path.replaceAll(/:\w+(?:\{.*?\})?/g, "1");
    const body = method === "POST" ? "{}" : null;
    const response = await lab.app.request(target, { method, body });
    if (response.status !== 404) {
      await response.body?.cancel();
      return true;
    }
    // The fake engine sends the same 404 as the router, and some routes forward it.
    const reachedEngine = lab.engine.requests.at(-1)?.includes(target) ?? false;
    return reachedEngine || !(await response.text()).includes("page not found");
  }

  test.each(RECORDED.routes)("%s is served", async (route) => {
    expect(await isRouted(route)).toBe(true);
  });

  test.each(["GET /shoal/v1/removed", "GET /services/:id/removed", "PUT /shoal/v1/status"])(
    "control: %s is not served",
    async (route) => expect(await isRouted(route)).toBe(false),
  );
});

describe("the OpenAPI document", () => {
  const operationSchema = z.object({
    operationId: z.string(),
    parameters: z.array(z.object({ name: z.string() })).default([]),
  });

  test.each(Object.entries(RECORDED.operations))("describes %s", async (name, { id, query }) => {
    const [method = "", path = ""] = name.split(" ");
    const { body } = await lab.call("GET", "/shoal/v1/openapi.json");
    const operation = operationSchema.parse(at(body, "paths", path, method.toLowerCase()));
    expect(operation.operationId).toBe(id);
    expect(operation.parameters.map((it) => it.name)).toEqual(expect.arrayContaining(query));
  });
});

describe("JSON fields", () => {
  let seen: SeenFields;
  beforeAll(async () => {
    seen = await runScenario();
  });

  const operations = Object.entries(RECORDED.operations).filter(
    ([, { fields, bodyFields }]) => fields.length + bodyFields.length > 0,
  );

  test.each(operations)("%s accepts and returns all of its fields", (name, recorded) => {
    const { response, body } = seen.get(name) ?? expect.unreachable(`${name} was not called`);
    expect(recorded.fields.filter((path) => !response.has(path))).toEqual([]);
    expect(recorded.bodyFields.filter((path) => !body.has(path))).toEqual([]);
  });
});
