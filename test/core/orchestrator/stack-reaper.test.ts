import { expect, test } from "bun:test";
import { STACK_ID_LABEL } from "../../../core/objects/stack.ts";
import { planStackReaping } from "../../../core/orchestrator/stack-reaper.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { seededRandom } from "../../fixtures/random.ts";
import {
  applyNext,
  applyOrThrow,
  AT_MS,
  clusterDraft,
  create,
  networkDraft,
  nodeDraft,
  secretDraft,
  serviceDraft,
  stackDraft,
  taskDraft,
  taskSpec,
  taskStatus,
} from "../store/objects.ts";

function cluster(...actions: StoreAction[]) {
  const rows = createMemoryRows();
  applyOrThrow(rows, create("cluster", clusterDraft()), create("node", nodeDraft("n1", 1)));
  applyOrThrow(rows, ...actions);
  const plan = () =>
    planStackReaping({ view: rows, nowMs: AT_MS, random: seededRandom(1) }).actions;
  return {
    rows,
    plan,
    removed: () => plan().flatMap((one) => (one.type === "remove" ? one.id : [])),
  };
}
const Labels = { [STACK_ID_LABEL]: "k1" };
const network = (id: string, labels: Record<string, string> = Labels) =>
  create(
    "network",
    networkDraft(id, { Name: id, Labels: labels }, { subnet: `10.9.${id.length}.0/24` }),
  );
const secret = (id: string) => {
  const draft = secretDraft(id);
  return create("secret", { ...draft, spec: { ...draft.spec, Labels } });
};
const stack = (networks: string[], secrets: string[][] = [[]]) => {
  const draft = stackDraft("k1", "shop", networks);
  const [first] = draft.revisions;
  const revisions = secrets.map((names, index) => ({
    ...(first ?? expect.unreachable()),
    number: index + 1,
    model: {
      ...(first?.model ?? expect.unreachable()),
      secrets: names.map((Name) => ({ Name, Labels: {} })),
    },
  }));
  return create("stack", { ...draft, revisions });
};

test("keeps the objects of the newest revision, and secrets that any retained revision uses", () => {
  const { removed } = cluster(
    network("a"),
    network("bb"),
    network("ccc", {}),
    secret("x1"),
    secret("x2"),
    secret("x3"),
    stack(["a"], [["x1"], ["x2"]]),
  );
  // An object without the stack label does not belong to the stack.
  expect(removed()).toEqual(["bb", "x3"]);
});

test("removes each object of a removed stack once it is unused, and proposes nothing else", () => {
  const spec = taskSpec({ Secrets: [{ SecretID: "x1" }] }, { Networks: [{ Target: "a" }] });
  const { rows, plan, removed } = cluster(
    network("a"),
    secret("x1"),
    secret("x2"),
    create("service", serviceDraft("s1", { TaskTemplate: spec })),
    create(
      "task",
      taskDraft("t1", "s1", {
        nodeId: "n1",
        spec,
        status: taskStatus("running"),
        networks: [{ networkId: "a", address: "10.9.1.5", aliases: [] }],
      }),
    ),
  );
  expect(removed()).toEqual(["x2"]);
  applyOrThrow(rows, ...plan());
  // A task of the previous spec is still attached to the network.
  applyOrThrow(rows, {
    type: "update",
    table: "service",
    id: "s1",
    set: { spec: serviceDraft("s1").spec },
  });
  expect(removed()).toEqual(["x1"]);
  // A rollback would need the objects of the previous spec.
  const previousSpec = serviceDraft("s1", { TaskTemplate: spec }).spec;
  const set = (fields: object) =>
    applyOrThrow(rows, { type: "update", table: "service", id: "s1", set: fields });
  set({ previousSpec });
  expect(removed()).toEqual([]);
  set({ updateStatus: { state: "completed", startedAtMs: AT_MS, message: "" } });
  // So would a later update, as long as the current spec has not converged.
  set({ lastConverged: { specVersion: 1, spec: previousSpec } });
  expect(removed()).toEqual([]);
  set({ lastConverged: "none" });
  applyOrThrow(rows, ...plan());
  applyOrThrow(rows, {
    type: "update",
    table: "task",
    id: "t1",
    set: { desiredState: "shutdown" },
  });
  expect(removed()).toEqual(["a"]);
  expect(applyNext(rows, plan()).outcome).toMatchObject({ type: "applied", droppedCount: 0 });
  expect(plan()).toEqual([]);
});

test("keeps a secret that the labels of a spec name while a rollback may restore it", () => {
  const service = serviceDraft("s1");
  const previousSpec = { ...service.spec, Labels: { "shoal.ingress.basic-auth": "x1" } };
  const { rows, removed } = cluster(secret("x1"), create("service", service));
  const set = (fields: object) =>
    applyOrThrow(rows, { type: "update", table: "service", id: "s1", set: fields });
  set({ previousSpec });
  expect(removed()).toEqual([]);
  const updateStatus = { state: "completed", startedAtMs: AT_MS, message: "" };
  set({ updateStatus, lastConverged: { specVersion: 1 } });
  expect(removed()).toEqual([]);
  set({ lastConverged: "none" });
  expect(removed()).toEqual(["x1"]);
});
