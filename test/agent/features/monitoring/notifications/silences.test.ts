/** The silence API with the real health model. authz-matrix.test.ts covers the roles. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { SILENCES_PER_STACK_MAX } from "../../../../../agent/api/routes/monitoring/silence-handlers.ts";
import type { HealthReport } from "../../../../../agent/features/monitoring/health/alert.ts";
import type { SilenceInfo } from "../../../../../agent/specs/notifications.ts";
import { STACK_LABEL } from "../../../../../core/objects/stack.ts";
import { NODE_ID } from "../../../api/fake-ports.ts";
import { createHarness, type Harness } from "./harness.ts";

const PATH = "/shoal/v1/silences";
const NODE_ALERT = "node/other";

let h: Harness;
let serviceAlert: string;
beforeEach(async () => {
  h = createHarness();
  const create = (stack: string) =>
    h.lab.createService({ Name: `${stack}_web`, Labels: { [STACK_LABEL]: stack } });
  serviceAlert = `service/${await create("shop")}`;
  await create("bank");
  const node = h.lab.ports.rows.node(NODE_ID);
  if (!node) throw new Error("The fake cluster has no node");
  const spec = { ...node.spec, Name: "beta" };
  const status = { ...node.status, state: "down" as const };
  h.lab.ports.put("node", {
    ...node,
    id: "other",
    index: 9,
    meshAddress: "10.9.9.9",
    spec,
    status,
  });
  // The services have no tasks, which becomes an alert after some time.
  await h.pass(600);
});
afterEach(() => h.stop());

function add(match: object, stacks?: string[]) {
  const caller = encodeURIComponent(JSON.stringify({ name: "bob", access: "run", stacks }));
  return h.lab.call("POST", PATH, { durationSeconds: 60, ...match }, { "shoal-caller": caller });
}

test("the alerts show the end of their silence, until it has expired", async () => {
  const silenced = async () => {
    const { alerts } = (await h.lab.call("GET", "/shoal/v1/alerts")).body as HealthReport;
    return alerts.flatMap(({ id, silencedUntilMs }) =>
      silencedUntilMs ? [[id, silencedUntilMs]] : [],
    );
  };
  const silence = (await add({ alertId: serviceAlert }, ["bank", "shop"])).body as SilenceInfo;
  expect(silence).toMatchObject({ stack: "shop", author: "bob" });
  expect(await silenced()).toEqual([[serviceAlert, silence.endsAtMs]]);
  h.lab.ports.raft.isLeader = false;
  await h.pass(60);
  expect([await silenced(), (await h.lab.call("GET", PATH)).body]).toEqual([[], []]);
});

test.each([
  [{}, undefined, 400],
  [{ node: "beta", stack: "shop" }, undefined, 400],
  [{ service: "shop_web", stack: "bank" }, undefined, 400],
  [{ alertId: NODE_ALERT, stack: "shop" }, undefined, 400],
  [{ alertId: "node/none" }, undefined, 404],
  [{ stack: "shpo" }, undefined, 404],
  [{ alertId: NODE_ALERT }, undefined, 200],
  [{ alertId: NODE_ALERT }, ["shop"], 404],
  [{ node: "beta" }, ["shop"], 403],
  [{ service: "bank_web" }, ["shop"], 404],
  [{ kind: "crash-loop" }, ["shop", "bank"], 403],
])("%j from a user of the stacks %j gets status %d", async (match, stacks, status) => {
  expect((await add(match, stacks)).status).toBe(status);
});

test("the silences of a stack's user are confined to the stack, and limited in number", async () => {
  for (let count = 0; count < SILENCES_PER_STACK_MAX; count += 1)
    expect((await add({ kind: "node-down" }, ["shop"])).body).toMatchObject({ stack: "shop" });
  expect((await add({ stack: "shop" })).text).toContain("limit of 100");
  expect((await add({ stack: "bank" })).status).toBe(200);
});
