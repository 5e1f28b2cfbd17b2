import { expect, test } from "bun:test";
import { removalRisk } from "../../../core/inventory/usage.ts";
import { distrustActions, doubtActions } from "../../../core/inventory/outdated-state.ts";
import { waitForReports } from "../../../core/scheduler/near-data.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { aBackupCluster } from "../../fixtures/backup-cluster.ts";
import { aNode, aState } from "../../fixtures/cluster.ts";

test("a restore in an outdated state is cancelled, and its copy needs force to be deleted", async () => {
  const { view, apply, hooks, backUp, restore, setAvailability, setState } = aBackupCluster(
    { labels: { "shoal.stateful": "true" } },
    1,
  );
  await backUp();
  setState("n1", "down");
  setAvailability("n2", "active");
  const risk = () => removalRisk(view, view.volume("n2.data") ?? expect.unreachable());
  const seen: unknown[] = [];
  hooks.onJob = ({ type }) => {
    if (type !== "restore") return;
    seen.push(risk());
    apply(distrustActions(view, "of a test", 0));
    seen.push(
      risk(),
      view.operations().flatMap(({ cancelReason }) => cancelReason ?? []),
    );
  };
  await restore({ isLostOnly: true });
  expect(seen).toEqual([undefined, expect.stringContaining("--force"), ["of a test"]]);
});

const aWorker = (id: string) => ({ ...aNode({ id }), level: OWN_LEVEL });

test.each([
  ["an incomplete copy needs force for good", { reason: "incomplete" }, true],
  [
    "a moved copy needs force until both nodes have reported",
    { reason: "moved", movedTo: "n1" },
    false,
  ],
] as const)("in an outdated state, %s", (_name, stale, staysRisky) => {
  const state = aState({ nodes: ["n1", "n2"].map(aWorker) });
  const { view } = state;
  const apply = (actions: StoreAction[]) => expect(state.apply(actions, 0)).toBe(0);
  const copy = (nodeId: string, fields = {}): StoreAction => {
    const data = { id: "a", epoch: 1 };
    const object = { id: `${nodeId}.v`, nodeId, name: "v", hostname: nodeId, users: [], data };
    return { type: "create", table: "volume", object: { ...object, ...fields } };
  };
  const report = (id: string) =>
    apply([{ type: "update", table: "node", id, set: {}, unset: ["unreportedSinceMs"] }]);
  const isRisky = () =>
    removalRisk(view, view.volume("n2.v") ?? expect.unreachable()) !== undefined;
  const seen = [
    () => apply([copy("n1"), copy("n2", { stale })]),
    () => apply(distrustActions(view, "of a test", 0)),
    () => report("n2"),
    () => report("n1"),
  ].map((step) => (step(), isRisky()));
  expect(seen).toEqual([false, true, true, staysRisky]);
});

test("a cancelled retirement does not promote a manager of the former cluster", () => {
  const state = aState({ nodes: [aWorker("n1")] });
  const before = { Availability: "active", Role: "manager" } as const;
  const details = { kind: "retire", nodeId: "n1", before } as const;
  const rest = { title: "", message: "", locks: [], fenced: [] };
  const object = { id: "o", state: "running" as const, details, ...rest };
  state.apply([{ type: "create", table: "operation", object }], 0);
  state.apply(distrustActions(state.view, "of a test", 0), 0);
  expect(state.view.operation("o")?.details).toMatchObject({ before: { Role: "worker" } });
});

test.each([
  ["the only manager", ["manager", "worker"], 2],
  ["one of two managers", ["manager", "manager"], 0],
  ["the only node", ["manager"], 0],
] as const)("the start of %s awaits the markers of %j", (_name, roles, count) => {
  const { view, apply } = aBackupCluster({ labels: { "shoal.stateful": "true" } }, 1);
  apply(
    view.nodes().map(({ id }, at): StoreAction => {
      const role = roles[at];
      return role
        ? { type: "update", table: "node", id, set: { role } }
        : { type: "remove", table: "node", id };
    }),
  );
  const actions = doubtActions(view, 1_000);
  expect(actions).toHaveLength(count);
  if (count > 0) apply(actions);
  expect(waitForReports(view, 2_000)?.untilMs).toBe(count > 0 ? 31_000 : undefined);
  expect(waitForReports(view, 31_000)).toBeUndefined();
});
